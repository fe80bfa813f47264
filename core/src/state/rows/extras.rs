//! Rarely used task fields, kept outside the record to keep it small. Only a task that was edited,
//! paused or debounced, or that retains payloads, has them.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::id::Slot;
use crate::state::view::PauseView;
use crate::time::Timestamp;

/// The extras of all tasks, by slot.
pub(crate) type AllExtras = BTreeMap<Slot, Box<TaskExtras>>;

/// The optional fields of one task. They are stored as part of the record's row.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TaskExtras {
    /// While this is set, the task's runs are held and it does not fire.
    pub(crate) paused: Option<PauseView>,
    /// How many times a one-off task was edited. A series has its own revision instead.
    pub(crate) edits: u32,
    /// When the spec was last edited. Never set at level 1.
    pub(crate) edited_at: Option<Timestamp>,
    /// The hash of the original spec, set by the first edit. A submit whose reply was lost is
    /// resent with that spec (P8.2).
    pub(crate) first_spec: Option<u64>,
    /// Payloads that unfinished runs use instead of the task's current one.
    pub(crate) retained: Vec<RetainedPayload>,
    /// When the first task of this task's debounce burst was submitted.
    pub(crate) burst_start: Option<Timestamp>,
    /// The task was triggered, so debounce does not replace it.
    pub(crate) debounce_exempt: bool,
}

/// A payload from an earlier spec or from a manual run, kept while runs use it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RetainedPayload {
    pub(crate) payload: Box<[u8]>,
    /// The keyed hash of the payload. The row has only this, because it is rehashed at each change.
    pub(crate) hash: u128,
    /// The numbers of the unfinished runs that use the payload, ascending. Never empty.
    pub(crate) runs: Vec<u32>,
}

impl TaskExtras {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The total size of the retained payloads.
    pub(crate) fn bytes(&self) -> u64 {
        self.retained.iter().map(|kept| kept.payload.len() as u64).sum()
    }

    /// The payload that this run uses, if it differs from the task's current one.
    pub(crate) fn retained_for(&self, run: u32) -> Option<&[u8]> {
        self.retained.iter().find(|kept| kept.runs.contains(&run)).map(|kept| &*kept.payload)
    }

    /// Removes a finished run, and drops any payload that no other run uses.
    pub(crate) fn release(&mut self, run: u32) {
        for kept in &mut self.retained {
            kept.runs.retain(|stored| *stored != run);
        }
        self.retained.retain(|kept| !kept.runs.is_empty());
    }
}
