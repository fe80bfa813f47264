//! The encoding of an access token grant, in its row and in commands.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::cursor::{Cursor, DecodeError, Put};
use crate::pass::{Pass, Role};

/// A flag in the role byte: the token is confined to a namespace.
const INSIDE: u8 = 0x80;

/// Appends a grant with its name.
pub(crate) fn put_named(out: &mut Vec<u8>, name: &str, pass: &Pass) {
    out.put_text(name);
    put_pass(out, pass);
}

pub(crate) fn put_pass(out: &mut Vec<u8>, pass: &Pass) {
    out.raw(&pass.hash);
    out.put_u8(pass.role as u8 | if pass.inside { INSIDE } else { 0 });
    for words in [&pass.kinds, &pass.queues] {
        out.put_u16(u16::try_from(words.len()).unwrap_or(u16::MAX));
        for word in words {
            out.put_text(word);
        }
    }
    out.put_time(pass.made_at);
    out.put_option(pass.until, Vec::put_time);
}

pub(crate) fn read_pass(from: &mut Cursor<'_>) -> Result<Pass, DecodeError> {
    let mut hash = [0; 32];
    hash.copy_from_slice(from.take(32)?);
    let byte = from.u8()?;
    let role = Role::ALL.into_iter().find(|known| *known as u8 == byte & !INSIDE);
    Ok(Pass {
        hash,
        role: role.ok_or(DecodeError::Range("a role"))?,
        kinds: read_words(from)?,
        queues: read_words(from)?,
        inside: byte & INSIDE != 0,
        made_at: from.time()?,
        until: from.option(Cursor::time)?,
    })
}

fn read_words(from: &mut Cursor<'_>) -> Result<Vec<Box<str>>, DecodeError> {
    (0..from.u16()?).map(|_| from.text().map(Into::into)).collect()
}
