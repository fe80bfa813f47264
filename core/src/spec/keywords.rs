//! The keywords for each enum field of a task (docs/reference/task.md), for parsing and printing.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::calendars::OnClosed;
use super::error::FieldError;
use super::overlap::Overlap;
use super::task::{Backoff, DstFold, DstGap, Misfire};

/// Looks up a keyword such as `fire_once`. The error lists the valid keywords.
pub fn parse_keyword<T: Copy>(
    field: &str,
    word: &str,
    words: &[(&str, T)],
) -> Result<T, FieldError> {
    if let Some((_, value)) = words.iter().find(|(known, _)| *known == word) {
        return Ok(*value);
    }
    let known: Vec<&str> = words.iter().map(|(known, _)| *known).collect();
    let shown: String = word.chars().take(32).collect();
    Err(FieldError::invalid(
        field,
        format!("{shown:?} is not a valid value"),
        format!("use one of {}", known.join(", ")),
    ))
}

pub const BACKOFF: [(&str, Backoff); 2] =
    [("fixed", Backoff::Fixed), ("exponential", Backoff::Exponential)];
pub const DST_GAP: [(&str, DstGap); 3] =
    [("auto", DstGap::Auto), ("skip", DstGap::Skip), ("next", DstGap::Next)];
pub const DST_FOLD: [(&str, DstFold); 4] = [
    ("auto", DstFold::Auto),
    ("first", DstFold::First),
    ("second", DstFold::Second),
    ("both", DstFold::Both),
];
pub const ON_CLOSED: [(&str, OnClosed); 3] =
    [("skip", OnClosed::Skip), ("next", OnClosed::Next), ("previous", OnClosed::Previous)];
pub const MISFIRE: [(&str, Misfire); 3] =
    [("skip", Misfire::Skip), ("fire_once", Misfire::FireOnce), ("fire_all", Misfire::FireAll)];
pub const OVERLAP: [(&str, Overlap); 7] = [
    ("allow", Overlap::Allow),
    ("skip", Overlap::Skip),
    ("buffer_one", Overlap::BufferOne),
    ("buffer_latest", Overlap::BufferLatest),
    ("buffer_all", Overlap::BufferAll),
    ("cancel_running", Overlap::CancelRunning),
    ("terminate_running", Overlap::TerminateRunning),
];
