//! A schedule of several cron expressions that are joined by `;`. An instant that two of them match
//! fires once, and each resolves the `auto` policies separately.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::sync::atomic::{AtomicU64, Ordering};

use jiff::tz::TimeZone;

use super::{CronError, CronExpression, CronSchedule, civil_datetime};
use crate::limits::EXPRESSIONS_MAX;
use crate::spec::error::FieldError;
use crate::spec::excluded_date::ExcludedDate;
use crate::spec::task::{DstFold, DstGap};
use crate::spec::zone;
use crate::time::Timestamp;

const DAY: i64 = 86_400;
const SEPARATOR: char = ';';
/// The most excluded days between two fire times. This covers every listed date, every day of a
/// year, and the years in which only a leap day is left.
pub const EXCLUDED_MAX: usize = 1_000;

/// The union of one or more cron expressions in the same time zone.
#[derive(Clone, Debug)]
pub struct CronUnion {
    /// There is at least one expression.
    each: Vec<CachedCron>,
    zone: TimeZone,
}

/// A cron schedule that caches its latest search. An expression that falls in every spring gap
/// searches decades ahead, and would otherwise do so for each fire time of the other expressions.
#[derive(Debug)]
struct CachedCron {
    calendar: CronSchedule,
    /// Two Unix seconds, packed into an atomic so that the schedule can be shared: the start of the
    /// search (high half) and the fire time that it found (low half).
    last_search: AtomicU64,
}

/// The cached result for "no further fire time". Schedules end in 2099, which is earlier.
const NEVER: u32 = u32::MAX;

impl CachedCron {
    const fn new(calendar: CronSchedule) -> Self {
        Self { calendar, last_search: AtomicU64::new(0) }
    }

    fn next_after(&self, after: Timestamp) -> Option<Timestamp> {
        let second = |at: Timestamp| u32::try_from(at.as_micros().div_euclid(1_000_000)).ok();
        let Some(asked) = second(after) else { return self.calendar.next_after(after) };
        let last_search = self.last_search.load(Ordering::Relaxed);
        let (from, until) = ((last_search >> 32) as u32, last_search as u32);
        if (from..until).contains(&asked) {
            return (until != NEVER).then(|| Timestamp::from_seconds(until.into()));
        }
        let next = self.calendar.next_after(after);
        let until = next.and_then(second).unwrap_or(NEVER);
        self.last_search.store(u64::from(asked) << 32 | u64::from(until), Ordering::Relaxed);
        next
    }
}

impl Clone for CachedCron {
    fn clone(&self) -> Self {
        Self::new(self.calendar.clone())
    }
}

impl CronUnion {
    /// Fails like [`CronSchedule::parse`], or if there are too many expressions.
    pub fn parse(expr: &str, zone: &str, gap: DstGap, fold: DstFold) -> Result<Self, FieldError> {
        check(expr)?;
        let each = expr
            .split(SEPARATOR)
            .map(|expr| CronSchedule::parse(expr, zone, gap, fold).map(CachedCron::new));
        Ok(Self { each: each.collect::<Result<_, _>>()?, zone: zone::find("timezone", zone)? })
    }

    /// The expressions' original text, joined by `; `.
    pub fn source(&self) -> Box<str> {
        let sources: Vec<&str> =
            self.each.iter().map(|it| it.calendar.expression().source()).collect();
        sources.join("; ").into()
    }

    pub const fn zone(&self) -> &TimeZone {
        &self.zone
    }

    /// The first fire time strictly after `after`.
    pub fn next_after(&self, after: Timestamp) -> Option<Timestamp> {
        self.each.iter().filter_map(|calendar| calendar.next_after(after)).min()
    }

    /// Like `next_after`, but skips fire times whose local date is in `except`.
    pub fn next_except(&self, after: Timestamp, except: &[ExcludedDate]) -> Option<Timestamp> {
        let mut after = after;
        for _ in 0..EXCLUDED_MAX {
            let next = self.next_after(after)?;
            let Some(end) = end_of_excluded(next, &self.zone, except) else { return Some(next) };
            after = end.plus_micros(-1);
        }
        None
    }

    /// The fire times after `after`, in order.
    pub fn after(&self, after: Timestamp) -> impl Iterator<Item = Timestamp> + '_ {
        core::iter::successors(self.next_after(after), |time| self.next_after(*time))
    }

    /// Up to `max` of the local times of day that the expressions match, in seconds and in order.
    pub(crate) fn times_of_day(&self, max: usize) -> Vec<u32> {
        let mut seconds = BTreeSet::new();
        for expression in self.expressions() {
            let Some(first) = expression.next_after(-1) else { continue };
            let times = core::iter::successors(Some(first), |time| expression.next_after(*time));
            let times = times.take_while(|time| time / DAY == first / DAY).take(max);
            seconds.extend(times.map(|time| (time % DAY) as u32));
        }
        seconds.into_iter().take(max).collect()
    }

    /// The first local day after `day` on which the time of day `second` matches. Day 0 is 1970-01-01.
    pub(crate) fn next_day(&self, day: i64, second: u32) -> Option<i64> {
        let next = |expression: &CronExpression| {
            let day = expression.next_after((day + 1) * DAY - 1)? / DAY;
            let time = day * DAY + i64::from(second);
            (expression.next_after(time - 1) == Some(time)).then_some(day)
        };
        self.expressions().filter_map(next).min()
    }

    /// Whether each expression matches every day of the months that it matches.
    pub(crate) fn matches_whole_months(&self) -> bool {
        self.expressions().all(|expression| {
            let next = |day: &i64| Some(expression.next_after((day + 1) * DAY - 1)? / DAY);
            let date = |day| civil_datetime(day * DAY).map(|it| it.date());
            // Each gap between two matching days must run from a month's end to a month's start.
            let days: Vec<_> = core::iter::successors(next(&-1), next).take(62).map(date).collect();
            days.first().is_some_and(|first| first.is_some_and(|it| it.day() == 1))
                && days.windows(2).all(|pair| match *pair {
                    [Some(a), Some(b)] => {
                        a.tomorrow().is_ok_and(|it| it == b)
                            || a == a.last_of_month() && b.day() == 1
                    }
                    _ => false,
                })
                && days.len() >= 28
        })
    }

    fn expressions(&self) -> impl Iterator<Item = &CronExpression> {
        self.each.iter().map(|it| it.calendar.expression())
    }
}

/// If the local date of `time` is in `except`, returns the start of the next local day.
pub fn end_of_excluded(
    time: Timestamp,
    zone: &TimeZone,
    except: &[ExcludedDate],
) -> Option<Timestamp> {
    if except.is_empty() {
        return None;
    }
    let stamp = jiff::Timestamp::from_microsecond(time.as_micros()).ok()?;
    let date = zone.to_datetime(stamp).date();
    if !except.iter().any(|day| day.matches(date)) {
        return None;
    }
    let midnight = date.tomorrow().ok()?.to_datetime(jiff::civil::Time::midnight());
    let end = zone.to_ambiguous_timestamp(midnight).compatible().ok()?;
    Some(Timestamp::from_micros(end.as_microsecond()))
}

/// Validates one or more expressions and their number. An error's span refers to the whole text.
pub fn check(expr: &str) -> Result<(), CronError> {
    let mut begin = 0;
    for (number, part) in expr.split(SEPARATOR).enumerate() {
        if number == EXPRESSIONS_MAX {
            return Err(CronError {
                part: None,
                span: begin..expr.len(),
                detail: format!("there are more than {EXPRESSIONS_MAX} expressions"),
                hint: String::from("combine them with lists and ranges, or submit a second task"),
            });
        }
        CronExpression::parse(part).map_err(|error| CronError {
            span: begin + error.span.start..begin + error.span.end,
            ..error
        })?;
        begin += part.len() + SEPARATOR.len_utf8();
    }
    Ok(())
}

pub fn count(expr: &str) -> u32 {
    expr.split(SEPARATOR).count() as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cached_result_equals_a_fresh_search() {
        for expr in ["30 2 * * *", "* 2 * 3 0L", "0 0 0 1 1 * 2027", "* * * * * *"] {
            let calendar = CronSchedule::parse(expr, "Europe/Paris", DstGap::Auto, DstFold::Auto);
            let kept = CachedCron::new(calendar.expect("it is legal"));
            let mut at = Timestamp::from_seconds(1_790_000_000);
            for _ in 0..50 {
                let next = kept.calendar.next_after(at).unwrap_or(at);
                let near = [-86_400_000_000, -1, 0, 1].map(|micros| next.plus_micros(micros));
                for asked in [at, at, Timestamp::MAX, Timestamp::default()].into_iter().chain(near)
                {
                    assert_eq!(kept.next_after(asked), kept.calendar.next_after(asked), "{expr}");
                }
                at = next;
            }
        }
    }
}
