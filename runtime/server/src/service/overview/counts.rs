//! Counts the upcoming fire times in each interval, to show when schedules pile up.
//!
//! Many schedules share a rule, so each distinct rule is expanded once. The work is limited, and
//! the result is cached for a minute, so 100 open browser tabs cost as much as one.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use dtask_client::api::{ApiError, when};
use dtask_core::spec::ExcludedDate;
use dtask_core::spec::cron::CronUnion;
use dtask_core::spec::{DstFold, DstGap, RecurrenceRule};
use dtask_core::state::view::TaskView;
use dtask_core::time::Timestamp;
use dtask_proto::v1;
use tokio::task::yield_now;
use tokio::time::Instant;

use super::fires::UpcomingTasks;
use crate::service::Api;
use crate::service::calendars::{CalendarsNow, has_calendars};

/// One minute in milliseconds.
const MINUTE: i64 = 60_000;
/// The most intervals in one response: a week of minutes.
const INTERVALS_MAX: i64 = 10_080;
/// The most tasks that one request examines.
const TASKS_MAX: usize = 100_000;
/// The most cron fire times that one request computes, about 1 s of work.
const FIRES_MAX: usize = 300_000;
/// Fire times that are computed between two yields. They take well under 1 ms, which matters
/// because this thread may send Raft heartbeats.
const YIELD_EVERY: usize = 64;
/// What it costs to set up a schedule with calendars, in fire times.
const CALENDARS_COST: usize = 16;
const CACHE_TTL: Duration = Duration::from_secs(60);

/// The latest response, with its intervals and the time at which it was computed.
#[derive(Debug, Default)]
pub(in crate::service) struct CountsCache(
    Mutex<Option<(Intervals, Instant, v1::CountFiresResponse)>>,
);

/// Consecutive time intervals of equal length, in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Intervals {
    from: i64,
    step: i64,
    len: usize,
}

impl Intervals {
    fn end(self) -> i64 {
        self.from.saturating_add(self.step.saturating_mul(self.len as i64))
    }

    fn index_of(self, at: i64) -> Option<usize> {
        let place = usize::try_from(at.checked_sub(self.from)?.div_euclid(self.step)).ok()?;
        (place < self.len).then_some(place)
    }
}

impl Api {
    pub(in crate::service) async fn count_fires(
        &self,
        request: v1::CountFiresRequest,
    ) -> Result<v1::CountFiresResponse, ApiError> {
        let stretches = stretches(&request)?;
        let kept = |kept: &CountsCache| {
            let kept = kept.0.lock().unwrap_or_else(PoisonError::into_inner);
            let kept =
                kept.as_ref().filter(|(of, at, _)| *of == stretches && at.elapsed() < CACHE_TTL);
            kept.map(|(.., response)| response.clone())
        };
        if let Some(response) = kept(&self.counts) {
            return Ok(response);
        }
        let _permit = self.scans.enter(self.context.principal(), 1).await;
        let mut counts = FireCounter::new(stretches);
        let mut ahead = UpcomingTasks { api: self, stale: request.stale, cursor: None, fetched: 0 };
        loop {
            let (tasks, capped) = ahead.fetch(1_000).await?;
            let calendars = self.calendars_for(&tasks).await?;
            for task in tasks {
                match has_calendars(&task) {
                    true => counts.add_open(&task, &calendars).await,
                    false => counts.add(task),
                }
            }
            counts.partial |= capped;
            // Tasks are sorted by next fire time, so those after the end add nothing.
            let more = ahead.cursor.is_some_and(|(at, _)| at.as_micros() < stretches.end());
            if !more {
                break;
            }
            if ahead.fetched >= TASKS_MAX {
                counts.partial = true;
                break;
            }
        }
        counts.expand().await;
        let response = v1::CountFiresResponse {
            step: stretches.step / 1_000,
            from: stretches.from,
            counts: counts.counts,
            partial: counts.partial,
        };
        *self.counts.0.lock().unwrap_or_else(PoisonError::into_inner) =
            Some((stretches, Instant::now(), response.clone()));
        Ok(response)
    }
}

fn stretches(request: &v1::CountFiresRequest) -> Result<Intervals, ApiError> {
    let step = request.step.unwrap_or(MINUTE);
    if step < MINUTE {
        return Err(ApiError::invalid("step", "is too short", "use at least 1m"));
    }
    let step = step.saturating_mul(1_000);
    let from = request.from.unwrap_or_else(|| when::now().as_micros());
    let from = from.saturating_sub(from.rem_euclid(step));
    let to = request.to.unwrap_or_else(|| from.saturating_add(24 * 60 * MINUTE * 1_000));
    let len = to.saturating_sub(from).max(0).div_euclid(step)
        + i64::from(to.saturating_sub(from).max(0) % step > 0);
    if len > INTERVALS_MAX {
        let detail = format!("divides the time range into {len} intervals, which is too many");
        return Err(ApiError::invalid(
            "step",
            detail,
            format!("use a longer step or a shorter range; the limit is {INTERVALS_MAX} intervals"),
        ));
    }
    Ok(Intervals { from, step, len: len as usize })
}

/// Everything that determines a cron schedule's fire times: expression, time zone, daylight saving
/// policies, excluded days, next fire time and end.
type CronRule =
    (Box<str>, Box<str>, DstGap, DstFold, Vec<ExcludedDate>, Timestamp, Option<Timestamp>);
/// An interval schedule's next fire time, period and end, in microseconds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct IntervalRule {
    next: i64,
    period: i64,
    last: i64,
}

/// Accumulates the number of fire times in each interval.
struct FireCounter {
    intervals: Intervals,
    counts: Vec<u64>,
    /// The number of schedules with each cron rule.
    calendars: BTreeMap<CronRule, u64>,
    /// The number of schedules with each interval rule.
    periods: BTreeMap<IntervalRule, u64>,
    /// How many more fire times of schedules with calendars may be computed.
    calendar_budget: usize,
    partial: bool,
}

impl FireCounter {
    fn new(intervals: Intervals) -> Self {
        let counts = vec![0; intervals.len];
        let (calendars, periods) = (BTreeMap::new(), BTreeMap::new());
        Self { intervals, counts, calendars, periods, calendar_budget: FIRES_MAX, partial: false }
    }

    fn add(&mut self, task: TaskView) {
        let Some(next) = task.next_run_at.filter(|_| task.paused.is_none()) else { return };
        match task.recurrence.map(|recurrence| (recurrence.rule, recurrence.details)) {
            // Later fire times depend on when the next run finishes.
            Some((RecurrenceRule::Every { .. }, details)) if details.from_finish => {
                self.count(next.as_micros(), 1);
            }
            Some((RecurrenceRule::Every { period_ms, .. }, details)) => {
                let period = i64::try_from(period_ms).unwrap_or(i64::MAX).saturating_mul(1_000);
                let last = details.ends_at.map_or(i64::MAX, Timestamp::as_micros);
                let rule = IntervalRule { next: next.as_micros(), period: period.max(1), last };
                *self.periods.entry(rule).or_default() += 1;
            }
            Some((RecurrenceRule::Cron { expr, zone, gap, fold }, details)) => {
                let dates = (expr, zone, gap, fold, details.except, next, details.ends_at);
                *self.calendars.entry(dates).or_default() += 1;
            }
            None => self.count(next.as_micros(), 1),
        }
    }

    /// Adds the open fire times of a schedule with calendars. They depend on its position, so they
    /// cannot be shared with other schedules.
    async fn add_open(&mut self, task: &TaskView, calendars: &CalendarsNow) {
        if task.paused.is_some() || !self.charge(CALENDARS_COST) {
            return;
        }
        let Some(mut fires) = calendars.upcoming(task) else { return };
        let [mut last, end] = [self.intervals.from, self.intervals.end()]
            .map(|at| Timestamp::from_micros(at).clamped().plus_micros(-1));
        fires.skip_through(last);
        loop {
            yield_now().await;
            let open = fires.next_open(end).map(|fire| fire.at);
            // Each closed day that was passed cost a lookup too, and a search passes a year at most.
            let days = (open.unwrap_or(end).since(last).as_secs() / 86_400).min(366) as usize;
            let (true, Some(at)) = (self.charge(1 + days), open) else { return };
            self.count(at.as_micros(), 1);
            last = at;
        }
    }

    /// Takes `cost` from the budget for calendars. If too little is left, the counts are partial.
    fn charge(&mut self, cost: usize) -> bool {
        let rest = self.calendar_budget.checked_sub(cost);
        self.calendar_budget = rest.unwrap_or(0);
        self.partial |= rest.is_none();
        rest.is_some()
    }

    fn count(&mut self, at: i64, times: u64) {
        if let Some(place) = self.intervals.index_of(at) {
            self.counts[place] += times;
        }
    }

    /// Adds `next` and each later fire time up to `last`. If the period is shorter than an
    /// interval, it counts per interval instead of per fire time.
    fn add_periodic(&mut self, rule: IntervalRule, times: u64) {
        let IntervalRule { next, period, last } = rule;
        let Intervals { from, step, len } = self.intervals;
        // The number of fire times before `at`.
        let before = |at: i64| {
            let at = at.min(last.saturating_add(1));
            (at.saturating_sub(next).saturating_add(period - 1) / period).max(0)
        };
        if period >= step {
            let mut at = next.saturating_add(before(from).saturating_mul(period));
            while at < self.intervals.end() && at <= last {
                self.count(at, times);
                at = at.saturating_add(period);
            }
            return;
        }
        let mut passed = before(from);
        for (place, count) in (1..).zip(self.counts.iter_mut().take(len)) {
            let until = before(from.saturating_add(step.saturating_mul(place)));
            *count += (until - passed) as u64 * times;
            passed = until;
        }
    }

    async fn expand(&mut self) {
        for (rule, times) in std::mem::take(&mut self.periods) {
            self.add_periodic(rule, times);
            yield_now().await;
        }
        let (from, end) = (Timestamp::from_micros(self.intervals.from), self.intervals.end());
        let mut left = FIRES_MAX;
        let calendars = std::mem::take(&mut self.calendars);
        for ((expr, zone, gap, fold, except, next, last), times) in calendars {
            yield_now().await;
            // A rule that this version cannot parse does not fire on this node either.
            let Ok(calendars) = CronUnion::parse(&expr, &zone, gap, fold) else { continue };
            let counts =
                |at: &Timestamp| at.as_micros() < end && last.is_none_or(|last| *at <= last);
            let mut after = from.max(next).plus_micros(-1);
            loop {
                let at = calendars.next_except(after, &except);
                // Each excluded day that was passed cost a lookup too.
                let days = |at: Timestamp| (at.since(after).as_secs() / 86_400) as usize;
                let passed = at.map_or(usize::MAX, days).min(except.len());
                let asked = 1 + passed * expr.split(';').count();
                let Some(rest) = left.checked_sub(asked) else {
                    self.partial = true;
                    return;
                };
                left = rest;
                let Some(at) = at.filter(counts) else { break };
                self.count(at.as_micros(), times);
                if left.is_multiple_of(YIELD_EVERY) || !except.is_empty() {
                    yield_now().await;
                }
                after = at;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;

    #[test]
    fn short_and_long_periods_are_counted_alike() {
        let second = 1_000_000;
        let stretches = Intervals { from: 600 * second, step: 60 * second, len: 5 };
        for (next, period) in [(613, 7), (0, 60), (599, 60), (601, 90), (700, 61), (10, 1_000)] {
            let mut counts = FireCounter::new(stretches);
            let rule =
                IntervalRule { next: next * second, period: period * second, last: i64::MAX };
            counts.add_periodic(rule, 1);
            let mut expected = vec![0; 5];
            for at in (next..900).step_by(period as usize).filter(|at| *at >= 600) {
                expected[(at as usize - 600) / 60] += 1;
            }
            assert_eq!(counts.counts, expected, "every {period} s from {next} on");
        }
    }

    /// A 1 s stall of an I/O thread would delay all of its connections.
    #[test]
    fn expanding_one_schedule_yields_regularly() {
        let stretches = Intervals { from: 0, step: 60_000_000, len: 60 };
        let mut counts = FireCounter::new(stretches);
        let (expr, zone) = ("* * * * * *".into(), "UTC".into());
        let (gap, fold, next) = (DstGap::Auto, DstFold::Auto, Timestamp::default());
        counts.calendars.insert((expr, zone, gap, fold, Vec::new(), next, None), 2);
        let mut turns = 0;
        let mut work = Box::pin(counts.expand());
        while work.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
            turns += 1;
        }
        drop(work);
        assert!(turns >= 3_600 / YIELD_EVERY, "{turns} turns");
        assert_eq!(counts.counts, [120; 60]);
    }

    #[test]
    fn intervals_start_at_a_multiple_of_the_step() {
        let minute = MINUTE * 1_000;
        let request = |from, to, step| v1::CountFiresRequest { from, to, step, stale: false };
        let day = stretches(&request(Some(90 * minute + 5), None, None)).expect("a day");
        assert_eq!((day.from, day.len), (90 * minute, 1_440));
        let odd = stretches(&request(Some(0), Some(3 * minute + 1), None)).expect("four");
        assert_eq!(odd.len, 4);
        for (to, step) in [(Some(minute), Some(MINUTE - 1)), (Some(10_081 * minute), None)] {
            let error = stretches(&request(Some(0), to, step)).expect_err("too fine");
            assert_eq!(error.0.errors[0].field, "step");
        }
    }
}
