//! Recent failures of one-off tasks, by queue and type.
//!
//! A finished task leaves the replicated state, so every node keeps these counts from the entries
//! that it applies. A new leader therefore has them, and a restarted node rebuilds them from the
//! log since its last snapshot. They are not replicated and decide nothing.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use super::causes::{CauseView, Causes, Failure};
use super::thresholds::{ATTEMPTS_MIN, BUCKET, BUCKETS, RATIO, STREAK, WINDOW};
use super::{AffectedTask, error_group};
use crate::id::{RecordRef, Serial};
use crate::spec::ReasonCode;
use crate::spec::role::Role;
use crate::state::view::TaskStatus;
use crate::state::{Applied, Changes, OneOffRun, State};
use crate::time::Timestamp;

/// Pairs of queue and type that are counted: about 1.5 KiB each. Half are reserved for failing
/// ones.
const TYPES_MAX: usize = 2_000;
/// Runs in retry that are remembered. Beyond this the oldest run is forgotten.
const RETRYING_MAX: usize = 10_000;
/// The part of an error that is kept.
const ERROR_BYTES_MAX: usize = 200;

/// The results of one-off tasks in the last hour.
#[derive(Debug, Default)]
pub struct RecentFailures {
    /// By queue, then by type.
    results: BTreeMap<Box<str>, BTreeMap<Box<str>, TypeResults>>,
    types: usize,
    /// The bucket in which expired types were last removed.
    pruned: i64,
    /// Unfinished runs with a failed attempt.
    retrying: BTreeMap<Serial, (RecordRef, FailureSample)>,
    /// Since when failures have been counted by their cause, which only notifications need.
    causes_since: Option<Timestamp>,
}

/// One-off tasks of one queue and type that fail often enough to report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailingType<'a> {
    /// The queue, with its namespace.
    pub queue: &'a str,
    pub kind: &'a str,
    pub failed: u64,
    pub retrying: u64,
    pub succeeded: u64,
    /// When the earliest of these failures happened.
    pub since: Timestamp,
    /// The task that failed last, with the time of that failure.
    pub task: &'a AffectedTask,
    /// The first line of its error.
    pub error: &'a str,
}

#[derive(Debug)]
struct FailureSample {
    at: Timestamp,
    task: AffectedTask,
    error: Box<str>,
}

/// The finished runs of one queue and type.
#[derive(Debug, Default)]
struct TypeResults {
    /// Each bucket's number and counts, at the index `number % BUCKETS`.
    buckets: [(i64, ResultCounts); BUCKETS],
    latest: Option<FailureSample>,
    last_success_at: Option<Timestamp>,
    successes_in_a_row: u64,
    failures_in_a_row: u64,
    causes: Causes,
}

#[derive(Clone, Copy, Debug, Default)]
struct ResultCounts {
    succeeded: u64,
    failed: u64,
    failed_attempts: u64,
    /// The failed compensations that the state cannot list, less those whose retry has succeeded.
    failed_undos: u64,
    first_failure: Option<Timestamp>,
}

/// The finished and the retrying runs of one queue and type together.
#[derive(Default)]
struct Tally<'a> {
    counts: ResultCounts,
    retrying: u64,
    streak: u64,
    last_success_at: Option<Timestamp>,
    latest: Option<&'a FailureSample>,
}

impl RecentFailures {
    /// Records the results of the entry that `state` has just applied.
    pub fn record(&mut self, state: &State, changes: &Changes) {
        let notifies = state.settings().is_some_and(|row| row.values.notify.trouble.is_some());
        self.causes_since = notifies.then(|| self.causes_since.unwrap_or(state.at()));
        for answer in &changes.answers {
            if notifies
                && let Applied::Closed { target, token, retried: true } = *answer
                && let Some(error) = state.failure_of(token)
            {
                self.count_cause(state, target, &error, false);
            }
            let Applied::Closed { target, token, retried: true } = *answer else { continue };
            if !state.one_off_run(target).is_some_and(|run| is_retrying(&run)) {
                self.retrying.remove(&target.serial);
            } else if let Some(failure) = FailureSample::new(state, target, state.error_of(token)) {
                self.retrying.insert(target.serial, (target, failure));
                if self.retrying.len() > RETRYING_MAX {
                    self.retrying.pop_first();
                }
            }
        }
        if changes.finished.is_empty() {
            return;
        }
        self.prune(state.at());
        for finished in &changes.finished {
            self.retrying.remove(&finished.target.serial);
            let Some(run) = state.one_off_run(finished.record) else { continue };
            let is_undo = || {
                state.id_of(finished.record).is_some_and(|id| Role::of(id) == Role::Compensation)
            };
            if finished.status == TaskStatus::Succeeded {
                let repairs = finished.run.0 > 1 && is_undo();
                self.update(&run, TYPES_MAX / 2, |results| results.succeed(state.at(), repairs));
            } else if finished.status == TaskStatus::Failed
                && let Some((_, view)) = state.run_of(finished.record)
                && let Some(failure) =
                    FailureSample::new(state, finished.record, Some(&view.reason))
            {
                let is_undo = finished.run.0 == 1 && !state.can_list_compensation() && is_undo();
                self.update(&run, TYPES_MAX, |results| results.fail(failure, run.retries, is_undo));
                if notifies {
                    // A reason such as `deadline` takes precedence over the attempt's error.
                    let code = view.reason_code().map(ReasonCode::as_str);
                    let error = view.token.and_then(|token| state.failure_of(token));
                    let error = code.or(error.as_deref()).unwrap_or(&view.reason);
                    self.count_cause(state, finished.record, error, true);
                }
            }
        }
    }

    fn count_cause(&mut self, state: &State, run: RecordRef, error: &str, is_final: bool) {
        let delay = state.settings().map_or(0, |row| row.values.trouble_after_ms);
        let failure = FailureSample::new(state, run, Some(error));
        let Some((run, failure)) = state.one_off_run(run).zip(failure) else { return };
        self.update(&run, TYPES_MAX, |results| {
            results.causes.fail(&Failure {
                group: error_group(error),
                error: &failure.error,
                at: failure.at,
                is_final,
                succeeded: results.succeeded(failure.at),
                delay: Duration::from_millis(delay),
            });
        });
    }

    /// The groups of errors of every queue and type. `delay` is the setting `trouble_after`.
    pub fn causes(&self, now: Timestamp, delay: Duration) -> impl Iterator<Item = CauseView<'_>> {
        self.results.iter().flat_map(move |(queue, types)| {
            types
                .iter()
                .flat_map(move |(kind, results)| results.causes.views((queue, kind), now, delay))
        })
    }

    /// Whether this node has seen enough of a queue and type to know that a group of errors which
    /// it does not list is over. After a restart, it may have missed the failures.
    pub fn has_observed(&self, queue: &str, kind: &str, now: Timestamp) -> bool {
        let results = self.results.get(queue).and_then(|types| types.get(kind));
        results.is_some_and(|it| it.succeeded(now) >= RATIO * STREAK)
            || self.causes_since.is_some_and(|since| now.since(since) >= WINDOW)
    }

    /// Whether a limit is reached, so that there may be more failures than are counted.
    pub fn is_capped(&self) -> bool {
        self.types >= TYPES_MAX || self.retrying.len() >= RETRYING_MAX
    }

    pub fn failing<'a>(&'a self, now: Timestamp, state: &'a State) -> Vec<FailingType<'a>> {
        let now = now.max(state.at());
        let mut tallies: BTreeMap<(&str, &str), Tally<'_>> = BTreeMap::new();
        for (queue, types) in &self.results {
            tallies.extend(types.iter().map(|(kind, it)| ((&**queue, &**kind), it.tally(now))));
        }
        for (target, failure) in self.retrying.values() {
            let Some(run) = state.one_off_run(*target).filter(is_retrying) else { continue };
            // A retry that has been running for this long is probably doing its work.
            if !run.is_running || now.since(failure.at) < BUCKET {
                tallies
                    .entry((run.queue, run.kind))
                    .or_default()
                    .add_retrying(failure, run.retries);
            }
        }
        let reported = tallies.into_iter().filter(|(_, tally)| tally.is_reported());
        let failing =
            reported.filter_map(|((queue, kind), Tally { counts, retrying, latest, .. })| {
                let ResultCounts { failed, succeeded, first_failure, .. } = counts;
                let (since, FailureSample { task, error, .. }) = (first_failure?, latest?);
                Some(FailingType { queue, kind, failed, retrying, succeeded, since, task, error })
            });
        failing.collect()
    }

    /// Changes the results of a run's queue and type. A new type is dropped if `limit` are counted.
    fn update(&mut self, run: &OneOffRun<'_>, limit: usize, change: impl FnOnce(&mut TypeResults)) {
        if let Some(results) = self.results.get_mut(run.queue).and_then(|it| it.get_mut(run.kind)) {
            change(results);
        } else if self.types < limit {
            self.types += 1;
            let types = self.results.entry(run.queue.into()).or_default();
            change(types.entry(run.kind.into()).or_default());
        }
    }

    /// Once per bucket, removes the types that have no result in the window.
    fn prune(&mut self, now: Timestamp) {
        if core::mem::replace(&mut self.pruned, bucket(now)) == bucket(now) {
            return;
        }
        self.results.retain(|_, types| {
            types.retain(|_, results| {
                results.window(now).next().is_some() || results.causes.has_recent(now)
            });
            !types.is_empty()
        });
        self.types = self.results.values().map(BTreeMap::len).sum();
    }
}

/// Whether a run has yet to get past its failures. A durable run has once it records or waits.
const fn is_retrying(run: &OneOffRun<'_>) -> bool {
    run.is_live && run.retries > 0 && !run.is_suspended
}

impl FailureSample {
    /// Returns `None` for a step, because the task that it belongs to reports the failure.
    fn new(state: &State, run: RecordRef, error: Option<&str>) -> Option<Self> {
        let task = state.id_of(run).filter(|id| Role::of(id).step().is_none())?;
        let mut lines = error.unwrap_or_default().lines().map(str::trim);
        let line = lines.find(|line| !line.is_empty()).unwrap_or_default();
        let error = line[..line.floor_char_boundary(ERROR_BYTES_MAX)].into();
        Some(Self { at: state.at(), task: AffectedTask::find(state, task, state.at()), error })
    }
}

impl TypeResults {
    /// `repairs` is true for the manual retry of a compensation.
    fn succeed(&mut self, at: Timestamp, repairs: bool) {
        if repairs
            && let Some((_, counts)) = self
                .buckets
                .iter_mut()
                .filter(|(_, it)| it.failed_undos > 0)
                .max_by_key(|(number, _)| *number)
        {
            counts.failed_undos -= 1;
        }
        if self.latest.is_some() && self.recovers(at) {
            self.latest = None;
            for (_, counts) in &mut self.buckets {
                *counts = ResultCounts { succeeded: counts.succeeded, ..ResultCounts::default() };
            }
        }
        self.counts(at).succeeded += 1;
        self.causes.succeed();
        self.successes_in_a_row += 1;
        (self.failures_in_a_row, self.last_success_at) = (0, Some(at));
    }

    /// Whether one more success shows that a reported problem is fixed: at the earlier failure
    /// rate, the successes in a row would have included all the failures again, or [`STREAK`] of
    /// them.
    fn recovers(&self, at: Timestamp) -> bool {
        let tally = self.tally(at);
        let ResultCounts { failed, succeeded, .. } = tally.counts;
        let earlier = failed + succeeded.saturating_sub(self.successes_in_a_row);
        tally.is_reported()
            && tally.counts.failed_undos == 0
            && (self.successes_in_a_row + 1) * failed >= failed.min(STREAK) * earlier
    }

    fn fail(&mut self, failure: FailureSample, retries: u16, is_undo: bool) {
        let counts = self.counts(failure.at);
        counts.failed_undos += u64::from(is_undo);
        counts.failed += 1;
        counts.failed_attempts += u64::from(retries) + 1;
        counts.first_failure.get_or_insert(failure.at);
        self.failures_in_a_row += 1;
        (self.successes_in_a_row, self.latest) = (0, Some(failure));
    }

    fn counts(&mut self, at: Timestamp) -> &mut ResultCounts {
        let number = bucket(at);
        let held = &mut self.buckets[number.rem_euclid(BUCKETS as i64) as usize];
        if held.0 != number {
            *held = (number, ResultCounts::default());
        }
        &mut held.1
    }

    fn window(&self, now: Timestamp) -> impl Iterator<Item = &ResultCounts> {
        let recent = self.buckets.iter().filter(move |(it, _)| bucket(now) - it < BUCKETS as i64);
        recent.map(|(_, counts)| counts)
    }

    fn succeeded(&self, now: Timestamp) -> u64 {
        self.window(now).map(|counts| counts.succeeded).sum()
    }

    fn tally(&self, now: Timestamp) -> Tally<'_> {
        let counts = self.window(now).fold(ResultCounts::default(), |sum, it| ResultCounts {
            succeeded: sum.succeeded + it.succeeded,
            failed: sum.failed + it.failed,
            failed_attempts: sum.failed_attempts + it.failed_attempts,
            failed_undos: sum.failed_undos + it.failed_undos,
            first_failure: sum.first_failure.into_iter().chain(it.first_failure).min(),
        });
        Tally {
            counts,
            retrying: 0,
            streak: self.failures_in_a_row.min(counts.failed),
            last_success_at: self.last_success_at,
            latest: self.latest.as_ref().filter(|_| counts.failed > 0),
        }
    }
}

impl<'a> Tally<'a> {
    fn add_retrying(&mut self, failure: &'a FailureSample, retries: u16) {
        self.retrying += 1;
        self.streak += u64::from(Some(failure.at) > self.last_success_at);
        self.counts.failed_attempts += u64::from(retries);
        let first = self.counts.first_failure.map_or(failure.at, |first| first.min(failure.at));
        self.counts.first_failure = Some(first);
        self.latest = self.latest.filter(|latest| latest.at > failure.at).or(Some(failure));
    }

    const fn is_reported(&self) -> bool {
        let failing = self.counts.failed + self.retrying;
        let is_frequent = failing * RATIO >= failing + self.counts.succeeded;
        // One failed compensation is enough, because it leaves work that someone must undo.
        self.counts.failed_undos > 0
            || self.counts.failed_attempts >= ATTEMPTS_MIN && (is_frequent || self.streak >= STREAK)
    }
}

const fn bucket(at: Timestamp) -> i64 {
    at.as_micros().div_euclid(BUCKET.as_micros() as i64)
}
