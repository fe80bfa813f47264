//! Combines a schedule's calendars in its time zone, and finds the day to which a fire time moves.
//!
//! This file knows nothing of the cron expression or of what has run. A search for the day of a
//! move ends after [`MOVE_DAYS_MAX`] days, so that no calendar can stall the leader.

use alloc::boxed::Box;
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use jiff::tz::{AmbiguousOffset, Offset, TimeZone};

use super::calendar::{Calendars, StoredCalendar};
use super::day::{DAY_SECONDS, Day, NominalDay, TimeOfDay, saturating_timestamp};
use super::end::DatesEnd;
use super::rule::{CalendarRule, OnClosed};
use crate::limits::MOVE_DAYS_MAX;
use crate::namespace;
use crate::spec::DstFold;
use crate::time::Timestamp;

/// The most days that a search for any open time visits. This covers a year.
pub(super) const SEARCH_DAYS_MAX: usize = 400;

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
    /// Selects one of the two instants of a local time that the clocks show twice.
    fold: DstFold,
    on_closed: OnClosed,
    business_day: Option<i32>,
}

#[derive(Clone, Copy)]
enum Direction {
    Later,
    Earlier,
}

impl OpenDays {
    /// `None` if one of the rule's calendars does not exist.
    pub(super) fn new(
        rule: &CalendarRule,
        calendars: &Calendars,
        zone: TimeZone,
        fold: DstFold,
    ) -> Option<Self> {
        let named = rule.names.iter().map(|name| {
            let local = namespace::local_name(namespace::of(name), name);
            Some((local.into(), calendars.get(name)?.clone()))
        });
        let CalendarRule { on_closed, business_day, names: _ } = *rule;
        let calendars = named.collect::<Option<_>>()?;
        Some(Self { calendars, zone, fold, on_closed, business_day })
    }

    /// Whether a closed fire time moves to an earlier day.
    pub(super) fn moves_earlier(&self) -> bool {
        self.on_closed == OnClosed::Previous
    }

    /// Whether the schedule has `business_day`, and so one occurrence a month for each time of day.
    pub(super) const fn is_monthly(&self) -> bool {
        self.business_day.is_some()
    }

    /// Why `at` is closed, according to the first calendar that closes it.
    pub(super) fn closure(&self, at: Timestamp) -> Option<Closure> {
        let day = self.day_of(at);
        self.calendars.iter().find_map(|(calendar, it)| {
            let (name, until) = match it.calendar.closure_on(day.date()) {
                Some(name) => (name, self.instant(day + 1, TimeOfDay::MIDNIGHT)),
                None => match it.calendar.window_at(at)? {
                    it if it.name.is_empty() => (format!("until {}", it.until).into(), it.until),
                    it => (it.name.clone(), it.until),
                },
            };
            Some(Closure { calendar: calendar.clone(), name, until })
        })
    }

    /// The earliest end among the calendars that hold their schedules.
    pub(super) fn dates_end(&self) -> Option<DatesEnd> {
        let ends = self.calendars.iter().filter_map(|(name, it)| Some((it.holds_after()?, name)));
        let (last_day, calendar) = ends.min()?;
        let mut first = Day::of(last_day)? + 1;
        // Counting business days from the end of a month needs all of that month.
        if self.business_day.is_some_and(|number| number < 0) {
            first = first - i64::from(first.date().day() - 1);
        }
        let from = self.instant(first, TimeOfDay::MIDNIGHT);
        Some(DatesEnd { calendar: calendar.clone(), last_day, from })
    }

    /// The instant at which the clocks show `time` on `day`, or the end of the gap that skips it.
    /// Each day has exactly one, so a change of the clocks neither repeats nor drops an occurrence.
    pub(super) fn instant(&self, day: Day, time: TimeOfDay) -> Timestamp {
        let with = |offset: Offset| day.local_seconds(time) - i64::from(offset.seconds());
        Timestamp::from_seconds(match self.zone.to_ambiguous_timestamp(day.at(time)).offset() {
            AmbiguousOffset::Unambiguous { offset } => with(offset),
            AmbiguousOffset::Fold { after, .. } if self.fold == DstFold::Second => with(after),
            AmbiguousOffset::Fold { before, .. } => with(before),
            AmbiguousOffset::Gap { before, after } => {
                let change = self.zone.following(saturating_timestamp(with(after))).next();
                change.map_or(with(before), |change| change.timestamp().as_second())
            }
        })
    }

    /// The last day on which `time` has passed by `at`, including `at` itself.
    pub(super) fn last_day(&self, at: Timestamp, time: TimeOfDay) -> Day {
        let today = self.day_of(at);
        // Where clocks go back across midnight, a time of the next day can have passed already.
        let mut days = [today + 1, today, today - 1].into_iter();
        days.find(|day| self.instant(*day, time) <= at).unwrap_or(today - 2)
    }

    /// The day of an occurrence before `on_closed` applies. A month with too few business days
    /// gives its nearest one, and a month without any gives its last or first day.
    pub(super) fn base(&self, NominalDay(nominal): NominalDay) -> Day {
        let Some(number) = self.business_day else { return nominal };
        let length = i64::from(nominal.date().days_in_month());
        let nth = |step| nominal + if number > 0 { step } else { length - 1 - step };
        let open = (0..length).map(nth).filter(|day| self.is_business_day(*day));
        open.take(number.unsigned_abs() as usize).last().unwrap_or(nth(length - 1))
    }

    /// When an occurrence on the day `base` fires. It stays in place if it cannot move.
    pub(super) fn target(&self, base: Day, time: TimeOfDay) -> Timestamp {
        let day = match self.on_closed {
            OnClosed::Skip => None,
            OnClosed::Next => self.find_open(base, Direction::Later, time),
            OnClosed::Previous => self.find_open(base, Direction::Earlier, time),
        };
        self.instant(day.unwrap_or(base), time)
    }

    /// The last base day whose [`Self::target`] is not after `at`.
    pub(super) fn last_base(&self, at: Timestamp, time: TimeOfDay) -> Day {
        let today = self.last_day(at, time);
        let last_open = || self.find_open(today, Direction::Earlier, time);
        let next_open = || self.find_open(today + 1, Direction::Later, time);
        match self.on_closed {
            OnClosed::Skip => today,
            // The closed days since the last open one move past `at`, unless that is too far.
            OnClosed::Next => next_open().map_or(today, |open| {
                let too_far = open - MOVE_DAYS_MAX - 1;
                today.min(last_open().map_or(too_far, |last| last.max(too_far)))
            }),
            // The closed days before the next open one have moved ahead, unless that is too far.
            OnClosed::Previous => last_open().map_or(today, |open| {
                let farthest = open + MOVE_DAYS_MAX;
                today.max(next_open().map_or(farthest, |next| farthest.min(next - 1)))
            }),
        }
    }

    /// The first open instant after `at` with this time of day, or the first closed one if no open
    /// one is near.
    pub(super) fn open_after(&self, at: Timestamp, time: TimeOfDay) -> Timestamp {
        let first = self.last_day(at, time) + 1;
        self.instant(self.find_open(first, Direction::Later, time).unwrap_or(first), time)
    }

    /// The first open instant after `at` with one of these times of day, if a year has one.
    pub(super) fn first_open(
        &self,
        at: Timestamp,
        times: impl Iterator<Item = TimeOfDay> + Clone,
    ) -> Option<Timestamp> {
        let today = self.day_of(at);
        (0..SEARCH_DAYS_MAX as i64)
            .map(|distance| today + distance)
            .filter(|day| self.is_business_day(*day))
            .flat_map(|day| times.clone().map(move |time| self.instant(day, time)))
            .find(|instant| *instant > at && self.is_open(*instant))
    }

    /// The nearest day on which `time` is open, starting with `from` itself.
    fn find_open(&self, from: Day, direction: Direction, time: TimeOfDay) -> Option<Day> {
        let mut days = (0..=MOVE_DAYS_MAX).map(|distance| match direction {
            Direction::Later => from + distance,
            Direction::Earlier => from - distance,
        });
        days.find(|day| self.is_business_day(*day) && self.is_open(self.instant(*day, time)))
    }

    /// It checks the day again, because a gap just before midnight ends on the following day.
    fn is_open(&self, at: Timestamp) -> bool {
        self.calendars.iter().all(|(_, it)| it.calendar.window_at(at).is_none())
            && self.is_business_day(self.day_of(at))
    }

    /// Windows do not count, because a day with a maintenance window is still a business day.
    fn is_business_day(&self, day: Day) -> bool {
        let date = day.date();
        self.calendars.iter().all(|(_, it)| it.calendar.is_open_on(date))
    }

    fn day_of(&self, at: Timestamp) -> Day {
        let seconds = at.clamped().as_micros().div_euclid(1_000_000);
        let offset = self.zone.to_offset(saturating_timestamp(seconds));
        Day((seconds + i64::from(offset.seconds())).div_euclid(DAY_SECONDS))
    }
}
