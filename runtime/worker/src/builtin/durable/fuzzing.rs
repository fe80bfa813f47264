//! Gives the fuzz targets access to the conversions between a script's output and its journal.

use dtask_core::spec::durable::{EntryKind, EntryState, JournalEntry};

use super::output;
use crate::builtin::secrets::SecretMask;

/// What `dtask flow map` prints for these children.
pub fn map_output(items: &[JournalEntry]) -> Vec<u8> {
    output::lines(items)
}

/// Records the failure of a step, and returns the exit code that a replay reads from the record.
pub fn replayed_code(code: i32, stderr: &[u8]) -> Option<u8> {
    let error = output::recorded_failure(code, output::last_line(stderr, &SecretMask::default()));
    let entry = JournalEntry::new("step", EntryKind::Step, EntryState::Failed, error.into());
    output::failure(&entry).map(|failure| failure.code)
}
