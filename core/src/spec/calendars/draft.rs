//! Validates a calendar as a client sent it.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use jiff::civil::Date;

use super::calendar::{Calendar, ClosedDate, ClosedWindow, FOREVER};
use super::day::{DAY_SECONDS, Day};
use crate::limits;
use crate::spec::error::{FieldError, excerpt};
use crate::spec::excluded_date::ExcludedDate;
use crate::spec::names::{check_name, check_time};
use crate::time::Timestamp;

/// The weekdays in the order of their bits. The API uses the first 3 letters.
pub const WEEKDAYS: [&str; 7] =
    ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];
const MONDAY_TO_FRIDAY: u8 = 0x1f;
/// A calendar must be open at some time within this many days.
const OPEN_WITHIN_DAYS: i64 = 366;

/// An unvalidated [`Calendar`].
#[derive(Clone, Debug, Default)]
pub struct CalendarDraft<'a> {
    pub owner: &'a str,
    /// Names such as `mon` or `Monday`, or ranges such as `sun-thu`. Empty means Monday to Friday.
    pub weekdays: &'a [String],
    pub dates: Vec<DateDraft<'a>>,
    pub windows: Vec<ClosedWindow>,
    /// A date, `forever` or empty.
    pub covers_until: &'a str,
}

/// One closed date, or a range of them.
#[derive(Clone, Copy, Debug, Default)]
pub struct DateDraft<'a> {
    /// `2026-12-25`, or `12-25` for every year.
    pub date: &'a str,
    /// The last date of a range, in the same form, or empty.
    pub through: &'a str,
    pub name: &'a str,
}

impl CalendarDraft<'_> {
    /// Validates the calendar, which must have an open time in the year after `now`.
    pub fn check(self, now: Timestamp) -> Result<Calendar, FieldError> {
        check_name("owner", self.owner)?;
        let weekdays =
            self.weekdays.iter().try_fold(0, |all, it| weekdays(it).map(|bits| all | bits))?;
        let mut dates = Vec::new();
        for draft in &self.dates {
            draft.expand(&mut dates)?;
            check_count("dates", dates.len(), limits::CALENDAR_DATES_MAX)?;
        }
        check_count("windows", self.windows.len(), limits::CALENDAR_WINDOWS_MAX)?;
        self.windows.iter().try_for_each(check_window)?;
        let covers_until = match self.covers_until {
            "" => None,
            "forever" => Some(FOREVER),
            text => {
                let date = ExcludedDate::parse("", text).ok().filter(|date| date.year > 0);
                Some(date.ok_or_else(|| {
                    let detail = format!("{:?} is not a valid date", excerpt(text));
                    FieldError::invalid("covers_until", detail, "use 2027-12-31, or forever")
                })?)
            }
        };
        let weekdays = if weekdays == 0 { MONDAY_TO_FRIDAY } else { weekdays };
        let mut calendar = Calendar::new(weekdays, dates, self.windows);
        if !opens_soon(&calendar, now) {
            let detail = format!("the calendar closes all of the next {OPEN_WITHIN_DAYS} days");
            let hint = "leave a working day open; to stop a schedule, pause it instead";
            return Err(FieldError::invalid("calendar", detail, hint));
        }
        calendar.owner = self.owner.into();
        calendar.covers_until = covers_until;
        Ok(calendar)
    }
}

impl DateDraft<'_> {
    fn expand(&self, dates: &mut Vec<ClosedDate>) -> Result<(), FieldError> {
        check_name("dates", self.name)?;
        let first = ExcludedDate::parse("dates", self.date)?;
        let last = match self.through {
            "" => first,
            text => ExcludedDate::parse("dates", text)?,
        };
        let is_yearly = first.year == 0;
        if is_yearly != (last.year == 0) || !is_yearly && last < first {
            let hint = "end the range on a later date, and give both dates a year or neither";
            let detail = format!("{first} through {last} is not a valid range");
            return Err(FieldError::invalid("dates", detail, hint));
        }
        let mut date = first;
        while dates.len() <= limits::CALENDAR_DATES_MAX {
            dates.push(ClosedDate { date, name: self.name.into() });
            // A yearly range is walked in a leap year, and may continue into January.
            let year = if is_yearly { 2024 } else { date.year as i16 };
            let next = Date::new(year, date.month as i8, date.day as i8).and_then(Date::tomorrow);
            let Some(next) = next.ok().filter(|_| date != last) else { break };
            let year = if is_yearly { 0 } else { next.year() as u16 };
            date = ExcludedDate { year, month: next.month() as u8, day: next.day() as u8 };
        }
        Ok(())
    }
}

/// The bits of one weekday or range. A range may continue past Sunday.
fn weekdays(text: &str) -> Result<u8, FieldError> {
    let find = |word: &str| {
        let is = |day: &str| word.trim().eq_ignore_ascii_case(day);
        WEEKDAYS.iter().position(|day| is(day) || is(&day[..3])).ok_or_else(|| {
            let detail = format!("{:?} is not a weekday", excerpt(text));
            FieldError::invalid("weekdays", detail, "use mon to sun, or a range such as mon-fri")
        })
    };
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let (first, last) = (find(first)?, find(last)?);
    Ok((0..=(last + 7 - first) % 7).fold(0, |bits, step| bits | 1 << ((first + step) % 7)))
}

fn check_count(field: &str, count: usize, max: usize) -> Result<(), FieldError> {
    if count <= max {
        return Ok(());
    }
    let hint = "remove those that are in the past, or split the calendar";
    Err(FieldError::invalid(
        field,
        format!("has more than {max} entries, which is the limit"),
        hint,
    ))
}

fn check_window(ClosedWindow { from, until, name }: &ClosedWindow) -> Result<(), FieldError> {
    check_name("windows", name)?;
    check_time("windows", Some(*from))?;
    check_time("windows", Some(*until))?;
    if from < until {
        return Ok(());
    }
    let detail = format!("the window from {from} ends at {until}, which is not later");
    Err(FieldError::invalid("windows", detail, "set `until` to a time after `from`"))
}

/// Whether the calendar has an open time soon, with its dates read in UTC.
fn opens_soon(calendar: &Calendar, now: Timestamp) -> bool {
    let day_of = |at: Timestamp| at.as_micros().div_euclid(1_000_000 * DAY_SECONDS);
    let mut at = now;
    while day_of(at) <= day_of(now) + OPEN_WITHIN_DAYS {
        at = match calendar.window_at(at) {
            Some(window) => window.until,
            None if calendar.is_open_on(Day(day_of(at)).date()) => return true,
            None => Timestamp::from_seconds((day_of(at) + 1) * DAY_SECONDS),
        };
    }
    false
}
