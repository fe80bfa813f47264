//! Restores a backup, and reconciles it with a history database that outlived its cluster (P14).
//!
//! This module is frozen: fix its faults, but let a new feature keep the backup's value, with a
//! warning (decision 21).
//!
//! A restore runs offline, before any node starts, so `apply` never calls this module and it stores
//! no rows of its own. Without a database, [`State::restore`] only advances the counters and pauses
//! the cluster (`prepare`). With one, a [`Reconciler`] merges in the *newer* rows: those whose
//! change number is above the backup's. No command is replayed. The phases are, in order:
//!
//! 1. **Begin** (`reconcile`). Advance the time and the counters, adopt the database's cursor, and
//!    copy what eviction would destroy: the runs' dependencies and journals (`links`, `durable`).
//! 2. **Audit log** (`audit`, `revocations`). Repeat revocations, and pauses and resumes of queues.
//!    Warn of actions whose data the log lacks, such as a new access token.
//! 3. **Tasks** (`reconcile`). Remove each task that has a newer row (`evict`). If the row shows it
//!    as unfinished, derive a *plan* for recreating it (`plan`, `earlier_runs`, `calendars`).
//! 4. **Lookups.** Read the rows of upstream tasks and steps (`links`), find the tasks that have
//!    lost their rows (`missing_rows`), and read the changes to journals (`durable`).
//! 5. **Finish** (`reconcile`). Recreate the planned tasks, oldest first (`recreate`), and rebuild
//!    the dependencies (`relink`). Pause the tasks without rows, and decide what becomes of durable
//!    runs. Then pause the cluster, and check the state's consistency.
//!
//! [`Reconciler::read`] (`source`) drives phases 1 to 4, and [`Reconciler::finish`] is phase 5. No
//! task is created before phase 5, so a slot from the backup never names another task until then.
//! `tail` is separate: it checks the uncommitted end of a log that serves as the backup (P14.6).
//!
//! # Invariants
//!
//! - No fencing token or serial of the old cluster is issued again (S29), and new change numbers
//!   are above those of all rows.
//! - A task that history shows as finished does not run again, and is not written to history again.
//! - If the rows leave open whether some work is done, the task is paused or the run is stopped,
//!   with a warning. The operator decides.
//! - A revoked access token stays revoked, and all sessions end (S22).
//!
//! # Example
//!
//! The backup ends at change 100, and the database's cursor is at 140:
//!
//! ```text
//! task     backup    row in history           restored state
//! invoice  ready     succeeded (change 120)   evicted; its id is in the dedup table
//! report   absent    running (change 130)     recreated; the attempt's lease will expire
//! export   waiting   waiting (change 90)      unchanged, because its row is not newer
//! cleanup  waiting   none                     paused: retention may have deleted a finished row
//! ```
//!
//! The [`ReconcileReport`] counts 1 finished and 1 accepted task, and warns about `cleanup`.
//!
//! The server's side is in `runtime/server/src/serve/restore.rs`. The queries are in
//! `runtime/history/src/restore_source.rs`, and the checkers in `sim/src/check/restore`.

mod audit;
mod calendars;
mod durable;
mod earlier_runs;
mod evict;
mod identity;
mod links;
mod missing_rows;
mod plan;
mod prepare;
mod reconcile;
mod recreate;
mod relink;
mod revocations;
mod source;
mod tail;
mod warning;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use self::durable::LaterChanges;
use self::evict::OwnedRows;
use self::links::DependencyLinks;
use self::plan::TaskPlan;
use crate::id::{RecordRef, Slot, Token};
use crate::state::State;
use crate::time::Timestamp;

pub use self::audit::AuditedChange;
pub use self::identity::DurableRun;
pub use self::prepare::RestoreError;
pub use self::source::{AttemptRange, ChangedTasks, RestoreSource};
pub use self::tail::UncommittedTail;
pub use self::warning::{RestoreWarning, WarningKind};

/// The cursor of a history database, with the highest numbers that it holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryPosition {
    /// The number that identifies this database (P9.2).
    pub epoch: u64,
    /// The last change number that the database holds.
    pub through: u64,
    /// The highest fencing token in the database.
    pub token: u64,
}

/// What reconciliation added to a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReconcileReport {
    /// Tasks that finished after the backup.
    pub finished: u64,
    /// Unfinished tasks that were accepted after the backup.
    pub accepted: u64,
    /// Unfinished tasks of the backup that changed after it.
    pub changed: u64,
    pub warnings: Vec<RestoreWarning>,
    /// A change number that no row has. It stands for the lost changes in `dtask_gaps`.
    pub gap: u64,
}

impl ReconcileReport {
    /// The warnings as the operator reads them.
    pub fn lines(&self) -> Vec<String> {
        self.warnings.iter().map(|it| it.line.clone()).collect()
    }
}

/// Updates the state of a backup with history rows, one row at a time.
#[derive(Debug)]
pub struct Reconciler {
    state: State,
    /// The time of the newest change that is known to be restored.
    recovery_point: Timestamp,
    /// The last change number that the database holds.
    through: u64,
    /// No attempt that started after the backup has a lower fencing token.
    first_token: Token,
    /// The newest change number in the backup.
    after: u64,
    /// The newer of the backup's change number and the database's cursor.
    base_change: u64,
    /// The newest change number of any row.
    newest: u64,
    owned: OwnedRows,
    links: DependencyLinks,
    /// Keyed by serial, so that tasks are queued in their original order.
    plans: BTreeMap<u64, TaskPlan>,
    /// The tasks of the backup whose rows are still to be looked for.
    expected: Vec<RecordRef>,
    /// The tasks of the backup that should have a row, and have none.
    missing: Vec<RecordRef>,
    /// The tasks whose backfill was started or stopped after the backup.
    backfilled: BTreeSet<Box<str>>,
    /// The settings changed after the backup, so the default retention since then is unknown.
    settings_changed: bool,
    /// The runs that waited for their key in the backup. Evicting the key's holder queues them.
    behind_keys: BTreeSet<Slot>,
    /// The runs that have children in the backup, or whose journals changed after it.
    journals: BTreeMap<DurableRun, LaterChanges>,
    report: ReconcileReport,
}

impl Reconciler {
    fn warn(&mut self, warning: RestoreWarning) {
        self.report.warnings.push(warning);
    }
}
