//! The replicated part of business calendars (P20): it stores calendars and schedules' positions.
//!
//! It computes no fire time. `spec::calendars` defines the terms and has the rules, and
//! `leader::calendars` applies them and puts the results into commands.
//!
//! # Stored data
//!
//! - Each calendar, by its qualified name, with a revision (`cluster.calendars`).
//! - Each schedule's position, in its row (`state/rows/schedules.rs`). It says which occurrences
//!   are consumed, and is empty unless the calendars can move fire times.
//! - The reason for which a schedule is held after the end of a calendar's dates, also in its row.
//!
//! `SetCalendar` and the calendar part of `Fire` are in `state/command/calendars.rs`. A restore
//! handles calendars in `state/restore/calendars.rs`.
//!
//! # Callers
//!
//! | Function | Called when |
//! |---|---|
//! | `set_calendar` | `SetCalendar` is applied |
//! | `calendar_difference` | the audit entry of that command is written |
//! | `check_calendars` | a schedule is created, edited or reactivated |
//! | `ignore_passed_ends` | the cluster reaches feature level 5 |
//! | `set_position` | a schedule fires, or is rescheduled, edited, resumed or reactivated |
//!
//! The public queries are `State::calendars`, `position`, `fire_hold`, `calendar_users` and
//! `calendar_uses`.
//!
//! # Invariants
//!
//! - A schedule is accepted only if its calendars exist, and a calendar is deleted only if no
//!   unfinished schedule names it (S128). Only a restore can lose one, and the schedule then waits.
//! - A change that names a revision applies only to that revision. A change that would leave the
//!   calendar as it is succeeds without a new revision, so a client can resend it.
//! - A change of a calendar edits no schedule, so its cost does not grow with their number. It sets
//!   `Changes::calendars_changed`, and the leader then corrects the planned times.
//! - A position is stored as the leader sent it. The days that it has consumed are consumed under
//!   every version of the calendars, so `apply` checks no version.
//!
//! # Example
//!
//! The calendar `uk` is at revision 3, and the schedule `payroll` names it and is planned for
//! 25 December. A `SetCalendar` that is based on revision 3 closes that day. `uk` is now at
//! revision 4, and the audit entry says `revision 4: added 2026-12-25`. `payroll` is unchanged
//! until the leader's `Reschedule` stores 24 December and the new position. The same `SetCalendar`
//! again changes nothing, a different one that is based on revision 3 is refused with
//! `RevisionMismatch`, and a deletion of `uk` is refused with `CalendarInUse`.

mod read;
mod store;

pub use self::read::{CalendarUse, CalendarUser};
pub(super) use self::store::{
    calendar_difference, check_calendars, ignore_passed_ends, set_calendar, set_position,
};
