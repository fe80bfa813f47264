//! The commands that consume or correct a schedule's next fire time.

use alloc::boxed::Box;

use super::CalendarStep;
use crate::id::{InstanceId, RecordRef};
use crate::spec::calendars::Position;
use crate::time::Timestamp;

/// Creates the run for a due fire time, or records the fire time as skipped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fire<'a> {
    pub target: RecordRef,
    /// The revision of the spec on which this command was planned.
    pub revision: u32,
    /// Must equal the task's `next_run_at` (P6.3).
    pub fire_time: Timestamp,
    /// The following fire time, which must be later. `None` ends the schedule.
    pub next: Option<Timestamp>,
    /// If set, the run is recorded as skipped with this reason.
    pub skip: Option<&'a str>,
    /// How many more fire times were missed before `next`. The skipped run's reason includes it.
    pub also_missed: u32,
    /// The worker on which to start the run if it becomes ready (P2.2).
    pub open: Option<InstanceId>,
    /// The command advances the backfill cursor instead of the next fire time.
    pub is_backfill: bool,
    /// Set if the schedule names calendars, except in a backfill. Level 3.
    pub calendar: Option<Box<CalendarStep>>,
    /// The time from which calendars have moved the run. Level 4.
    pub moved_from: Option<Timestamp>,
}

impl Fire<'_> {
    /// The command that runs a schedule's last fire time.
    pub const fn new(target: RecordRef, revision: u32, fire_time: Timestamp) -> Self {
        Self {
            target,
            revision,
            fire_time,
            next: None,
            skip: None,
            also_missed: 0,
            open: None,
            is_backfill: false,
            calendar: None,
            moved_from: None,
        }
    }
}

/// Moves, holds or releases a schedule's next fire time, without creating a run or changing its
/// revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reschedule {
    pub target: RecordRef,
    /// The revision of the spec that the leader planned on.
    pub revision: u32,
    /// Must equal the task's `next_run_at`.
    pub from: Timestamp,
    /// The new `next_run_at`. It may be in the past, but must be after the latest that has fired.
    pub to: Timestamp,
    /// The position at `to`. Level 3, unless it is empty.
    pub position: Position,
    /// Holds the fire time with this reason, until a command without one releases it (P20.6). The
    /// fire time must be due, and must not move. Level 5.
    pub hold: Option<Box<str>>,
}
