//! The units in which calendars count: local dates, the nominal days that identify occurrences, and
//! local times of day. None has a time zone. `OpenDays::instant` turns them into a timestamp.

use core::ops::{Add, Sub};

use jiff::civil::{Date, DateTime};
use jiff::tz::Offset;

use crate::spec::ExcludedDate;

pub(super) const DAY_SECONDS: i64 = 86_400;

/// A local date, counted in days from 1970-01-01.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Day(pub(super) i64);

/// The day that identifies an occurrence: the day that the cron expression names, or the first of
/// the month with `business_day`. No edit of a calendar changes it.
///
/// It is a type of its own because it is not the day on which the occurrence takes place.
/// `OpenDays::base` gives that day. As a limit, in "all occurrences through this one", it can be
/// any date, also one without an occurrence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NominalDay(pub(super) Day);

/// A local time of day, in seconds after midnight as the clocks show them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TimeOfDay(pub(super) u32);

impl Day {
    /// `None` if the date does not exist.
    pub(super) fn of(ExcludedDate { year, month, day }: ExcludedDate) -> Option<Self> {
        let date = Date::new(year as i16, month as i8, day as i8).ok()?;
        Some(Self(date.duration_since(Date::constant(1970, 1, 1)).as_secs() / DAY_SECONDS))
    }

    pub(super) fn date(self) -> Date {
        self.at(TimeOfDay::MIDNIGHT).date()
    }

    /// The local date and time. It saturates, because a stored day can have any value.
    pub(super) fn at(self, time: TimeOfDay) -> DateTime {
        Offset::UTC.to_datetime(saturating_timestamp(self.local_seconds(time)))
    }

    /// The seconds from local midnight on 1970-01-01, as if the clocks never changed.
    pub(super) fn local_seconds(self, time: TimeOfDay) -> i64 {
        self.0 * DAY_SECONDS + i64::from(time.0)
    }

    pub(super) fn last_of_month(self) -> Self {
        let date = self.date();
        self + i64::from(date.days_in_month() - date.day())
    }
}

impl Add<i64> for Day {
    type Output = Self;

    fn add(self, days: i64) -> Self {
        Self(self.0 + days)
    }
}

impl Sub<i64> for Day {
    type Output = Self;

    fn sub(self, days: i64) -> Self {
        Self(self.0 - days)
    }
}

impl NominalDay {
    /// 1970-01-01, where cron expressions begin.
    pub(super) const FIRST: Self = Self(Day(0));
    /// A day after 2099, where cron expressions end.
    pub(super) const END: Self = Self(Day(50_000));

    /// The limit that includes all earlier occurrences, but not this one.
    pub(super) fn previous(self) -> Self {
        Self(self.0 - 1)
    }

    pub(super) fn from_stored(number: i32) -> Self {
        Self(Day(number.into()))
    }

    /// The number in a stored lane. It fits, because each day comes from a valid timestamp or from
    /// another stored lane.
    pub(super) const fn to_stored(self) -> i32 {
        let Self(Day(number)) = self;
        number as i32
    }
}

impl TimeOfDay {
    pub(super) const MIDNIGHT: Self = Self(0);
}

/// The time that is `seconds` after the Unix epoch, or the nearest one that `jiff` can represent.
pub(super) fn saturating_timestamp(seconds: i64) -> jiff::Timestamp {
    let limit = if seconds < 0 { jiff::Timestamp::MIN } else { jiff::Timestamp::MAX };
    jiff::Timestamp::from_second(seconds).unwrap_or(limit)
}
