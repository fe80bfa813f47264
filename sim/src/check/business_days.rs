//! Reads business calendars as the guide describes them, independently of `core`: which times are
//! open, and where each occurrence of a schedule lands. It tries one day after another.
//!
//! A *day* is a local date, counted from 1970-01-01, and a *second* is a local time of day.

use dtask_core::limits::MOVE_DAYS_MAX;
use dtask_core::spec::calendars::{Calendar, Calendars, OnClosed};
use dtask_core::spec::{DstFold, Recurrence, RecurrenceRule};
use dtask_core::time::Timestamp;

use super::calendar::{DAY, HOUR, Month, SECOND, months, offset, values};

/// The calendars of one schedule, in its time zone.
#[derive(Debug)]
pub struct OpenTimes<'a> {
    calendars: Vec<(&'a str, &'a Calendar)>,
    zone: &'a str,
    fold: DstFold,
}

impl<'a> OpenTimes<'a> {
    /// `None` if the schedule names no calendar, or one that does not exist.
    pub fn of(recurrence: &'a Recurrence, all: &'a Calendars) -> Option<Self> {
        let RecurrenceRule::Cron { zone, fold, .. } = &recurrence.rule else { return None };
        let names = recurrence.details.calendar.as_ref()?.names.iter();
        let calendars = names.map(|name| Some((&**name, &all.get(name)?.calendar)));
        Some(Self { calendars: calendars.collect::<Option<_>>()?, zone, fold: *fold })
    }

    /// The names of the calendars that close `at`.
    pub fn closing(&self, at: Timestamp) -> impl Iterator<Item = &'a str> {
        let day = self.day_of(at);
        let closes = move |calendar: &Calendar| {
            !is_business_day(calendar, day)
                || calendar.windows().iter().any(|it| (it.from..it.until).contains(&at))
        };
        self.calendars.iter().filter(move |it| closes(it.1)).map(|it| it.0)
    }

    pub fn is_open(&self, at: Timestamp) -> bool {
        self.closing(at).next().is_none()
    }

    pub fn day_of(&self, at: Timestamp) -> i64 {
        (at.as_micros() + offset(self.zone, at.as_micros())).div_euclid(DAY)
    }

    /// When the clocks show `second` on `day`, or the end of the gap that skips that time.
    fn instant(&self, day: i64, second: u32) -> Timestamp {
        let local = day * DAY + i64::from(second) * SECOND;
        let all = [2, 1, 0, -1].map(|hours| local - hours * HOUR).into_iter();
        let mut passes = all.filter(|at| at + offset(self.zone, *at) == local);
        let pass = if self.fold == DstFold::Second { passes.next_back() } else { passes.next() };
        Timestamp::from_micros(pass.unwrap_or(local - local % HOUR - HOUR))
    }

    /// The nearest open time with this time of day from `day` on, in the direction of `step`. It is
    /// the time on `day` itself if none is near enough.
    fn nearest_open(&self, day: i64, step: i64, second: u32) -> Timestamp {
        let mut times = (0..=MOVE_DAYS_MAX).map(|days| self.instant(day + days * step, second));
        times.find(|at| self.is_open(*at)).unwrap_or_else(|| self.instant(day, second))
    }

    /// The first open time after `at` with this time of day.
    pub fn open_after(&self, at: Timestamp, second: u32) -> Timestamp {
        self.nearest_open(self.last_day(at, second) + 1, 1, second)
    }

    /// The last day on which `second` is not after `at`.
    fn last_day(&self, at: Timestamp, second: u32) -> i64 {
        let today = self.day_of(at);
        today - i64::from(self.instant(today, second) > at)
    }
}

fn is_business_day(calendar: &Calendar, day: i64) -> bool {
    let month = Month::of(day);
    // 1970-01-01 was a Thursday, and bit 0 is Monday.
    calendar.weekdays >> ((day + 3) % 7) & 1 == 1
        && !calendar.dates().iter().any(|it| month.is_date(day, it.date))
}

/// The rule of a schedule whose calendars decide on which day it fires. An *occurrence* is a time
/// of day on a *nominal day*, which the cron expression names or which is the first of a month.
#[derive(Debug)]
pub struct MovingRule<'a> {
    pub open: OpenTimes<'a>,
    recurrence: &'a Recurrence,
    on_closed: OnClosed,
    business_day: Option<i32>,
    /// The 6 fields of each cron expression, as sets of bits.
    expressions: Vec<[u64; 6]>,
}

/// Whether calendars can move the schedule's fire times.
pub fn is_moving(recurrence: &Recurrence) -> bool {
    let rule = recurrence.details.calendar.as_ref();
    rule.is_some_and(|it| it.on_closed != OnClosed::Skip || it.business_day.is_some())
}

impl<'a> MovingRule<'a> {
    /// `None` if the schedule's fire times never move, or one of its calendars does not exist.
    pub fn of(recurrence: &'a Recurrence, all: &'a Calendars) -> Option<Self> {
        let rule = recurrence.details.calendar.as_ref().filter(|_| is_moving(recurrence))?;
        let RecurrenceRule::Cron { expr, .. } = &recurrence.rule else { return None };
        let parse = |expr: &str| {
            let mut fields = expr.split_whitespace().rev().chain(["0"]);
            let mut bits = [7, 12, 31, 23, 59, 59].map(|max| values(fields.next()?, max));
            bits.reverse();
            bits.map(|it| it.expect("the workload generates only these forms"))
        };
        Some(Self {
            open: OpenTimes::of(recurrence, all)?,
            recurrence,
            on_closed: rule.on_closed,
            business_day: rule.business_day,
            expressions: expr.split(';').map(parse).collect(),
        })
    }

    pub fn moves_ahead(&self) -> bool {
        self.on_closed == OnClosed::Previous
    }

    /// The times of day, in order.
    pub fn seconds(&self) -> Vec<u32> {
        let each = |bits: u64| (0..60).filter(move |value| bits >> value & 1 == 1);
        let mut all = Vec::new();
        for &[seconds, minutes, hours, ..] in &self.expressions {
            for minute in each(hours).flat_map(|hour| each(minutes).map(move |it| hour * 60 + it)) {
                all.extend(each(seconds).map(|second| minute * 60 + second));
            }
        }
        all.sort_unstable();
        all.dedup();
        all
    }

    /// The nominal days after `day` that have an occurrence at `second`.
    pub fn days_after(&self, day: i64, second: u32) -> impl Iterator<Item = i64> {
        let all = months(day + 1).flat_map(move |month| {
            let days = if self.business_day.is_some() { 1 } else { month.days };
            (month.first..month.first + days).map(move |day| (month, day))
        });
        let second = i64::from(second);
        let matches = move |month: Month, day: i64| {
            let date = [day - month.first + 1, month.number, (day + 4) % 7];
            let fields = [[second % 60, second / 60 % 60, second / 3_600], date];
            let has = |(bits, value): (&u64, &i64)| bits >> value & 1 == 1;
            self.expressions.iter().any(|it| it.iter().zip(fields.as_flattened()).all(has))
        };
        all.filter(move |it| it.1 > day && matches(it.0, it.1)).map(|it| it.1)
    }

    /// The day of an occurrence before `on_closed` applies.
    pub fn original_day(&self, nominal: i64) -> i64 {
        let Some(number) = self.business_day else { return nominal };
        let mut days = Vec::from_iter(nominal..nominal + Month::of(nominal).days);
        if number < 0 {
            days.reverse();
        }
        let last = days[days.len() - 1];
        days.retain(|day| self.open.calendars.iter().all(|it| is_business_day(it.1, *day)));
        days.truncate(number.unsigned_abs() as usize);
        days.pop().unwrap_or(last)
    }

    /// The time of an occurrence before `on_closed` applies.
    pub fn original(&self, nominal: i64, second: u32) -> Timestamp {
        self.open.instant(self.original_day(nominal), second)
    }

    /// The time at which an occurrence fires if no calendar changes.
    pub fn landing(&self, nominal: i64, second: u32) -> Timestamp {
        let day = self.original_day(nominal);
        match self.on_closed {
            OnClosed::Skip => self.open.instant(day, second),
            OnClosed::Next => self.open.nearest_open(day, 1, second),
            OnClosed::Previous => self.open.nearest_open(day, -1, second),
        }
    }

    /// The last day on which `second` is past at `now`, or is before the schedule's start. It is 0
    /// with `business_day`, whose nominal day is past before its occurrence is.
    pub fn last_past_day(&self, now: Timestamp, second: u32) -> i64 {
        let start = self.recurrence.details.starts_at;
        let at = start.map_or(now, |start| now.max(start.plus_micros(-1)));
        self.business_day.map_or_else(|| self.open.last_day(at, second), |_| 0)
    }

    pub fn is_before_start(&self, nominal: i64, second: u32) -> bool {
        Some(self.original(nominal, second)) < self.recurrence.details.starts_at
    }

    pub fn is_after_end(&self, nominal: i64, second: u32) -> bool {
        self.recurrence.details.ends_at.is_some_and(|end| self.original(nominal, second) > end)
    }

    /// The original times of the occurrences that land on `at`, if no calendar had ever changed.
    pub fn originals_at(&self, at: Timestamp) -> Vec<Timestamp> {
        let of = |second| {
            let days = self.days_after(self.open.day_of(at) - MOVE_DAYS_MAX - 32, second);
            let days = days.take_while(move |day| self.landing(*day, second) <= at);
            let days = days.filter(move |day| {
                self.landing(*day, second) == at
                    && !self.is_before_start(*day, second)
                    && !self.is_after_end(*day, second)
            });
            days.map(move |day| self.original(day, second))
        };
        self.seconds().into_iter().flat_map(of).collect()
    }

    /// The first open fire time after `after` and before `end`, if no calendar had ever changed.
    pub fn open_between(&self, after: Timestamp, end: Timestamp) -> Option<Timestamp> {
        let first = |second| {
            let days = self.days_after(self.open.day_of(after) - MOVE_DAYS_MAX - 32, second);
            let days = days.take_while(|day| !self.is_after_end(*day, second));
            let days = days.filter(|day| !self.is_before_start(*day, second));
            let mut times = days.map(|day| self.landing(day, second)).take_while(|at| *at < end);
            times.find(|at| *at > after && self.open.is_open(*at))
        };
        self.seconds().into_iter().filter_map(first).min()
    }
}
