//! From a rule to fire times, and what becomes of the ones that passed.
//!
//! Leaders decide here and put the answers into commands (P2.1); `apply` never computes a fire
//! time, but for a period that counts from the end of a run.

use alloc::boxed::Box;
use core::time::Duration;

use super::cron::Calendars;
use super::details::Details;
use super::error::FieldError;
use super::task::{Misfire, Recurrence, Rule};
use crate::limits::{FIRE_ALL_MAX, FIRE_ON_TIME_MS, FIRES_COUNTED_MAX};
use crate::seeded_bugs::Bug;
use crate::time::Timestamp;

/// The reason that a run skipped for its age carries.
pub const SKIPPED_MISFIRE: &str = "misfire";
/// The same of one that fell into a pause, when whoever ended that wanted none made up for.
pub const SKIPPED_PAUSED: &str = "paused";
/// The reason of a skipped run that only moves a fire time after a time zone table update. The
/// occurrence itself still runs. Used at feature level 1, which has no `Reschedule` command.
pub const SKIPPED_MOVED: &str = "moved by a time zone update";

/// Whether a skipped run's reason has the code [`SKIPPED_MISFIRE`]. A reason is a code, optionally
/// followed by `;` and a count of further fire times.
pub fn is_misfire(reason: &str) -> bool {
    reason.split(';').next() == Some(SKIPPED_MISFIRE)
}

/// A rule ready to be asked: what leaders cache.
#[derive(Clone, Debug)]
pub enum Clockwork {
    /// A period, and the origin that the spec names.
    Every {
        /// In microseconds, above zero.
        period: i64,
        /// `None`: counted from the acceptance.
        start: Option<Timestamp>,
    },
    /// One or more calendars.
    Calendar(Box<Calendars>),
}

impl Clockwork {
    /// Parses a rule.
    ///
    /// # Errors
    /// Only for a calendar that this version's tables do not know: rules are valid when they are
    /// accepted, but a zone can leave the tables.
    pub fn new(rule: &Rule) -> Result<Self, FieldError> {
        match rule {
            Rule::Every { period_ms, start } => {
                Ok(Self::Every { period: micros(*period_ms).max(1), start: *start })
            }
            Rule::Cron { expr, zone, gap, fold } => {
                Calendars::parse(expr, zone, *gap, *fold).map(|c| Self::Calendar(Box::new(c)))
            }
        }
    }
}

/// A rule within what its owner says of its beginning, its end, and days between.
#[derive(Clone, Copy, Debug)]
pub struct Clock<'a> {
    work: &'a Clockwork,
    details: &'a Details,
}

impl<'a> Clock<'a> {
    /// The clock of a schedule whose rule is this clockwork.
    pub const fn new(work: &'a Clockwork, details: &'a Details) -> Self {
        Self { work, details }
    }

    /// The first fire time of a task accepted at `accepted`.
    pub fn first(&self, accepted: Timestamp) -> Option<Timestamp> {
        let first = match self.work {
            Clockwork::Every { period, start: None } => Some(accepted.plus_micros(*period)),
            Clockwork::Every { start: Some(start), .. } if *start >= accepted => Some(*start),
            Clockwork::Every { period, start: Some(start) } => {
                every_after(*start, *period, accepted.plus_micros(-1))
            }
            Clockwork::Calendar(calendars) => {
                let begin = self.details.starts_at.map(|start| start.plus_micros(-1));
                calendars
                    .next_but(begin.map_or(accepted, |at| at.max(accepted)), &self.details.except)
            }
        };
        first.filter(|first| self.goes_on(*first))
    }

    /// The first fire time strictly later than `after`. `known` is any fire time of the schedule:
    /// a period without a named origin is counted from it. What counts from the end of a run has none
    /// before that.
    pub fn next_after(&self, known: Timestamp, after: Timestamp) -> Option<Timestamp> {
        let next = match self.work {
            Clockwork::Every { .. } if self.details.from_finish => None,
            Clockwork::Every { period, .. } => every_after(known, *period, after),
            Clockwork::Calendar(calendars) => calendars.next_but(after, &self.details.except),
        };
        next.filter(|next| self.goes_on(*next))
    }

    /// The first fire time after `now` of a clock that stood since the fire time `due`, and how many
    /// have passed beside that one. A calendar's are counted up to [`FIRES_COUNTED_MAX`].
    pub fn pass_over(&self, due: Timestamp, now: Timestamp) -> (Option<Timestamp>, u32) {
        let now = now.max(due);
        if let Clockwork::Every { period, .. } = self.work {
            if self.details.from_finish {
                return (Some(now.plus_micros(*period)).filter(|next| self.goes_on(*next)), 0);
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

    fn goes_on(&self, at: Timestamp) -> bool {
        self.details.ends_at.is_none_or(|end| at <= end)
    }
}

/// The first `origin + k * period` later than `after`, k of either sign.
fn every_after(origin: Timestamp, period: i64, after: Timestamp) -> Option<Timestamp> {
    let passed = i128::from(after.as_micros()) - i128::from(origin.as_micros());
    let period = i128::from(period);
    let steps = passed.div_euclid(period) + 1;
    i64::try_from(i128::from(origin.as_micros()) + steps * period).ok().map(Timestamp::from_micros)
}

/// What a leader proposes for a schedule that is due: the fields of a `Fire` command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The fire time that the next run stands for, when `skip` is false; else the one recorded as
    /// skipped. Always the schedule's `next_run_at`, since `apply` takes no other (P6.3).
    pub fire_time: Timestamp,
    /// The fire time after it (and after those that it also stands for). `None` ends the schedule.
    pub next: Option<Timestamp>,
    /// Record it as skipped with [`SKIPPED_MISFIRE`] instead of running it.
    pub skip: bool,
    /// How many further fire times, between `fire_time` and `next`, it stands for.
    pub also_missed: u32,
}

/// Decides about the fire time `due` (≤ `now`) of a schedule. One that is on time, give or take
/// [`FIRE_ON_TIME_MS`], always runs. A schedule that is far behind takes
/// several decisions, each of which moves `next_run_at` on: with misfire `fire_once` first one
/// that skips all but the latest missed fire time, then one that runs it.
///
/// A calendar's missed fire times are counted one by one, up to a bound, so the work is bounded
/// whatever the outage; then the next decision goes on from there.
pub fn decide(
    recurrence: &Recurrence,
    clockwork: &Clockwork,
    due: Timestamp,
    now: Timestamp,
) -> Decision {
    let clock = Clock::new(clockwork, &recurrence.details);
    let next = clock.next_after(due, due);
    let mut decision = Decision { fire_time: due, next, skip: false, also_missed: 0 };
    let mut judge = Judge { recurrence, now, newer: None };
    if judge.is_on_time(due) {
        return decision;
    }
    judge.look_ahead(clock, due, due);
    if !judge.passes_over(due, next) {
        return decision;
    }
    decision.skip = true;
    if let (Clockwork::Every { period, .. }, Some(next)) = (clockwork, decision.next) {
        leap(&mut decision, next, *period, (recurrence, now));
        judge.look_ahead(clock, due, decision.next.unwrap_or(next));
    } else {
        judge.step();
    }
    for _ in 0..FIRES_COUNTED_MAX {
        let Some(candidate) = decision.next.filter(|next| *next <= now) else { break };
        let following = clock.next_after(due, candidate);
        if !judge.passes_over(candidate, following) {
            break;
        }
        decision.next = following;
        decision.also_missed = decision.also_missed.saturating_add(1);
        judge.step();
    }
    decision
}

/// Skips the fire time `due` and those after it up to `through`, whatever the policy; as many at a time as
/// [`decide`] does.
pub fn skip_through(clock: Clock<'_>, due: Timestamp, through: Timestamp) -> Decision {
    let next = clock.next_after(due, due);
    let mut decision = Decision { fire_time: due, next, skip: true, also_missed: 0 };
    if let (Clockwork::Every { .. }, Some(_)) = (clock.work, next) {
        (decision.next, decision.also_missed) = clock.pass_over(due, through);
    }
    for _ in 0..FIRES_COUNTED_MAX {
        let Some(passed) = decision.next.filter(|next| *next <= through) else { break };
        decision.next = clock.next_after(due, passed);
        decision.also_missed += 1;
    }
    decision
}

/// How often its calendars were asked to decide about a fire time that was so late, and `also_missed`
/// others: about, for plans to keep short.
pub fn searches(recurrence: &Recurrence, late: Duration, also_missed: u32) -> u32 {
    let Rule::Cron { expr, gap, .. } = &recurrence.rule else { return 0 };
    let asked = match recurrence.misfire {
        _ if late.as_millis() <= u128::from(FIRE_ON_TIME_MS) => 1,
        Misfire::Skip | Misfire::FireOnce => 2 + also_missed,
        // As far ahead of each as many are to run.
        Misfire::FireAll => 2 + FIRE_ALL_MAX + 2 * also_missed,
    };
    // Excluded days are passed one by one, and so are the years of a time that each spring skips.
    let far = recurrence.details.except.len() as u32 / 8
        + if *gap == super::DstGap::Skip { 8 } else { 1 };
    asked.saturating_mul(far * super::cron::count(expr))
}

/// What it may take to read a schedule's calendar and find one fire time, in expressions without excluded
/// days: these are passed one by one.
pub fn cost(recurrence: &Recurrence) -> u32 {
    let Rule::Cron { expr, .. } = &recurrence.rule else { return 0 };
    super::cron::count(expr) * (1 + recurrence.details.except.len() as u32 / 16)
}

/// Says which missed fire times do not run.
struct Judge<'a> {
    recurrence: &'a Recurrence,
    now: Timestamp,
    /// For `fire_all`: the fire time [`FIRE_ALL_MAX`] after the one that is judged.
    newer: Option<Newer<'a>>,
}

struct Newer<'a> {
    clock: Clock<'a>,
    known: Timestamp,
    /// `None` once it lies ahead of now.
    at: Option<Timestamp>,
}

impl<'a> Judge<'a> {
    fn is_on_time(&self, fire_time: Timestamp) -> bool {
        self.now.since(fire_time).as_millis() <= u128::from(FIRE_ON_TIME_MS)
    }

    /// Under `skip` everything that is not on time is passed over; under `fire_once`, what has a later
    /// one that is due too; under `fire_all`, what has many; and whatever is too old.
    fn passes_over(&self, fire_time: Timestamp, following: Option<Timestamp>) -> bool {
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
                    too_old || self.newer.as_ref().is_some_and(|newer| newer.at.is_some())
                }
            }
    }

    /// Goes [`FIRE_ALL_MAX`] fire times ahead of the one that is judged next.
    fn look_ahead(&mut self, clock: Clock<'a>, known: Timestamp, from: Timestamp) {
        if self.recurrence.misfire == Misfire::FireAll {
            self.newer = Some(Newer { clock, known, at: Some(from) });
            (0..FIRE_ALL_MAX).for_each(|_| self.step());
        }
    }

    fn step(&mut self) {
        let Some(newer) = &mut self.newer else { return };
        let next = newer.at.and_then(|at| newer.clock.next_after(newer.known, at));
        newer.at = next.filter(|next| *next <= self.now);
    }
}

/// Moves a periodic schedule over all but the last few missed fire times by division.
fn leap(
    decision: &mut Decision,
    next: Timestamp,
    period: i64,
    (recurrence, now): (&Recurrence, Timestamp),
) {
    // What is on time, or may run although it is not, is left to be judged singly.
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
