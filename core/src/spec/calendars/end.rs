//! The end of a calendar's dates, after which its schedules are held (P20.6).
//!
//! Holidays after that day are missing, so nothing shows whether a later day is open. A due fire
//! time that depends on such a day is neither run nor skipped until the calendar is extended.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;

use super::calendar::Calendar;
use crate::limits::FIRE_ON_TIME_MS;
use crate::spec::{ExcludedDate, FieldError};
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

/// Whether a list of holidays stops in the middle of its last year, as that of a fiscal year or a
/// cut download does. A year is taken to be complete if it reaches Christmas, or the month in which
/// the previous year ends. The arguments are the last dates of those two years.
pub fn stops_early(last: ExcludedDate, previous: Option<ExcludedDate>) -> bool {
    let reach = |it: ExcludedDate| it.month + u8::from((it.month, it.day) >= (12, 24));
    reach(last) < previous.map_or(13, reach)
}

impl Calendar {
    /// Refuses a calendar that would be taken to cover a year in which its dates stop early. A
    /// stored calendar may be like that, so call this only for a new or changed one.
    pub fn check_end(&self) -> Result<(), FieldError> {
        let mut dates = self.dates().iter().rev().map(|it| it.date).filter(|it| it.year > 0);
        let Some(last) = dates.next().filter(|_| self.covers_until.is_none()) else {
            return Ok(());
        };
        let previous = dates.find(|it| it.year < last.year);
        if self.runs_out_after() == Some(last) || !stops_early(last, previous) {
            return Ok(());
        }
        Err(FieldError::invalid(
            "covers_until",
            format!(
                "is required, because the dates stop at {last} and later holidays may be missing"
            ),
            format!(
                "set it to the last day for which the dates are complete, such as {}-12-31, or to \
                 forever",
                last.year
            ),
        ))
    }
}
