//! What a task has beyond its record once somebody has changed or paused it, or it has taken another
//! one's place. A plain task has none.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::state::view::PauseView;
use crate::time::Timestamp;

/// By slot.
pub(crate) type AllExtras = BTreeMap<u32, Box<Extras>>;

/// Stored as part of the record's row.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Extras {
    /// Its runs are held, and its clock stands.
    pub(crate) paused: Option<PauseView>,
    /// How often a task that runs once was changed; a schedule counts for itself.
    pub(crate) changes: u32,
    /// When the spec was last edited. Never set at level 1.
    pub(crate) edited_at: Option<Timestamp>,
    /// The hash of the spec that it was accepted with, once it has another: a submit whose answer was
    /// lost comes again with that one (P8.2).
    pub(crate) first_spec: Option<u64>,
    /// Payloads of earlier specs, for the runs that had begun with them.
    pub(crate) kept: Vec<Kept>,
    /// When the first of the tasks came that took each other's place, of which it is the latest.
    pub(crate) row_since: Option<Timestamp>,
    /// Somebody asked for this very one of them: none takes its place.
    pub(crate) asked: bool,
}

/// A payload that the task itself has no more.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Kept {
    pub(crate) payload: Box<[u8]>,
    /// Keyed, of the payload: stands for it in the row, which is hashed with each change of the task.
    pub(crate) hash: u128,
    /// Numbers of unfinished runs, ascending; never empty.
    pub(crate) runs: Vec<u32>,
}

impl Extras {
    /// Whether the record can do without.
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// What the kept payloads weigh.
    pub(crate) fn bytes(&self) -> u64 {
        self.kept.iter().map(|kept| kept.payload.len() as u64).sum()
    }

    /// The payload that this run began with, if the task has another one since.
    pub(crate) fn kept_for(&self, run: u32) -> Option<&[u8]> {
        self.kept.iter().find(|kept| kept.runs.contains(&run)).map(|kept| &*kept.payload)
    }

    /// A run has ended: its payload goes with the last one that needs it.
    pub(crate) fn let_go(&mut self, run: u32) {
        for kept in &mut self.kept {
            kept.runs.retain(|held| *held != run);
        }
        self.kept.retain(|kept| !kept.runs.is_empty());
    }
}
