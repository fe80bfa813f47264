//! Computes the days of a month that a cron expression matches. As in Vixie cron, a day must match
//! either day field if both are restricted, and both fields if one starts with `*`.

use chrono::{Datelike, NaiveDate};

use super::field::{CronField, CronTerm};

/// The day-of-month and day-of-week fields of an expression.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DayFields {
    pub(super) of_month: CronField,
    pub(super) of_week: CronField,
}

/// A month's length and the weekday of its first day (0 is Sunday).
#[derive(Clone, Copy)]
struct MonthShape {
    days: u32,
    first: u32,
}

impl DayFields {
    /// Whether a day must match both fields instead of either.
    pub(super) fn both_needed(&self) -> bool {
        self.of_month.starred || self.of_week.starred
    }

    /// The matching days of a month, as a bit set in which bit `d` is day `d`.
    pub(super) fn of(&self, year: i32, month: u32) -> u32 {
        let Some(shape) = MonthShape::of(year, month) else { return 0 };
        let of_month = fold(&self.of_month, |term| shape.of_month(term));
        let of_week = fold(&self.of_week, |term| shape.of_week(term));
        if self.both_needed() { of_month & of_week } else { of_month | of_week }
    }
}

fn fold(field: &CronField, days: impl Fn(CronTerm) -> u32) -> u32 {
    field.terms.iter().fold(0, |bits, term| bits | days(*term))
}

impl MonthShape {
    fn of(year: i32, month: u32) -> Option<Self> {
        let first = NaiveDate::from_ymd_opt(year, month, 1)?;
        Some(Self {
            days: u32::from(first.num_days_in_month()),
            first: first.weekday().num_days_from_sunday(),
        })
    }

    fn weekday(self, day: u32) -> u32 {
        (self.first + day - 1) % 7
    }

    /// The bit set of the month's days that satisfy a predicate.
    fn bits(self, named: impl Fn(u32) -> bool) -> u32 {
        (1..=self.days).filter(|day| named(*day)).fold(0, |bits, day| bits | 1 << day)
    }

    fn of_month(self, term: CronTerm) -> u32 {
        match term {
            CronTerm::Every { from, to, step } => {
                self.bits(|day| from <= day && day <= to && (day - from).is_multiple_of(step))
            }
            CronTerm::Last { before } => self.bits(|day| day + before == self.days),
            CronTerm::LastWeekday => 1 << self.nearest_weekday(self.days),
            CronTerm::NearestWeekday { day } if day <= self.days => 1 << self.nearest_weekday(day),
            // The month has no such day, or the term belongs to the other field.
            CronTerm::NearestWeekday { .. } | CronTerm::Nth { .. } | CronTerm::LastOf { .. } => 0,
        }
    }

    /// Saturday moves back, Sunday forward, unless that leaves the month.
    fn nearest_weekday(self, day: u32) -> u32 {
        match self.weekday(day) {
            6 if day == 1 => 3,
            6 => day - 1,
            0 if day == self.days => day - 2,
            0 => day + 1,
            _ => day,
        }
    }

    fn of_week(self, term: CronTerm) -> u32 {
        match term {
            // A range may end with 7, Sunday.
            CronTerm::Every { from, to, step } => self.bits(|day| {
                let named = |weekday: u32| {
                    from <= weekday && weekday <= to && (weekday - from).is_multiple_of(step)
                };
                let weekday = self.weekday(day);
                named(weekday) || (weekday == 0 && named(7))
            }),
            CronTerm::Nth { weekday, nth } => {
                self.bits(|day| self.weekday(day) == weekday && day.div_ceil(7) == nth)
            }
            CronTerm::LastOf { weekday } => {
                self.bits(|day| self.weekday(day) == weekday && day + 7 > self.days)
            }
            // These terms belong to the other field.
            CronTerm::Last { .. } | CronTerm::LastWeekday | CronTerm::NearestWeekday { .. } => 0,
        }
    }
}
