//! The rows and batches that are written to the history database (P9.1).

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use crate::id::{ClusterId, RunNumber};
use crate::state::OwnPayload;
use crate::state::rows::audit_log::AuditEntry;
use crate::state::rows::durable::changes::JournalChange;
use crate::state::rows::meta::DroppedRows;
use crate::state::rows::waits::WaitEntry;
use crate::state::view::{AttemptView, RunCause, RunView, TaskView};

/// Rows to be stored in one transaction that also moves the cursor from `after` to `through`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct HistoryBatch {
    /// The cluster that must own the database.
    pub cluster: ClusterId,
    /// The epoch that the database must have.
    pub epoch: u64,
    /// The cursor position that the database must have.
    pub after: u64,
    /// The cursor position after the batch.
    pub through: u64,
    /// Changes that the database will never get. Set only in the batch that moves past them.
    pub gap: Option<HistoryGap>,
    /// Upserted by task id.
    pub tasks: Vec<TaskRow>,
    /// Upserted by task id, incarnation and run. A one-off task has none until it is rerun.
    pub runs: Vec<RunRow>,
    /// Upserted by fencing token.
    pub attempts: Vec<AttemptRow>,
    /// Inserted unless they already exist.
    pub audit_entries: Vec<AuditRow>,
    /// Inserted unless they already exist.
    pub waits: Vec<WaitRow>,
    /// Inserted unless they already exist.
    pub journal: Vec<JournalRow>,
}

impl HistoryBatch {
    /// The runs in this batch that repeat a past fire time: backfills and manual retries. The time
    /// since their fire time is not a wait. A batch can have several tasks with one id, so each
    /// run comes with its task's incarnation.
    pub fn repeated_runs(&self) -> BTreeSet<(u64, RunNumber)> {
        let repeats =
            |row: &&RunRow| matches!(row.view.cause, RunCause::Backfill | RunCause::Retry);
        self.runs.iter().filter(repeats).map(|row| (row.incarnation, row.view.run)).collect()
    }
}

/// Changes that history will never hold (P9.3, P9.5).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryGap {
    /// The first missing change number.
    pub from: u64,
    /// The last missing change number.
    pub to: u64,
    /// The total of all rows ever dropped. The database subtracts its earlier gaps. The total
    /// excludes what a lost or restored database once held.
    pub dropped: DroppedRows,
}

/// A row of `tasks`.
#[derive(Clone, Debug, PartialEq)]
pub struct TaskRow {
    /// The number of the record's latest change.
    pub number: u64,
    /// The task was deleted. Its row is kept and marked.
    pub deleted: bool,
    pub view: TaskView,
}

/// A row of `runs`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunRow {
    /// The number of the run's latest change.
    pub number: u64,
    pub task_id: Box<str>,
    /// The serial of the run's task.
    pub incarnation: u64,
    /// The run's queue, for metrics and events. It is not a column, so stored rows lack it.
    pub queue: Box<str>,
    /// The run's type, for events. It is not a column either.
    pub kind: Box<str>,
    pub view: RunView,
    /// The payload of a manual run. Lists leave it out.
    pub payload: OwnPayload,
}

/// A row of `dtask_audit`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditRow {
    pub number: u64,
    pub entry: AuditEntry,
}

/// A row of `dtask_waits`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WaitRow {
    pub number: u64,
    pub entry: WaitEntry,
}

/// A row of `dtask_journal`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournalRow {
    pub number: u64,
    pub change: JournalChange,
}

/// A row of `execution_logs`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttemptRow {
    /// The number of the attempt's latest change.
    pub number: u64,
    pub task_id: Box<str>,
    /// The serial of the attempt's task.
    pub incarnation: u64,
    pub run: RunNumber,
    pub queue: Box<str>,
    pub view: AttemptView,
}
