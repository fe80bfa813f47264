//! The entries of the dedup table, which remembers the ids of tasks that have left memory so that a
//! repeated submit does not run again (P8.2). The table is a FIFO, limited by count and by age.

use crate::limits;
use crate::state::view::TaskStatus;
use crate::time::Timestamp;

/// The 48-byte dedup entry of a task that has left memory, or of a request id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DedupEntry {
    /// The keyed hash of the id.
    pub(crate) id: u64,
    /// The hash of the submitted spec, or of the request's content.
    pub(crate) spec: u64,
    pub(crate) serial: u64,
    pub(crate) created_at: Timestamp,
    pub(crate) finished_at: Timestamp,
    pub(crate) status: TaskStatus,
    pub(crate) deleted: bool,
}

impl DedupEntry {
    /// Whether the id is no longer reserved at time `at`.
    pub(crate) fn is_out_of_window(&self, at: Timestamp) -> bool {
        self.finished_at + limits::DEDUP_WINDOW <= at
    }

    pub(crate) const fn view(&self) -> FinishedTask {
        FinishedTask {
            serial: self.serial,
            status: self.status,
            created_at: self.created_at,
            finished_at: self.finished_at,
            deleted: self.deleted,
        }
    }
}

/// What the dedup table knows about a task that has left memory (P8.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FinishedTask {
    /// The incarnation of the id.
    pub serial: u64,
    pub status: TaskStatus,
    pub created_at: Timestamp,
    pub finished_at: Timestamp,
    pub deleted: bool,
}
