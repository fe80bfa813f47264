//! Several expressions that are one schedule, joined by `;`. An instant that two of them name is one
//! fire time, and what `auto` means is settled for each.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::sync::atomic::{AtomicU64, Ordering};

use jiff::tz::TimeZone;

use super::{Calendar, CronError, Expression};
use crate::limits::EXPRESSIONS_MAX;
use crate::spec::details::Day;
use crate::spec::error::FieldError;
use crate::spec::task::{DstFold, DstGap};
use crate::spec::zone;
use crate::time::Timestamp;

/// What joins expressions.
const JOINT: char = ';';
/// Excluded days that may lie between a fire time and the next: each date once, each day of a year, and
/// the years in which a leap day alone is left.
pub const EXCLUDED_MAX: usize = 1_000;

/// Parsed calendar rules with one zone.
#[derive(Clone, Debug)]
pub struct Calendars {
    /// At least one.
    each: Vec<Remembering>,
    zone: TimeZone,
}

/// A calendar and its latest search. One whose times clocks skip each spring is searched through decades,
/// and beside one that fires each second it would be for every fire time.
#[derive(Debug)]
struct Remembering {
    calendar: Calendar,
    /// Two seconds since 1970 in one word, so that calendars can be shared: the later one is the first fire
    /// time after the earlier.
    quiet: AtomicU64,
}

/// As the later second: there is no further fire time. Calendars end with the year 2099, before it.
const NEVER: u32 = u32::MAX;

impl Remembering {
    const fn new(calendar: Calendar) -> Self {
        Self { calendar, quiet: AtomicU64::new(0) }
    }

    fn next_after(&self, after: Timestamp) -> Option<Timestamp> {
        let second = |at: Timestamp| u32::try_from(at.as_micros().div_euclid(1_000_000)).ok();
        let Some(asked) = second(after) else { return self.calendar.next_after(after) };
        let quiet = self.quiet.load(Ordering::Relaxed);
        let (from, until) = ((quiet >> 32) as u32, quiet as u32);
        if (from..until).contains(&asked) {
            return (until != NEVER).then(|| Timestamp::from_seconds(until.into()));
        }
        let next = self.calendar.next_after(after);
        let until = next.and_then(second).unwrap_or(NEVER);
        self.quiet.store(u64::from(asked) << 32 | u64::from(until), Ordering::Relaxed);
        next
    }
}

impl Clone for Remembering {
    fn clone(&self) -> Self {
        Self::new(self.calendar.clone())
    }
}

impl Calendars {
    /// Reads one or more expressions and their zone.
    ///
    /// # Errors
    /// As [`Calendar::parse`]; and too many.
    pub fn parse(expr: &str, zone: &str, gap: DstGap, fold: DstFold) -> Result<Self, FieldError> {
        check(expr)?;
        let each = expr
            .split(JOINT)
            .map(|expr| Calendar::parse(expr, zone, gap, fold).map(Remembering::new));
        Ok(Self { each: each.collect::<Result<_, _>>()?, zone: zone::find("timezone", zone)? })
    }

    /// The expressions as they were written, with one space between them.
    pub fn source(&self) -> Box<str> {
        let sources: Vec<&str> =
            self.each.iter().map(|it| it.calendar.expression().source()).collect();
        sources.join("; ").into()
    }

    /// The zone.
    pub const fn zone(&self) -> &TimeZone {
        &self.zone
    }

    /// The first instant strictly later than `after`.
    pub fn next_after(&self, after: Timestamp) -> Option<Timestamp> {
        self.each.iter().filter_map(|calendar| calendar.next_after(after)).min()
    }

    /// The same, but on none of these days: the date that clocks in the zone show at an instant counts,
    /// whatever the expression names.
    pub fn next_but(&self, after: Timestamp, except: &[Day]) -> Option<Timestamp> {
        let mut after = after;
        for _ in 0..EXCLUDED_MAX {
            let next = self.next_after(after)?;
            let Some(end) = end_of_excluded(next, &self.zone, except) else { return Some(next) };
            after = end.plus_micros(-1);
        }
        None
    }

    /// The instants after `after`, in order.
    pub fn after(&self, after: Timestamp) -> impl Iterator<Item = Timestamp> + '_ {
        core::iter::successors(self.next_after(after), |moment| self.next_after(*moment))
    }
}

/// When the day after `moment` begins in a zone, if it stands on one of these days there.
pub fn end_of_excluded(moment: Timestamp, zone: &TimeZone, except: &[Day]) -> Option<Timestamp> {
    if except.is_empty() {
        return None;
    }
    let stamp = jiff::Timestamp::from_microsecond(moment.as_micros()).ok()?;
    let date = zone.to_datetime(stamp).date();
    if !except.iter().any(|day| day.is(date)) {
        return None;
    }
    let midnight = date.tomorrow().ok()?.to_datetime(jiff::civil::Time::midnight());
    let end = zone.to_ambiguous_timestamp(midnight).compatible().ok()?;
    Some(Timestamp::from_micros(end.as_microsecond()))
}

/// Checks one or more expressions.
///
/// # Errors
/// The first that is wrong, with its place in the whole text; and too many.
pub fn check(expr: &str) -> Result<(), CronError> {
    let mut begin = 0;
    for (number, part) in expr.split(JOINT).enumerate() {
        if number == EXPRESSIONS_MAX {
            return Err(CronError {
                part: None,
                span: begin..expr.len(),
                detail: format!("there are more than {EXPRESSIONS_MAX} expressions"),
                hint: String::from("combine them with lists and ranges, or submit a second task"),
            });
        }
        Expression::parse(part).map_err(|error| CronError {
            span: begin + error.span.start..begin + error.span.end,
            ..error
        })?;
        begin += part.len() + JOINT.len_utf8();
    }
    Ok(())
}

/// How many expressions a schedule has.
pub fn count(expr: &str) -> u32 {
    expr.split(JOINT).count() as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_remembered_is_what_a_search_finds() {
        for expr in ["30 2 * * *", "* 2 * 3 0L", "0 0 0 1 1 * 2027", "* * * * * *"] {
            let calendar = Calendar::parse(expr, "Europe/Paris", DstGap::Auto, DstFold::Auto);
            let kept = Remembering::new(calendar.expect("it is legal"));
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
