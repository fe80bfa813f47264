//! The class of a handler's error, such as `socket.gaierror`. It is stored from feature level 4.
//!
//! The cluster never interprets a class, and an empty one is unknown. Most records have none, so it
//! is encoded as part of the tag of their outcome: the tag's highest bit says that a class follows.
//! A record without a class has the same bytes as at level 3.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::text::JsonString;
use crate::cursor::{Cursor, DecodeError, Put};

/// A longer class is cut short, so that its length fits in a byte.
const BYTES_MAX: usize = u8::MAX as usize;
const HAS_CLASS: u8 = 0x80;

/// The part of a class that is stored, because a report is never refused (P7.8).
pub fn bounded(class: &str) -> &str {
    let class = &class[..class.floor_char_boundary(BYTES_MAX)];
    class.split(char::is_control).next().unwrap_or_default()
}

/// The member that follows `"error"` in a JSON object, with its comma. Empty without a class.
pub(crate) fn json_member(class: &str) -> String {
    match class {
        "" => String::new(),
        _ => format!(r#","error_class":{}"#, JsonString(class)),
    }
}

/// The number of bytes that a class adds to a record.
pub(crate) const fn encoded_bytes(class: &str) -> usize {
    if class.is_empty() { 0 } else { 2 + class.len() }
}

pub(crate) fn put_with_tag(out: &mut Vec<u8>, tag: u8, class: &str) {
    match bounded(class) {
        "" => out.put_u8(tag),
        class => {
            out.put_u8(tag | HAS_CLASS);
            out.put_text(class);
        }
    }
}

/// Reads what [`put_with_tag`] wrote. `read_tag` gets the tag as if it had no class.
pub(crate) fn read_with_tag<'a, T>(
    from: &mut Cursor<'a>,
    read_tag: impl FnOnce(&mut Cursor<'_>) -> Result<T, DecodeError>,
) -> Result<(T, &'a str), DecodeError> {
    let tag = from.u8()?;
    let value = read_tag(&mut Cursor::new(&[tag & !HAS_CLASS]))?;
    Ok((value, if tag & HAS_CLASS == 0 { "" } else { read(from)? }))
}

/// Reads a class that is present.
pub(crate) fn read<'a>(from: &mut Cursor<'a>) -> Result<&'a str, DecodeError> {
    let class = Some(from.text()?).filter(|class| !class.is_empty() && bounded(class) == *class);
    class.ok_or(DecodeError::Range("an error's class"))
}
