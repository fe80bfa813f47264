//! Combines a schedule's calendars in its time zone, and finds the day to which a fire time moves.
//!
//! A *day* is a local date, counted from 1970-01-01, and a *second* is a local time of day. Every
//! search ends after [`MOVE_DAYS_MAX`] days.

use alloc::boxed::Box;
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use jiff::civil::{Date, DateTime};
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};

use super::{CalendarRule, Calendars, OnClosed, Position, StoredCalendar};
use crate::limits::MOVE_DAYS_MAX;
use crate::namespace;
use crate::time::Timestamp;

pub(super) const DAY_SECONDS: i64 = 86_400;

/// Why a time is closed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Closure {
    /// The calendar's name without its namespace.
    pub calendar: Box<str>,
    /// The name of the holiday, weekday or window.
    pub name: Box<str>,
    /// The end of that day or window. The time after it may be closed too.
    pub until: Timestamp,
}

impl fmt::Display for Closure {
    /// The text is part of a run's reason, in which a `;` starts the count of further fire times.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "calendar {}: {}", self.calendar, self.name.replace(';', ","))
    }
}

/// The calendars of one schedule.
#[derive(Clone, Debug)]
pub(super) struct OpenDays {
    calendars: Vec<(Box<str>, Arc<StoredCalendar>)>,
    zone: TimeZone,
    /// A local time that occurs twice means its second occurrence.
    second_pass: bool,
    pub(super) on_closed: OnClosed,
    pub(super) business_day: Option<i32>,
}

impl OpenDays {
    /// `None` if one of the rule's calendars does not exist.
    pub(super) fn new(
        rule: &CalendarRule,
        calendars: &Calendars,
        zone: TimeZone,
        second_pass: bool,
    ) -> Option<Self> {
        let named = rule.names.iter().map(|name| {
            let local = namespace::local_name(namespace::of(name), name);
            Some((local.into(), calendars.get(name)?.clone()))
        });
        let CalendarRule { on_closed, business_day, names: _ } = *rule;
        let calendars = named.collect::<Option<_>>()?;
        Some(Self { calendars, zone, second_pass, on_closed, business_day })
    }

    pub(super) fn closure(&self, at: Timestamp) -> Option<Closure> {
        let day = self.day_of(at);
        self.calendars.iter().find_map(|(calendar, it)| {
            let (name, until) = match it.calendar.closure_on(date_of(day)) {
                Some(name) => (name, self.instant(day + 1, 0)),
                None => match it.calendar.window_at(at)? {
                    it if it.name.is_empty() => (format!("until {}", it.until).into(), it.until),
                    it => (it.name.clone(), it.until),
                },
            };
            Some(Closure { calendar: calendar.clone(), name, until })
        })
    }

    /// The time at which the clocks show `second` on `day`, or else the end of the gap that skips it.
    pub(super) fn instant(&self, day: i64, second: u32) -> Timestamp {
        let civil = day * DAY_SECONDS + i64::from(second);
        let with = |offset: Offset| civil - i64::from(offset.seconds());
        Timestamp::from_seconds(match self.zone.to_ambiguous_timestamp(datetime(civil)).offset() {
            AmbiguousOffset::Unambiguous { offset } => with(offset),
            AmbiguousOffset::Fold { after, .. } if self.second_pass => with(after),
            AmbiguousOffset::Fold { before, .. } => with(before),
            AmbiguousOffset::Gap { before, after } => {
                let change = self.zone.following(stamp(with(after))).next();
                change.map_or(with(before), |change| change.timestamp().as_second())
            }
        })
    }

    /// The last day on which `second` is not after `at`.
    pub(super) fn last_day(&self, at: Timestamp, second: u32) -> i64 {
        let today = self.day_of(at);
        let mut days = (today - 1..=today + 1).rev();
        days.find(|day| self.instant(*day, second) <= at).unwrap_or(today - 2)
    }

    /// The day of an occurrence before `on_closed` applies. A month with too few business days
    /// gives its nearest one, and a month without any gives its last or first day.
    pub(super) fn base(&self, nominal: i64) -> i64 {
        let Some(number) = self.business_day else { return nominal };
        let length = i64::from(date_of(nominal).days_in_month());
        let nth = |step| nominal + if number > 0 { step } else { length - 1 - step };
        let open = (0..length).map(nth).filter(|day| self.is_business_day(*day));
        open.take(number.unsigned_abs() as usize).last().unwrap_or(nth(length - 1))
    }

    /// When an occurrence on the day `base` fires. It stays in place if it cannot move.
    pub(super) fn target(&self, base: i64, second: u32) -> Timestamp {
        let day = match self.on_closed {
            OnClosed::Skip => None,
            OnClosed::Next => self.find_open(base, 1, second),
            OnClosed::Previous => self.find_open(base, -1, second),
        };
        self.instant(day.unwrap_or(base), second)
    }

    /// The last `base` whose [`Self::target`] is not after `at`.
    pub(super) fn last_base(&self, at: Timestamp, second: u32) -> i64 {
        let today = self.last_day(at, second);
        let before = || self.find_open(today, -1, second);
        let after = || self.find_open(today + 1, 1, second);
        match self.on_closed {
            OnClosed::Skip => today,
            OnClosed::Next => after().map_or(today, |open| {
                today.min(before().unwrap_or(i64::MIN).max(open - MOVE_DAYS_MAX - 1))
            }),
            OnClosed::Previous => before().map_or(today, |open| {
                today.max((after().unwrap_or(i64::MAX) - 1).min(open + MOVE_DAYS_MAX))
            }),
        }
    }

    /// The first open time after `at` with this time of day, or the first closed one if none is near.
    pub(super) fn open_after(&self, at: Timestamp, second: u32) -> Timestamp {
        let first = self.last_day(at, second) + 1;
        self.instant(self.find_open(first, 1, second).unwrap_or(first), second)
    }

    /// The first open time after `at` with the time of day of a lane, if there is one within a year.
    pub(super) fn first_open(&self, at: Timestamp, position: &Position) -> Option<Timestamp> {
        let days = (self.day_of(at)..).take(400).filter(|day| self.is_business_day(*day));
        let mut times =
            days.flat_map(|day| position.0.iter().map(move |it| self.instant(day, it.second)));
        times.find(|time| *time > at && self.is_open(*time))
    }

    fn find_open(&self, from: i64, step: i64, second: u32) -> Option<i64> {
        let mut days = (0..=MOVE_DAYS_MAX).map(|distance| from + distance * step);
        days.find(|day| self.is_business_day(*day) && self.is_open(self.instant(*day, second)))
    }

    /// It checks the day again, because a gap just before midnight ends on the following day.
    fn is_open(&self, at: Timestamp) -> bool {
        self.calendars.iter().all(|(_, it)| it.calendar.window_at(at).is_none())
            && self.is_business_day(self.day_of(at))
    }

    /// Windows do not count, because a day with a maintenance window is still a business day.
    fn is_business_day(&self, day: i64) -> bool {
        let date = date_of(day);
        self.calendars.iter().all(|(_, it)| it.calendar.is_open_on(date))
    }

    fn day_of(&self, at: Timestamp) -> i64 {
        let second = at.clamped().as_micros().div_euclid(1_000_000);
        (second + i64::from(self.zone.to_offset(stamp(second)).seconds())).div_euclid(DAY_SECONDS)
    }
}

pub(super) fn date_of(day: i64) -> Date {
    datetime(day * DAY_SECONDS).date()
}

fn datetime(civil: i64) -> DateTime {
    Offset::UTC.to_datetime(stamp(civil))
}

fn stamp(second: i64) -> jiff::Timestamp {
    let limit = if second < 0 { jiff::Timestamp::MIN } else { jiff::Timestamp::MAX };
    jiff::Timestamp::from_second(second).unwrap_or(limit)
}
