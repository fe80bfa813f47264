//! The leader's part of business calendars (P20): it plans changes of calendars, and computes the
//! fire times of the schedules that name them.
//!
//! `spec::calendars` defines the terms and has the rules, and `state::calendars` stores the
//! results. This folder holds no state. Each decision builds a `CalendarFires` from the replicated
//! calendars and the schedule's stored position, so a new leader continues where the old one
//! stopped.
//!
//! # Callers
//!
//! `requests` adds methods to `Leader`, and `firing` adds them to `ScheduleEvaluator`.
//!
//! | Function | Called when |
//! |---|---|
//! | `plan_calendar`, `calendar_reply` | a client changes a calendar, and that is applied |
//! | `start_with_calendars` | a schedule is created, edited or reactivated |
//! | `edit_with_calendars` | an edit changes the fire times of a schedule |
//! | `replan` | a calendar has changed, a fire time is due, or a term has begun |
//! | `hold` | a fire time is due, and `replan` has not moved it |
//! | `fire_with_calendars` | a fire time is due, and is neither moved nor held |
//! | `skip_missed_with_calendars` | a schedule skips the fire times that it missed |
//! | `check_backfill_is_covered` | a client starts a backfill |
//! | `backfill_origin` | a backfill creates a run |
//!
//! `leader/firing.rs` paces the passes that call `replan`, and `leader/troubles/calendars.rs`
//! reports problems with calendars to operators.
//!
//! # Invariants
//!
//! - Each command that sets a next fire time carries the position that belongs to it (P20.3).
//! - A stored fire time is only a plan. It is verified when it is due, so a pass that an election
//!   interrupts cannot cause a run at a closed time (P20.2, P20.4).
//! - A schedule whose calendar is missing waits. It never fires without that calendar (P20.1).
//! - A fire time after the end of a calendar's dates is held, and `replan` releases it (P20.6).
//!
//! # Example
//!
//! `payroll` fires at 09:00 on the 25th with `on_closed` `previous`, and is planned for 25
//! December. On 10 December a client closes that day. `plan_calendar` proposes the `SetCalendar`.
//! Once that is applied, `replan` returns a `Reschedule` to 24 December, which consumes nothing. On
//! that day, `fire_with_calendars` returns one `Fire` that creates the run, records the move for
//! the audit log, consumes 25 December and plans 25 January. No crash can separate the run from the
//! position.

mod firing;
mod requests;

pub(super) use self::requests::calendar_reply;
