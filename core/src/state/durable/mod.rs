//! Durable functions: journals, children and compensations (P19).
//!
//! Each attempt of a durable run replays its function against the run's *journal*, which has a
//! named *entry* for each call. An entry is pending (a wait or a child) or *settled*. A *child* is
//! a task that the function starts. A *compensation* is a task that it registers with `undo`, and
//! that runs only if the run does not succeed.
//!
//! **Storage.** An unfinished run has a `Journal` (`state/rows/durable`), and each of its children
//! has a `ParentLink`. History gets a `JournalChange` for each change. The cluster lists failed
//! compensations. The commands are in `state/command/durable`.
//!
//! **Calls from the kernel.**
//!
//! | When | Function |
//! |---|---|
//! | The commands `Write` and `SendEvent` | `write_journal`, `send_event` |
//! | An attempt closes | `report_started`, and `record_suspension` if the run gets another |
//! | A run gets its outcome | `begin_ending` |
//! | A run's alarm is due | `advance_ending`, `end_due_waits` |
//! | A run finishes | `review_compensation`, `run_finished` |
//! | A task is deleted or erased | `review_compensation`, `erase_compensations` |
//! | A manual retry creates a run | `copy_journal`, with the rows that `JournalCopy` selected |
//! | A query asks why a run waits | `wait_for_entry`, `wait_for_retry` |
//!
//! **Queries on `State`.** `journal_of`, `journal_entry`, `child_number`, `is_run_paused`,
//! `tasks_of_write`, `journal_records`, `journal_changes_after` and `troubled_journals`.
//!
//! **Children** are:
//!
//! - parsed and authorized in the server's `grpc/children.rs`, and validated by `tasks_of_write` in
//!   `children.rs`, with `spec/durable/child.rs`. The leader calls it to give the worker an error,
//!   and `write_journal` calls it again because `apply` trusts no command.
//! - created by `add_child` in `children.rs`, and settled in `child_outcomes.rs`.
//! - cancelled by `cancel_children` in `children.rs`, when they lose a race (`entries.rs`) or their
//!   parent ends without success (`ending.rs`). Those two callers choose the order.
//! - restored in `state/restore`, which links them to their parents again and cancels orphans. The
//!   remaining exports of this module are mainly for that.
//!
//! **Invariants.** A write is applied whole or not at all, and only while its attempt is open
//! (S12). An entry is settled once (S119), and an event is consumed at most once (S120). No child
//! outlives its parent's run (S122). Compensations run one at a time, newest first, after all
//! children have finished (S123). A race has at most one winner (S124).
//!
//! **Other layers.** `spec/durable` has the data that workers and nodes share, `worker/durable`
//! replays a function, and `leader/durable` turns writes and events into commands.
//!
//! **Example.** The task `order-7` registers the compensation `refund` and starts the child `ship`.
//! The next serial is 52.
//!
//! ```text
//! Write: undo refund, child ship   the task order-7~child.52 is created; `ship` is pending
//! Close: suspended, awaits ship    the run is held, and occupies no worker
//! order-7~child.52 fails           `ship` is settled as failed, and the run is queued
//! Close: failed, no retry left     the run is ending; its alarm creates order-7~undo.53
//! order-7~undo.53 succeeds         no compensation is left, so the run finishes as failed
//! ```
//!
//! The tests are in `state/tests/durable`. The simulator's model is in `sim/src/check/ledger`:
//! `journals.rs` and `children.rs`.

mod child_outcomes;
mod children;
mod ending;
mod entries;
mod events;
mod failed_compensations;
mod fit;
mod history;
mod read;
mod retry;
mod reuse;
mod started;
mod waits;
mod writes;

pub(super) use self::child_outcomes::run_finished;
pub(super) use self::children::is_orphan;
pub(super) use self::ending::{advance_ending, begin_ending, edit_ending, end_compensation};
pub(super) use self::entries::settle_entry;
pub(super) use self::events::send_event;
pub(super) use self::failed_compensations::{
    erase_compensations, record_compensation, review_compensation,
};
pub(super) use self::history::{append_change, journal_change};
pub use self::read::TroubledJournal;
pub(super) use self::read::{is_aborting, wait_for_entry, wait_for_retry};
pub use self::retry::{CopyError, CopyTarget, JournalCopy, Repeat, RepeatedWork};
pub(super) use self::reuse::copy_journal;
pub(super) use self::started::report_started;
pub(super) use self::waits::{RetriedAttempt, end_due_waits, record_suspension, release_suspended};
pub(super) use self::writes::write_journal;
