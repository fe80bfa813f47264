//! Rows for the history database: what a batch of the outbox stands for (P9.1).

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use crate::id::{ClusterId, RunNumber};
use crate::state::OwnPayload;
use crate::state::rows::acts::Act;
use crate::state::rows::meta::Dropped;
use crate::state::view::{AttemptView, RunCause, RunView, TaskView};

/// Rows to be stored in one transaction that also moves the cursor from `after` to `through`.
#[derive(Clone, Debug, PartialEq)]
pub struct HistoryBatch {
    /// Whose database it must be.
    pub cluster: ClusterId,
    /// The database's epoch.
    pub epoch: u64,
    /// The cursor must stand here.
    pub after: u64,
    /// The cursor will stand here.
    pub through: u64,
    /// Changes that the database will never hold; the batch's last, which passes them.
    pub gap: Option<HistoryGap>,
    /// Upserted by id.
    pub tasks: Vec<TaskRow>,
    /// Upserted by (task id, incarnation, run). One-shot tasks have none.
    pub runs: Vec<RunRow>,
    /// Upserted by token.
    pub attempts: Vec<AttemptRow>,
    /// Inserted unless they are there.
    pub acts: Vec<ActRow>,
}

impl HistoryBatch {
    /// The runs in this batch that repeat a past fire time: backfills and manual retries. The time since
    /// their fire time is not a wait.
    pub fn repeated_runs(&self) -> BTreeSet<(&str, RunNumber)> {
        let repeats =
            |row: &&RunRow| matches!(row.view.cause, RunCause::Backfill | RunCause::Retry);
        self.runs.iter().filter(repeats).map(|row| (&*row.task_id, row.view.run)).collect()
    }
}

/// Changes that history will never hold (P9.3, P9.5).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryGap {
    /// The first change number that is missing.
    pub from: u64,
    /// The last one.
    pub to: u64,
    /// What has left memory unstored up to here, ever: the database names what its earlier gaps do
    /// not. Of what a lost or restored database had held nothing is known.
    pub dropped: Dropped,
}

/// A row of `tasks`.
#[derive(Clone, Debug, PartialEq)]
pub struct TaskRow {
    /// The number of the record's latest change.
    pub number: u64,
    /// The task was deleted: the row is kept and marked.
    pub deleted: bool,
    /// The columns.
    pub view: TaskView,
}

/// A row of `runs`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunRow {
    /// The number of the record's latest change.
    pub number: u64,
    /// The task's id.
    pub task_id: Box<str>,
    /// The task's serial.
    pub incarnation: u64,
    /// The queue in which it was; counted by, and no column: empty in rows that come back.
    pub queue: Box<str>,
    /// The columns.
    pub view: RunView,
    /// The payload of a manual run. Lists leave it out.
    pub payload: OwnPayload,
}

/// A row of `dtask_audit`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ActRow {
    /// Its change number.
    pub number: u64,
    /// The columns.
    pub act: Act,
}

/// A row of `execution_logs`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttemptRow {
    /// The number of the record's latest change.
    pub number: u64,
    /// The task's id.
    pub task_id: Box<str>,
    /// The task's serial.
    pub incarnation: u64,
    /// The run's number.
    pub run: RunNumber,
    /// The queue in which it was.
    pub queue: Box<str>,
    /// The columns.
    pub view: AttemptView,
}
