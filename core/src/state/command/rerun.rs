//! The request for a manual run: a trigger, or a retry of a run that has ended.

use super::RequestId;
use crate::id::{InstanceId, RunNumber};
use crate::time::Timestamp;

/// The parameters of a trigger or a manual retry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rerun<'a> {
    pub kind: RerunKind,
    /// The client's request id. A second command with it creates no second run (P8.3).
    pub key: Option<RequestId<'a>>,
    /// The worker on which to start the run if it becomes ready.
    pub open: Option<InstanceId>,
    /// The run is exempt from the task's overlap policy.
    pub concurrent: bool,
    /// The payload that replaces the task's.
    pub payload: Option<&'a [u8]>,
    /// The encoded outcomes of archived upstream tasks, as in [`super::Create`]. Usually empty.
    pub archived_upstreams: &'a [u8],
    /// The run that a retry repeats. Required from level 2 on, and refused before.
    pub original: Option<OriginalRun<'a>>,
}

impl<'a> Rerun<'a> {
    /// The payload that replaces the task's: the caller's, or else that of the repeated run.
    pub fn own_payload(&self) -> Option<&'a [u8]> {
        self.payload.or(self.original.and_then(|original| original.payload))
    }

    /// The work of copying the journal, counted in records (P1.5). It starts with its length.
    pub fn journal_records(&self) -> usize {
        self.journal().first_chunk().map_or(0, |len| u32::from_le_bytes(*len) as usize)
    }

    pub fn journal(&self) -> &'a [u8] {
        self.original.map_or(&[], |original| original.journal)
    }
}

/// The inputs that a retry inherits from its original run, as read from memory or history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OriginalRun<'a> {
    /// The run's number. The retry is refused if it would repeat another run by now.
    pub run: RunNumber,
    pub scheduled_for: Timestamp,
    /// The time from which calendars had moved the run. Level 4.
    pub moved_from: Option<Timestamp>,
    /// The run's own payload, if it had one and the caller gives no other.
    pub payload: Option<&'a [u8]>,
    /// The revision of the task for which these inputs were chosen. The retry is refused if the task
    /// was edited since: with a payload, and from level 4 on always.
    pub revision: u32,
    /// The encoded entries that the new run reuses, or empty. Level 3.
    pub journal: &'a [u8],
}

/// Whether a manual run is a new run or repeats a finished one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RerunKind {
    /// A new run. A one-off task that is still waiting starts now instead.
    #[default]
    Trigger,
    /// Repeats the latest run, which must have finished.
    RetryLatest,
    /// Repeats this run, which must have finished.
    Retry(RunNumber),
}
