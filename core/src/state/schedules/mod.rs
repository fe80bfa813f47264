//! Tasks with many runs: fire times, triggers, the overlap policy and backfills.
//!
//! A one-off task's record is also its only run. A schedule, or a one-off task that is rerun, has a
//! child record for each run instead. `new_run` creates these, whatever their cause.
//!
//! This module never evaluates a cron expression, because nodes can have different time zone
//! tables. The leader computes fire times (`leader/firing.rs`, `spec/schedule.rs`) and puts them in
//! its commands, and this module checks that they still fit the state.
//!
//! # Storage
//!
//! A task with child runs has a `RunSeries` (`rows/schedules.rs`): its rule, revision, next and
//! last fire time, run counters and backfill cursor. Its map of unfinished runs is derived. The
//! queries on schedules are in `read/due.rs` and `read/upcoming.rs`.
//!
//! # Calls from the kernel
//!
//! - `apply` passes the commands `Fire`, `Reschedule`, `Backfill` and `Revive` to the functions
//!   with those names, and the `Fire` of a backfill to `fire_backfill`.
//! - A trigger or a retry calls `trigger`, after the kernel has checked the request.
//! - The end of a child run calls `start_period_after_run` and `pause_if_failing`.
//! - An edit calls `apply_details`. If it changes the fire times, it first sets the next fire time.
//!   Such an edit is refused during a backfill. A cancel stops the backfill and clears the next
//!   fire time.
//!
//! # Invariants
//!
//! - A fire time fires once, and only while it is the schedule's next one (S15).
//! - Each applied `Fire` creates a run. If the fire time must not run, the run is recorded as
//!   skipped, with the reason.
//! - A paused schedule does not fire, even if the leader planned the command earlier (S44).
//! - The overlap policy never skips or replaces a manual run (`overlap`).
//! - A backfill covers only past fire times before the next one (S39). Its runs are exempt from the
//!   overlap policy and from `max_runs`.
//!
//! # Example
//!
//! A schedule fires every minute with the overlap policy `skip`, and its first run takes 90 s:
//!
//! ```text
//! command                  result                                 next fire time
//! Fire 12:00, next 12:01   run 1 is admitted                      12:01
//! Fire 12:00, next 12:01   refused as `Stale`                     12:01
//! Fire 12:01, next 12:02   run 2 is skipped: run 1 is unfinished  12:02
//! Fire 12:02, next 12:03   run 3 is admitted                      12:03
//! ```
//!
//! The tests are in `state/tests`: `recurring.rs`, `overlap.rs` and `details.rs`. The simulator's
//! model is in `sim/src/check/ledger`: `fires.rs`, `overlap.rs` and `backfill.rs`.

mod backfill;
mod details;
mod jitter;
mod overlap;
mod recurring;
mod revive;

pub(super) use self::backfill::{backfill, fire_backfill, stop_backfill};
pub(super) use self::details::{
    apply_details, pause_if_failing, reset_next_fire, set_next_fire, start_period_after_run,
};
pub use self::jitter::JitterKey;
pub(super) use self::recurring::{NewRun, fire, new_run, only_run, reschedule, trigger};
pub(super) use self::revive::revive;
