//! The encoding of an access token grant, in its row and in commands.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::cursor::{Cursor, DecodeError, Put};
use crate::grant::{Role, TokenGrant};

/// A flag in the role byte: the token is confined to a namespace.
const INSIDE: u8 = 0x80;

pub(crate) fn put_named_grant(out: &mut Vec<u8>, name: &str, grant: &TokenGrant) {
    out.put_text(name);
    put_grant(out, grant);
}

pub(crate) fn put_grant(out: &mut Vec<u8>, grant: &TokenGrant) {
    out.raw(&grant.hash);
    out.put_u8(grant.role as u8 | if grant.namespaced { INSIDE } else { 0 });
    for words in [&grant.kinds, &grant.queues] {
        out.put_u16(u16::try_from(words.len()).unwrap_or(u16::MAX));
        for word in words {
            out.put_text(word);
        }
    }
    out.put_time(grant.created_at);
    out.put_option(grant.expires_at, Vec::put_time);
}

pub(crate) fn read_grant(from: &mut Cursor<'_>) -> Result<TokenGrant, DecodeError> {
    let mut hash = [0; 32];
    hash.copy_from_slice(from.take(32)?);
    let byte = from.u8()?;
    let role = Role::ALL.into_iter().find(|known| *known as u8 == byte & !INSIDE);
    Ok(TokenGrant {
        hash,
        role: role.ok_or(DecodeError::Range("a role"))?,
        kinds: read_words(from)?,
        queues: read_words(from)?,
        namespaced: byte & INSIDE != 0,
        created_at: from.time()?,
        expires_at: from.option(Cursor::time)?,
    })
}

fn read_words(from: &mut Cursor<'_>) -> Result<Vec<Box<str>>, DecodeError> {
    (0..from.u16()?).map(|_| from.text().map(Into::into)).collect()
}
