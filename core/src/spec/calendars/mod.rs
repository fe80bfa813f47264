//! Business calendars: working weekdays, closed dates and closed time windows (P20).
//!
//! `calendar` has the calendar itself. `rule` has the fields with which a schedule names calendars,
//! `open_days` combines those calendars, `fires` computes the schedule's fire times, `decide` applies
//! its misfire policy, and `edit` carries its moved runs over to a new rule.

mod calendar;
mod decide;
mod draft;
mod edit;
mod fires;
mod open_days;
mod position;
mod rule;

pub use self::calendar::{Calendar, Calendars, ClosedDate, ClosedWindow, FOREVER, StoredCalendar};
pub use self::open_days::Closure;
pub use self::decide::{CalendarDecision, decide};
pub use self::draft::{CalendarDraft, DateDraft, WEEKDAYS};
pub use self::edit::ScheduleEdit;
pub use self::fires::{CalendarFire, CalendarFires, Move};
pub use self::position::{Lane, Position};
pub use self::rule::{CalendarRule, CalendarRuleDraft, OnClosed};
