//! The request for a manual run: a trigger, or a retry of a run that has ended.

use super::RequestId;
use crate::id::{InstanceId, RunNumber};
use crate::time::Timestamp;

/// A wish for one more run, by hand.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rerun<'a> {
    /// Of what.
    pub wish: Wish,
    /// The caller's request id: a second command that carries it makes no second run (P8.3).
    pub key: Option<RequestId<'a>>,
    /// Open at once on this worker if the run becomes ready.
    pub open: Option<InstanceId>,
    /// It runs beside the task's other runs, whatever the policy says.
    pub beside: bool,
    /// What it carries instead of the task's payload.
    pub payload: Option<&'a [u8]>,
    /// As in [`super::Create`], and as its bytes; empty for nearly all.
    pub recalled: &'a [u8],
    /// The run that a retry repeats. Required from level 2 on, and refused before.
    pub original: Option<Original<'a>>,
}

impl<'a> Rerun<'a> {
    /// The payload that replaces the task's: the caller's, or else that of the repeated run.
    pub fn own_payload(&self) -> Option<&'a [u8]> {
        self.payload.or(self.original.and_then(|original| original.payload))
    }
}

/// What a retry takes over from the run that it repeats. The leader finds it in memory or in history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Original<'a> {
    /// The run's number. The retry is refused if it would repeat another run by now.
    pub run: RunNumber,
    /// The run's fire time.
    pub scheduled_for: Timestamp,
    /// The run's own payload, if it had one and the caller gives no other.
    pub payload: Option<&'a [u8]>,
    /// The revision of the task for which `payload` was checked. With a payload, the retry is refused if
    /// the task was edited since.
    pub revision: u32,
}

/// What a further run stands for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Wish {
    /// Itself; a task that only waits for its moment runs now instead.
    #[default]
    Trigger,
    /// The latest run, which has ended.
    RetryLatest,
    /// This run, which has ended.
    Retry(RunNumber),
}
