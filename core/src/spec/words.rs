//! The words of docs/reference/task.md for each choice of a spec, for reading and for printing.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::error::FieldError;
use super::task::{Backoff, DstFold, DstGap, Misfire, Overlap};

/// Reads one of the words that stand for a choice (`skip`, `fire_once`, …).
///
/// # Errors
/// Names `field` and lists the words.
pub fn parse_word<T: Copy>(field: &str, word: &str, words: &[(&str, T)]) -> Result<T, FieldError> {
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

/// `--backoff`.
pub const BACKOFF: [(&str, Backoff); 2] =
    [("fixed", Backoff::Fixed), ("exponential", Backoff::Exponential)];
/// `--dst-gap`.
pub const DST_GAP: [(&str, DstGap); 3] =
    [("auto", DstGap::Auto), ("skip", DstGap::Skip), ("next", DstGap::Next)];
/// `--dst-fold`.
pub const DST_FOLD: [(&str, DstFold); 4] = [
    ("auto", DstFold::Auto),
    ("first", DstFold::First),
    ("second", DstFold::Second),
    ("both", DstFold::Both),
];
/// `--misfire`.
pub const MISFIRE: [(&str, Misfire); 3] =
    [("skip", Misfire::Skip), ("fire_once", Misfire::FireOnce), ("fire_all", Misfire::FireAll)];
/// `--overlap`.
pub const OVERLAP: [(&str, Overlap); 7] = [
    ("allow", Overlap::Allow),
    ("skip", Overlap::Skip),
    ("buffer_one", Overlap::BufferOne),
    ("buffer_latest", Overlap::BufferLatest),
    ("buffer_all", Overlap::BufferAll),
    ("cancel_running", Overlap::CancelRunning),
    ("terminate_running", Overlap::TerminateRunning),
];
