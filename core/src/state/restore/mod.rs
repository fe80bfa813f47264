//! Restores a backup, and reconciles it with a history database that outlived its cluster (P14).

mod calendars;
mod durable;
mod earlier_runs;
mod evict;
mod missing_rows;
mod plan;
mod prepare;
mod reconcile;
mod recreate;
mod relink;
mod revocations;
mod source;
mod tail;

pub use self::durable::DurableRun;
pub use self::prepare::RestoreError;
pub use self::reconcile::{HistoryPosition, ReconcileReport, Reconciler};
pub use self::source::{AttemptRange, AuditedChange, ChangedTasks, RestoreSource};
pub use self::tail::UncommittedTail;
