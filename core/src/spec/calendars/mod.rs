//! Business calendars: working weekdays, closed dates and closed time windows (P20).
//!
//! A cron schedule can name calendars. A fire time that they close is skipped, or moves to the next
//! or the previous open day. This folder computes those times, and holds no state.
//! `state::calendars` stores the calendars, and `leader::calendars` puts the times into commands.
//!
//! # Terms
//!
//! An *occurrence* is one match of the cron expression. Its *nominal day* is the day that the
//! expression names, or the first of the month with `business_day`. Its *base day* is the day after
//! `business_day` applies, and gives its *original time*. Its *target* is the time after
//! `on_closed` applies. It is *consumed* once it has run, was skipped or was left out. Only the
//! nominal day is independent of the calendars, so a schedule's stored [`Position`] counts in
//! nominal days. It has one [`Lane`] for each time of day: `done` is the last consumed day, which
//! need not have an occurrence, and `at` is the next fire time. If later occurrences have shared a
//! run, `shared_after` is the day of the one that *owns* it.
//!
//! # Invariants
//!
//! - Each occurrence is consumed once, however the calendars are edited (S127). Only one that
//!   shared the run of an earlier occurrence can return, if its day is reopened.
//! - An edit of the schedule is refused if it would drop or repeat a run that has moved. A time of
//!   day that it adds is new, and starts a lane of its own.
//! - An edit never moves a run into the past. The run moves to the next open day instead.
//! - Occurrences that land on one fire time share one run. A [`Move`] in the audit log counts
//!   those that moved there. They get no skipped runs.
//!
//! # Example
//!
//! A payroll has the expression `0 9 25 * *` in UTC and `on_closed` `previous`. Its calendar closes
//! weekends and Friday, 25 December 2026. The table shows the lane of 09:00 after each event.
//!
//! ```text
//! time           event                               done     at
//! 1 Dec 12:00    the schedule is created             1 Dec    24 Dec 09:00
//! 24 Dec 09:00   the occurrence of 25 Dec runs       25 Dec   25 Jan 09:00
//! 24 Dec 12:00   the holiday is removed              25 Dec   25 Jan 09:00
//! 24 Dec 13:00   the expression changes to 10:00     25 Dec   25 Jan 10:00
//! ```
//!
//! After the third event, the expression and the calendar alone would give a run on 25 December.
//! The payroll does not repeat, because `done` is 25 December (stored as day 20812), although that
//! day has not begun. In the fourth event, the lane of 10:00 inherits `done` from the one of 09:00.
//!
//! Suppose instead that 24 December is closed too, by an edit on 23 December at 12:00. The target
//! becomes 09:00 on that day, which has passed. The payroll is not lost, because `done` is still
//! 1 December: `at` becomes the next open time, Monday, 28 December at 09:00.
//!
//! # Files
//!
//! | File | Job |
//! |---|---|
//! | `calendar`, `draft` | A calendar, and its validation |
//! | `rule`, `rule_draft` | A schedule's calendar fields, and their validation |
//! | `day` | The types for days and times of day |
//! | `open_days` | Which times are open, and the day to which a closed one moves |
//! | `occurrences` | The occurrences of one time of day, and their times |
//! | `position`, `moves` | The two stored formats: the consumed days, and the record of a move |
//! | `lanes` | The rules by which occurrences are consumed, replanned and reopened |
//! | `fires` | [`CalendarFires`], the iterator that merges the lanes |
//! | `decide`, `edit` | The misfire policy, and edits of a schedule whose runs have moved |
//! | `end` | The end of a calendar's dates, after which schedules are held |
//!
//! `docs/internals/decisions/0073-calendars.md` has the reasons for this design. The tests are in
//! `core/tests/integration/calendar_fires.rs` and `leader/requests/tests/calendars.rs`, and the
//! simulator's model is in `sim/src/check/occurrences.rs` and `business_days.rs`.

mod calendar;
mod day;
mod decide;
mod draft;
mod edit;
mod end;
mod fires;
mod lanes;
mod moves;
mod occurrences;
mod open_days;
mod position;
mod rule;
mod rule_draft;

pub use self::calendar::{Calendar, Calendars, ClosedDate, ClosedWindow, FOREVER, StoredCalendar};
pub use self::decide::{CalendarDecision, decide};
pub use self::draft::{CalendarDraft, DateDraft, WEEKDAYS};
pub use self::edit::ScheduleEdit;
pub use self::end::DatesEnd;
pub use self::fires::{CalendarFire, CalendarFires};
pub use self::moves::Move;
pub use self::open_days::Closure;
pub use self::position::{Lane, Position};
pub use self::rule::{CalendarRule, OnClosed};
pub use self::rule_draft::CalendarRuleDraft;
