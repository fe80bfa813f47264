//! Validates the individual fields of decoded worker protocol messages.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use dtask_proto::v1 as pb;

use crate::id::Token;
use crate::limits;

/// The reason why a message is not a valid frame. The receiver ends the session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The oneof is empty or holds a variant from a newer release.
    #[error("the frame type is unknown to this version")]
    Unknown,
    #[error("{field} is missing or out of range")]
    Invalid { field: &'static str },
    #[error("{field} has size {len}, but the limit is {max}")]
    TooLong {
        field: &'static str,
        /// The number of elements, characters or bytes received.
        len: usize,
        max: usize,
    },
}

pub(super) fn token(number: u64) -> Result<Token, FrameError> {
    // P7.1: a token must fit a JSON number in every language.
    if number == 0 || number >= 1 << 53 {
        return Err(FrameError::Invalid { field: "token" });
    }
    Ok(Token(number))
}

pub(super) fn tokens(field: &'static str, list: Vec<u64>) -> Result<Vec<Token>, FrameError> {
    check_len(field, list.len(), limits::WORKER_HELD_MAX)?;
    list.into_iter().map(token).collect()
}

pub(super) fn range(range: pb::TokenRange) -> Result<(Token, Token), FrameError> {
    let (first, last) = (token(range.first)?, token(range.last)?);
    if first > last {
        return Err(FrameError::Invalid { field: "ranges" });
    }
    Ok((first, last))
}

pub(super) const fn positive(field: &'static str, number: u64) -> Result<u64, FrameError> {
    if number == 0 { Err(FrameError::Invalid { field }) } else { Ok(number) }
}

pub(super) const fn check_len(
    field: &'static str,
    len: usize,
    max: usize,
) -> Result<(), FrameError> {
    if len > max { Err(FrameError::TooLong { field, len, max }) } else { Ok(()) }
}

fn limited_text(field: &'static str, text: String) -> Result<Box<str>, FrameError> {
    // Characters never outnumber bytes, so counting them is rarely necessary.
    if text.len() > limits::NAME_CHARS_MAX {
        check_len(field, text.chars().count(), limits::NAME_CHARS_MAX)?;
    }
    Ok(text.into_boxed_str())
}

pub(super) fn name(field: &'static str, text: String) -> Result<Box<str>, FrameError> {
    if text.is_empty() {
        return Err(FrameError::Invalid { field });
    }
    limited_text(field, text)
}

pub(super) fn names(
    field: &'static str,
    list: Vec<String>,
    max: usize,
) -> Result<Vec<Box<str>>, FrameError> {
    check_len(field, list.len(), max)?;
    list.into_iter().map(|text| name(field, text)).collect()
}
