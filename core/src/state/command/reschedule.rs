//! The command that corrects a stored fire time after a time zone table update.

use crate::id::RecordRef;
use crate::time::Timestamp;

/// Moves a schedule's next fire time without creating a run or changing its revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reschedule {
    pub target: RecordRef,
    /// The revision of the spec that the leader planned on.
    pub revision: u32,
    /// Must equal the task's `next_run_at`.
    pub from: Timestamp,
    /// The new `next_run_at`. It may be in the past, but must be after the latest that has fired.
    pub to: Timestamp,
}
