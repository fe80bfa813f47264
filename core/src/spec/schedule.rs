//! Computes a schedule's fire times, and applies its misfire policy to those that were missed.
//!
//! The leader does this and puts the result into commands (P2.1). `apply` computes a fire time only
//! for an interval that counts from the end of a run.

use alloc::sync::Arc;
use core::time::Duration;

use super::cron::CronUnion;
use super::details::ScheduleDetails;
use super::error::FieldError;
use super::task::{Misfire, Recurrence, RecurrenceRule};
use crate::limits::{FIRE_ALL_MAX, FIRE_ON_TIME_MS, FIRES_COUNTED_MAX};
use crate::seeded_bugs::Bug;
use crate::time::Timestamp;

/// A parsed [`RecurrenceRule`], which the leader caches.
#[derive(Clone, Debug)]
pub enum ParsedRule {
    Every {
        /// The interval in microseconds, which is positive.
        period: i64,
        /// The origin. `None` means the time at which the task was accepted.
        start: Option<Timestamp>,
    },
    Cron(Arc<CronUnion>),
}

impl ParsedRule {
    /// Parses a rule. Rules are validated on submit, so this fails only if the zone has since been
    /// removed from the time zone database.
    pub fn new(rule: &RecurrenceRule) -> Result<Self, FieldError> {
        match rule {
            RecurrenceRule::Every { period_ms, start } => {
                Ok(Self::Every { period: micros(*period_ms).max(1), start: *start })
            }
            RecurrenceRule::Cron { expr, zone, gap, fold } => {
                CronUnion::parse(expr, zone, *gap, *fold).map(|c| Self::Cron(Arc::new(c)))
            }
        }
    }
}

/// The fire times of a schedule: its parsed rule, limited by its start, end and excluded dates.
///
/// It ignores calendars. A schedule that names some needs [`super::calendars::CalendarFires`].
#[derive(Clone, Copy, Debug)]
pub struct FireTimes<'a> {
    rule: &'a ParsedRule,
    details: &'a ScheduleDetails,
}

impl<'a> FireTimes<'a> {
    pub const fn new(rule: &'a ParsedRule, details: &'a ScheduleDetails) -> Self {
        Self { rule, details }
    }

    /// The first fire time of a task accepted at `accepted`.
    pub fn first(&self, accepted: Timestamp) -> Option<Timestamp> {
        let first = match self.rule {
            ParsedRule::Every { period, start: None } => Some(accepted.plus_micros(*period)),
            ParsedRule::Every { start: Some(start), .. } if *start >= accepted => Some(*start),
            ParsedRule::Every { period, start: Some(start) } => {
                every_after(*start, *period, accepted.plus_micros(-1))
            }
            ParsedRule::Cron(cron) => {
                let begin = self.details.starts_at.map(|start| start.plus_micros(-1));
                cron.next_except(
                    begin.map_or(accepted, |at| at.max(accepted)),
                    &self.details.except,
                )
            }
        };
        first.filter(|first| self.is_before_end(*first))
    }

    /// The first fire time strictly after `after`. `known` is any fire time of the schedule, and
    /// anchors an interval. Returns `None` for an interval that counts from the end of a run.
    pub fn next_after(&self, known: Timestamp, after: Timestamp) -> Option<Timestamp> {
        let next = match self.rule {
            ParsedRule::Every { .. } if self.details.from_finish => None,
            ParsedRule::Every { period, .. } => every_after(known, *period, after),
            ParsedRule::Cron(cron) => cron.next_except(after, &self.details.except),
        };
        next.filter(|next| self.is_before_end(*next))
    }

    /// Skips from the fire time `due` to the first one after `now`. Also returns how many others
    /// were skipped, which for cron is capped at [`FIRES_COUNTED_MAX`].
    pub fn skip_past(&self, due: Timestamp, now: Timestamp) -> (Option<Timestamp>, u32) {
        let now = now.max(due);
        if let ParsedRule::Every { period, .. } = self.rule {
            if self.details.from_finish {
                return (
                    Some(now.plus_micros(*period)).filter(|next| self.is_before_end(*next)),
                    0,
                );
            }
            let last = self.details.ends_at.map_or(now, |end| end.min(now));
            let passed = last.as_micros().saturating_sub(due.as_micros()).max(0) / period;
            return (self.next_after(due, now), u32::try_from(passed).unwrap_or(u32::MAX));
        }
        let (mut last, mut passed) = (due, 0);
        while passed < FIRES_COUNTED_MAX
            && let Some(following) = self.next_after(due, last).filter(|next| *next <= now)
        {
            (last, passed) = (following, passed + 1);
        }
        (self.next_after(due, now), passed)
    }

    fn is_before_end(&self, at: Timestamp) -> bool {
        self.details.ends_at.is_none_or(|end| at <= end)
    }
}

/// The first `origin + k * period` after `after`, where `k` can be negative.
fn every_after(origin: Timestamp, period: i64, after: Timestamp) -> Option<Timestamp> {
    let passed = i128::from(after.as_micros()) - i128::from(origin.as_micros());
    let period = i128::from(period);
    let steps = passed.div_euclid(period) + 1;
    i64::try_from(i128::from(origin.as_micros()) + steps * period).ok().map(Timestamp::from_micros)
}

/// The leader's decision for a due schedule, which becomes a `Fire` command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FireDecision {
    /// The fire time to run or skip. It always equals the schedule's `next_run_at`, because `apply`
    /// accepts no other (P6.3).
    pub fire_time: Timestamp,
    /// The following fire time, after any missed ones. `None` ends the schedule.
    pub next: Option<Timestamp>,
    /// Record the fire time as skipped with the reason `misfire` instead of running it.
    pub skip: bool,
    /// The number of further fire times between `fire_time` and `next` that are skipped too.
    pub also_missed: u32,
}

/// Decides whether the fire time `due` (at or before `now`) runs. It always does if it is at most
/// [`FIRE_ON_TIME_MS`] late. A schedule that is far behind needs several decisions: with
/// `fire_once`, the first skips all but the latest missed fire time and the second runs it.
///
/// Missed cron fire times are counted one by one, up to a limit, so the work is bounded after any
/// outage. The next decision continues from there.
pub fn decide(
    recurrence: &Recurrence,
    rule: &ParsedRule,
    due: Timestamp,
    now: Timestamp,
) -> FireDecision {
    let times = FireTimes::new(rule, &recurrence.details);
    let next = times.next_after(due, due);
    let mut decision = FireDecision { fire_time: due, next, skip: false, also_missed: 0 };
    let mut filter = MisfireFilter { recurrence, now, lookahead: None };
    if filter.is_on_time(due) {
        return decision;
    }
    filter.look_ahead(times, due, due);
    if !filter.skips(due, next) {
        return decision;
    }
    decision.skip = true;
    if let (ParsedRule::Every { period, .. }, Some(next)) = (rule, decision.next) {
        skip_intervals(&mut decision, next, *period, recurrence, now);
        filter.look_ahead(times, due, decision.next.unwrap_or(next));
    } else {
        filter.step();
    }
    for _ in 0..FIRES_COUNTED_MAX {
        let Some(candidate) = decision.next.filter(|next| *next <= now) else { break };
        let following = times.next_after(due, candidate);
        if !filter.skips(candidate, following) {
            break;
        }
        decision.next = following;
        decision.also_missed = decision.also_missed.saturating_add(1);
        filter.step();
    }
    decision
}

/// Skips the fire times from `due` to `through` regardless of the policy, with the same limit per
/// call as [`decide`].
pub fn skip_through(times: FireTimes<'_>, due: Timestamp, through: Timestamp) -> FireDecision {
    let next = times.next_after(due, due);
    let mut decision = FireDecision { fire_time: due, next, skip: true, also_missed: 0 };
    if let (ParsedRule::Every { .. }, Some(_)) = (times.rule, next) {
        (decision.next, decision.also_missed) = times.skip_past(due, through);
    }
    for _ in 0..FIRES_COUNTED_MAX {
        let Some(passed) = decision.next.filter(|next| *next <= through) else { break };
        decision.next = times.next_after(due, passed);
        decision.also_missed += 1;
    }
    decision
}

/// Estimates the cron searches that [`decide`] needed for a fire time that was `late` and skipped
/// `also_missed` others. The leader uses it to keep plans short.
pub fn searches(recurrence: &Recurrence, late: Duration, also_missed: u32) -> u32 {
    let RecurrenceRule::Cron { expr, gap, .. } = &recurrence.rule else { return 0 };
    let asked = match recurrence.misfire {
        _ if late.as_millis() <= u128::from(FIRE_ON_TIME_MS) => 1,
        Misfire::Skip | Misfire::FireOnce => 2 + also_missed,
        // `fire_all` also looks `FIRE_ALL_MAX` fire times ahead of each one.
        Misfire::FireAll => 2 + FIRE_ALL_MAX + 2 * also_missed,
    };
    // Excluded days are skipped one by one, as are years in which a time is in the spring gap.
    let far = recurrence.details.except.len() as u32 / 8
        + if *gap == super::DstGap::Skip { 8 } else { 1 }
        + 8 * u32::from(recurrence.details.calendar.is_some());
    asked.saturating_mul(far * super::cron::count(expr))
}

/// Estimates the cost of parsing a schedule and finding one fire time, in units of one expression
/// without excluded dates.
pub fn cost(recurrence: &Recurrence) -> u32 {
    let RecurrenceRule::Cron { expr, .. } = &recurrence.rule else { return 0 };
    let ScheduleDetails { except, calendar, .. } = &recurrence.details;
    super::cron::count(expr) * (1 + except.len() as u32 / 16 + 4 * u32::from(calendar.is_some()))
}

/// Applies the misfire policy to one due fire time after another.
struct MisfireFilter<'a> {
    recurrence: &'a Recurrence,
    now: Timestamp,
    /// For `fire_all`: the fire time that is [`FIRE_ALL_MAX`] after the one being evaluated.
    lookahead: Option<Lookahead<'a>>,
}

struct Lookahead<'a> {
    times: FireTimes<'a>,
    /// Any fire time of the schedule. It anchors an interval.
    known: Timestamp,
    /// `None` once it is in the future.
    at: Option<Timestamp>,
}

impl<'a> MisfireFilter<'a> {
    fn is_on_time(&self, fire_time: Timestamp) -> bool {
        self.now.since(fire_time).as_millis() <= u128::from(FIRE_ON_TIME_MS)
    }

    /// Whether a fire time is skipped. One that is on time never is, and one older than `catch_up`
    /// always is. Otherwise `skip` skips it, `fire_once` does if a later one is due, and `fire_all`
    /// does if [`FIRE_ALL_MAX`] later ones are due.
    fn skips(&self, fire_time: Timestamp, following: Option<Timestamp>) -> bool {
        let late = self.now.since(fire_time).as_millis();
        let too_old = late > u128::from(self.recurrence.catch_up_ms);
        !self.is_on_time(fire_time)
            && match self.recurrence.misfire {
                Misfire::Skip => true,
                Misfire::FireOnce => too_old || following.is_some_and(|next| next <= self.now),
                Misfire::FireAll if Bug::FireAllRunsOnlyLatest.is_on() => {
                    following.is_some_and(|next| next <= self.now)
                }
                Misfire::FireAll => {
                    too_old
                        || self.lookahead.as_ref().is_some_and(|lookahead| lookahead.at.is_some())
                }
            }
    }

    /// Positions the lookahead [`FIRE_ALL_MAX`] fire times after `from`.
    fn look_ahead(&mut self, times: FireTimes<'a>, known: Timestamp, from: Timestamp) {
        if self.recurrence.misfire == Misfire::FireAll {
            self.lookahead = Some(Lookahead { times, known, at: Some(from) });
            (0..FIRE_ALL_MAX).for_each(|_| self.step());
        }
    }

    fn step(&mut self) {
        let Some(lookahead) = &mut self.lookahead else { return };
        let next = lookahead.at.and_then(|at| lookahead.times.next_after(lookahead.known, at));
        lookahead.at = next.filter(|next| *next <= self.now);
    }
}

/// Skips all but the last few missed fire times of an interval schedule in constant time.
fn skip_intervals(
    decision: &mut FireDecision,
    next: Timestamp,
    period: i64,
    recurrence: &Recurrence,
    now: Timestamp,
) {
    // Fire times that are on time or may still run are left to be evaluated individually.
    let many = period.saturating_mul(i64::from(FIRE_ALL_MAX));
    let late = match recurrence.misfire {
        Misfire::Skip | Misfire::FireOnce => period,
        Misfire::FireAll => many.min(micros(recurrence.catch_up_ms)).max(period),
    };
    let keep = micros(FIRE_ON_TIME_MS).max(late);
    let end = recurrence.details.ends_at.unwrap_or(Timestamp::MAX);
    let until = now.min(end).as_micros().saturating_sub(keep);
    let steps = (until.saturating_sub(next.as_micros()) / period).clamp(0, i64::from(u32::MAX / 2));
    decision.next = Some(next.plus_micros(steps * period));
    decision.also_missed += steps as u32;
}

fn micros(ms: u64) -> i64 {
    i64::try_from(ms).unwrap_or(i64::MAX).saturating_mul(1_000)
}
