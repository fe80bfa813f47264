//! The end of a calendar's dates, after which its schedules are held (P20.6).
//!
//! Holidays after that day are missing, so nothing shows whether a later day is open. A due fire
//! time that depends on such a day is neither run nor skipped until the calendar is extended.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;

use crate::limits::FIRE_ON_TIME_MS;
use crate::spec::ExcludedDate;
use crate::time::Timestamp;

/// The earliest end among the calendars of one schedule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatesEnd {
    /// The calendar's name without its namespace.
    pub calendar: Box<str>,
    pub last_day: ExcludedDate,
    /// The first time that the schedule's calendars cannot decide.
    pub from: Timestamp,
}

impl DatesEnd {
    /// Whether the fire time `due` must wait at `now`. A late run also depends on the day on which
    /// it would start, and on which of the fire times since then are open.
    pub fn holds(&self, due: Timestamp, now: Timestamp) -> bool {
        let is_late = now.since(due).as_millis() > u128::from(FIRE_ON_TIME_MS);
        due <= now && (due >= self.from || is_late && now >= self.from)
    }

    /// Says why fire times are held, and how to release them.
    pub fn reason(&self) -> String {
        let Self { calendar, last_day, .. } = self;
        format!(
            "the dates of calendar {calendar} end on {last_day}; add later dates, or set its \
             covers_until to a later date or to forever"
        )
    }

    /// The wait reason and the notification of a schedule that is held at the fire time `due`.
    pub fn hold(&self, due: Timestamp) -> String {
        format!("the fire time {due} is held, because {}", self.reason())
    }
}
