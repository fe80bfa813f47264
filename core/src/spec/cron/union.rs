//! Several expressions that are one schedule, joined by `;`. An instant that two of them name is one
//! fire time, and what `auto` means is settled for each.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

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
    each: Vec<Calendar>,
    zone: TimeZone,
}

impl Calendars {
    /// Reads one or more expressions and their zone.
    ///
    /// # Errors
    /// As [`Calendar::parse`]; and too many.
    pub fn parse(expr: &str, zone: &str, gap: DstGap, fold: DstFold) -> Result<Self, FieldError> {
        check(expr)?;
        let each = expr.split(JOINT).map(|expr| Calendar::parse(expr, zone, gap, fold));
        Ok(Self { each: each.collect::<Result<_, _>>()?, zone: zone::find("timezone", zone)? })
    }

    /// The expressions as they were written, with one space between them.
    pub fn source(&self) -> Box<str> {
        let sources: Vec<&str> = self.each.iter().map(|it| it.expression().source()).collect();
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
        if except.is_empty() {
            return self.next_after(after);
        }
        // Only who was passed is asked again: one that never fires searches through centuries.
        let mut each: Vec<_> = self.each.iter().map(|it| it.next_after(after)).collect();
        for _ in 0..EXCLUDED_MAX {
            let next = *each.iter().flatten().min()?;
            let Some(end) = end_of_excluded(next, &self.zone, except) else { return Some(next) };
            for (own, calendar) in each.iter_mut().zip(&self.each) {
                if own.is_some_and(|at| at < end) {
                    *own = calendar.next_after(end.plus_micros(-1));
                }
            }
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
                hint: String::from("join them in the fields, or submit a second task"),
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
