//! Cron schedules: computes the fire times of a cron expression in a time zone.
//!
//! `expression` finds matches in local (civil) time. This module maps them to instants by walking
//! the zone's periods of constant offset. It applies the daylight saving policies to local times
//! that do not exist (the spring gap) or occur twice (the autumn fold).

mod days;
mod dst;
mod error;
mod explain;
mod expression;
mod field;
mod foreign;
mod quartz;
mod union;

use jiff::tz::{AmbiguousOffset, Offset, TimeZone};

pub use dst::{AnnotatedFire, AnnotatedFires, DstEffect, LocalTime};
pub use error::CronError;
pub use explain::explain;
pub use expression::CronExpression;
pub use field::CronFieldKind;
pub use quartz::check_weekday_numbers;
pub use union::{CronUnion, EXCLUDED_MAX, check, count, end_of_excluded};

use super::error::FieldError;
use super::task::{DstFold, DstGap};
use super::zone;
use crate::time::Timestamp;

/// A sentinel that is later than any civil time.
const NEVER: i64 = i64::MAX / 4;
/// More seconds than any zone is ahead of UTC. Subtracting it from a civil time gives an instant
/// that precedes that local time in every zone.
const AHEAD_MAX: i64 = 30 * 3_600;
/// The iteration limit of one search. Each iteration finishes, crosses a transition within a day of
/// a candidate, or jumps to the next candidate. Even 400 years of leap-day candidates need fewer.
const STEPS_MAX: usize = 1_000;

/// One cron expression with its time zone and daylight saving policies. A search takes microseconds
/// and parsing takes tens of them, so the leader caches it.
#[derive(Clone, Debug)]
pub struct CronSchedule {
    expression: CronExpression,
    zone: TimeZone,
    /// Whether matches in a gap fire once at the end of the gap.
    gap_fires: bool,
    /// Whether the first occurrence of a time in a fold fires. `second_pass` is for the second.
    first_pass: bool,
    second_pass: bool,
}

/// The position of a search within a period of constant UTC offset.
struct SearchPosition {
    /// An instant in the period, which ends at the next transition.
    instant: i64,
    /// The period's UTC offset in seconds.
    offset: i64,
    /// Civil times up to this one have been searched.
    civil: i64,
}

/// A change of the zone's UTC offset, with the new offset.
struct ZoneTransition {
    at: i64,
    offset: i64,
}

impl CronSchedule {
    /// Parses an expression and a zone, and resolves the `auto` policies. Fails with `CRON_INVALID`
    /// or `TIMEZONE_UNKNOWN`.
    pub fn parse(expr: &str, zone: &str, gap: DstGap, fold: DstFold) -> Result<Self, FieldError> {
        let expression = CronExpression::parse(expr)?;
        let zone = zone::find("timezone", zone)?;
        let real_time = expression.follows_real_time();
        let gap_fires = match gap {
            DstGap::Auto => !real_time,
            DstGap::Skip => false,
            DstGap::Next => true,
        };
        let (first_pass, second_pass) = match fold {
            DstFold::Auto => (true, real_time),
            DstFold::First => (true, false),
            DstFold::Second => (false, true),
            DstFold::Both => (true, true),
        };
        Ok(Self { expression, zone, gap_fires, first_pass, second_pass })
    }

    pub fn expression(&self) -> &CronExpression {
        &self.expression
    }

    pub fn zone(&self) -> &TimeZone {
        &self.zone
    }

    /// The first fire time strictly after `after`, or `None` if there is none through 2099.
    pub fn next_after(&self, after: Timestamp) -> Option<Timestamp> {
        // Fire times are whole seconds, so rounding `after` down does not change the result.
        let seconds = after.as_micros().div_euclid(1_000_000).max(-AHEAD_MAX);
        self.next_second(seconds).map(Timestamp::from_seconds)
    }

    /// The fire times after `after`, in order.
    pub fn after(&self, after: Timestamp) -> impl Iterator<Item = Timestamp> + '_ {
        core::iter::successors(self.next_after(after), |time| self.next_after(*time))
    }

    fn next_second(&self, after: i64) -> Option<i64> {
        let offset = self.offset_at(after)?;
        let mut position =
            SearchPosition { instant: after, offset, civil: after.checked_add(offset)? };
        for _ in 0..STEPS_MAX {
            let candidate = self.expression.next_after(position.civil).unwrap_or(NEVER);
            let end = self.transition_after(position.instant);
            let end_at = end.as_ref().map_or(NEVER, |end| end.at);
            if candidate - position.offset < end_at {
                match self.skip_excluded_fold(candidate, &position, end_at) {
                    None if candidate == NEVER => return None,
                    None => return Some(candidate - position.offset),
                    Some(civil) => position.civil = civil,
                }
                continue;
            }
            let end = end?;
            if self.gap_fires && end.offset > position.offset && candidate <= end.at + end.offset {
                return Some(end.at);
            }
            position = self.next_period(&end, candidate, &position)?;
        }
        None
    }

    /// The next position to search after a period ends at `end` without a match.
    fn next_period(
        &self,
        end: &ZoneTransition,
        candidate: i64,
        position: &SearchPosition,
    ) -> Option<SearchPosition> {
        // Nothing before `candidate` matches, and no local time is repeated after `end`. Jump close
        // to the candidate, over years of transitions if necessary.
        let near = candidate - AHEAD_MAX;
        if position.civil < end.at + end.offset && near > end.at {
            if candidate == NEVER {
                return None;
            }
            let offset = self.offset_at(near)?;
            return Some(SearchPosition { instant: near, offset, civil: near + offset });
        }
        Some(SearchPosition { instant: end.at, offset: end.offset, civil: end.at + end.offset - 1 })
    }

    /// If `civil` is in a fold and the policy excludes this occurrence, returns the fold's last
    /// civil time, after which the search continues.
    fn skip_excluded_fold(
        &self,
        civil: i64,
        position: &SearchPosition,
        end_at: i64,
    ) -> Option<i64> {
        if self.first_pass && self.second_pass {
            return None;
        }
        let time = civil_datetime(civil)?;
        let AmbiguousOffset::Fold { before, after } =
            self.zone.to_ambiguous_timestamp(time).offset()
        else {
            return None;
        };
        let (before, after) = (i64::from(before.seconds()), i64::from(after.seconds()));
        if position.offset == before && !self.first_pass {
            // The fold is at the end of this period.
            return Some(end_at + before - 1);
        }
        if position.offset == after && !self.second_pass {
            // The fold is at the start of this period.
            let begin = self.transition_until(civil - after)?;
            return Some(begin + before - 1);
        }
        None
    }

    fn offset_at(&self, instant: i64) -> Option<i64> {
        let stamp = jiff::Timestamp::from_second(instant).ok()?;
        Some(seconds(self.zone.to_offset(stamp)))
    }

    fn transition_after(&self, instant: i64) -> Option<ZoneTransition> {
        let stamp = jiff::Timestamp::from_second(instant).ok()?;
        let next = self.zone.following(stamp).next()?;
        Some(ZoneTransition { at: next.timestamp().as_second(), offset: seconds(next.offset()) })
    }

    /// The latest transition not after `instant`.
    fn transition_until(&self, instant: i64) -> Option<i64> {
        let stamp = jiff::Timestamp::from_second(instant + 1).ok()?;
        Some(self.zone.preceding(stamp).next()?.timestamp().as_second())
    }
}

fn seconds(offset: Offset) -> i64 {
    i64::from(offset.seconds())
}

fn civil_datetime(civil: i64) -> Option<jiff::civil::DateTime> {
    jiff::Timestamp::from_second(civil).ok().map(|stamp| Offset::UTC.to_datetime(stamp))
}
