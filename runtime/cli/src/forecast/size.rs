//! Estimates the size of a trial from its model, so that a forecast that is too large is refused
//! before it starts. The engine counts the real runs and attempts, and stops at the same limit.

use std::collections::BTreeMap;
use std::iter::successors;

use dtask_core::spec::schedule::{FireTimes, ParsedRule};
use dtask_core::spec::workflows::steps;
use dtask_core::spec::{Backoff, NewTask, OnFailure, Overlap, Profile, Recurrence, Schedule};
use dtask_core::time::Timestamp;
use dtask_explain::forecast::{Model, ModelWorker, Outcome, Sample};

use super::calendars;
use super::trials::Plan;

/// The expected work of one run with its steps, or of a whole trial.
#[derive(Clone, Copy, Debug, Default)]
struct Work {
    runs: f64,
    attempts: f64,
    /// The slot-seconds of the attempts.
    busy: f64,
    /// The seconds from the start to the end, without waits for a slot.
    elapsed: f64,
    /// The probability of success.
    success: f64,
}

impl Work {
    fn add(&mut self, count: f64, each: Self) {
        self.runs += count * each.runs;
        self.attempts += count * each.attempts;
        self.busy += count * each.busy;
    }
}

/// Whether a trial is expected to have more than `max` runs, or more than `max` attempts.
pub(super) fn exceeds(plan: &Plan<'_>, model: &Model, max: u64) -> bool {
    let (max, span) = (max as f64, plan.span.as_secs_f64());
    let slots: f64 = model.workers.iter().map(|worker| f64::from(worker.slots)).sum();
    let capacity = slots * (plan.span + plan.overtime).as_secs_f64();
    let mut total = arrivals(plan, model);
    // Many schedules have the same rule, and a cron search is slow.
    let mut counted = BTreeMap::new();
    for task in model.tasks.iter().filter(|task| !task.paused).map(|task| &task.task) {
        let each = of_run(model, task, &[]);
        let Schedule::Recurring(recurrence) = &task.schedule else {
            total.add(1.0, each);
            continue;
        };
        let fires = *counted.entry(format!("{recurrence:?}")).or_insert_with(|| {
            fire_times(plan, model, recurrence, (max + 2.0 - total.runs) as u64)
        });
        // A skipped run has no steps and no attempts.
        let started = match recurrence.overlap {
            Overlap::Allow => fires,
            _ => fires.min(span / each.elapsed),
        };
        total.add(started, each);
        total.runs += fires - started;
    }
    // Attempts that the workers have no time for never start.
    total.runs.max(total.attempts * (capacity / total.busy).min(1.0)) > max
}

/// Counts the fire times in the period, up to `max`.
fn fire_times(plan: &Plan<'_>, model: &Model, recurrence: &Recurrence, max: u64) -> f64 {
    let max = max.min(recurrence.details.max_runs.map_or(u64::MAX, u64::from)) as usize;
    let is_in_period = |at: &Timestamp| *at < plan.from + plan.span;
    // A fire time that calendars only skip is simulated like any other.
    let moves = recurrence.details.calendar.as_ref().is_some_and(|rule| rule.moves());
    if let Some(fires) = calendars::fires(recurrence, &model.calendars).filter(|_| moves) {
        return fires.after(plan.from).map(|it| it.at).take_while(is_in_period).take(max).count()
            as f64;
    }
    let Ok(rule) = ParsedRule::new(&recurrence.rule) else { return 0.0 };
    let times = FireTimes::new(&rule, &recurrence.details);
    let fires = successors(times.first(plan.from), |at| times.next_after(*at, *at));
    fires.take_while(is_in_period).take(max).count() as f64
}

fn arrivals(plan: &Plan<'_>, model: &Model) -> Work {
    let span = plan.span.as_micros() as i64;
    let period = model.arrivals_repeat.map(|it| it.as_micros().max(1) as i64);
    let drawn: Vec<Work> = model.templates.iter().map(|task| of_run(model, task, &[])).collect();
    let mut total = Work::default();
    for arrival in &model.arrivals {
        let offset = arrival.at.as_micros() - plan.from.as_micros();
        let count = match period {
            Some(period) => (span - offset.rem_euclid(period) + period - 1) / period,
            None => (0..span).contains(&offset).into(),
        };
        let template = &model.templates[arrival.template];
        let each = match arrival.attempts.is_empty() || template.profile.has_steps() {
            true => drawn[arrival.template],
            false => of_run(model, template, &arrival.attempts),
        };
        total.add(count as f64, each);
    }
    total
}

/// A run of a task. `own` are its first attempts, if they are known.
fn of_run(model: &Model, task: &NewTask, own: &[Sample]) -> Work {
    let samples_of = |key: &str| model.durations.get(key).map(Vec::as_slice);
    let samples = samples_of(&task.id).unwrap_or_default();
    if task.profile.conditions().needs.broadcast {
        let each = of_attempts(model, &task.profile, &[], samples);
        let mut all = Work { runs: 1.0, elapsed: each.elapsed, ..Work::default() };
        all.add(workers_for(model, &task.profile).count() as f64, each);
        return all;
    } else if !task.profile.has_steps() {
        return of_attempts(model, &task.profile, own, samples);
    }
    let mut all = Work { runs: 1.0, ..Work::default() };
    // The probability that each step succeeds, and when it ends. Dependencies come first.
    let mut ends: Vec<(f64, f64)> = Vec::new();
    for step in steps::rows(&task.payload).unwrap_or_default() {
        let after = step.after().map(|index| ends[index]);
        let (success, start) = after.fold((1.0, 0.0), |(p, at), it| (it.0.min(p), it.1.max(at)));
        let starts = match step.on_failure {
            OnFailure::Skip | OnFailure::Fail => success,
            OnFailure::Run => 1.0,
            OnFailure::Only => 1.0 - success,
        };
        let samples = samples_of(&format!("{}~{}", task.id, step.name)).unwrap_or(samples);
        let each = step.work().map(|work| of_attempts(model, &work.profile, &[], samples));
        let each = each.unwrap_or_default();
        all.add(starts, each);
        let end = start + starts * each.elapsed;
        all.elapsed = all.elapsed.max(end);
        ends.push((starts * each.success, end));
    }
    all
}

/// A run without steps: its first attempt and its retries.
fn of_attempts(model: &Model, profile: &Profile, own: &[Sample], samples: &[Sample]) -> Work {
    let mut work = Work { runs: 1.0, ..Work::default() };
    if workers_for(model, profile).next().is_none() {
        return Work { elapsed: f64::MAX, ..work };
    }
    let later = match (samples, own) {
        ([], []) => &[Sample::ASSUMED],
        ([], [.., last]) => std::slice::from_ref(last),
        _ => samples,
    };
    let (retry, mut later_mean) = (&profile.retry, None);
    let (mut reached, mut backoff_ms) = (1.0, retry.backoff_base_ms);
    for number in 0..=usize::from(retry.max_retries) {
        let [seconds, success, retried] = match own.get(number..=number) {
            Some(known) => mean(model, profile, known),
            None => *later_mean.get_or_insert_with(|| mean(model, profile, later)),
        };
        work.attempts += reached;
        work.busy += reached * seconds * f64::from(1 + profile.conditions().needs.extra_slots);
        work.elapsed += reached * seconds;
        work.success += reached * success;
        reached *= retried;
        if reached < 1e-6 || number == usize::from(retry.max_retries) {
            break;
        }
        work.elapsed += reached * backoff_ms as f64 / 1_000.0;
        if retry.backoff == Backoff::Exponential {
            backoff_ms = backoff_ms.saturating_mul(2).min(retry.backoff_max_ms);
        }
    }
    work
}

/// The mean seconds of an attempt, and the probabilities that it succeeds and that it is retried.
fn mean(model: &Model, profile: &Profile, samples: &[Sample]) -> [f64; 3] {
    let slowdown = f64::from(model.slowdown_permille.unwrap_or(1_000)) / 1_000.0;
    let timeout = profile.run_timeout_ms as f64 / 1_000.0;
    let (mut seconds, mut succeeded, mut retried) = (0.0, 0.0, 0.0);
    for sample in samples {
        let duration = sample.duration.as_secs_f64() * slowdown;
        seconds += duration.min(timeout);
        match if duration < timeout { sample.outcome } else { Outcome::TimedOut } {
            Outcome::Succeeded => succeeded += 1.0,
            Outcome::Failed | Outcome::TimedOut => retried += 1.0,
            Outcome::FailedPermanently => {}
        }
    }
    [seconds, succeeded, retried].map(|sum| sum / samples.len() as f64)
}

fn workers_for<'a>(model: &'a Model, profile: &Profile) -> impl Iterator<Item = &'a ModelWorker> {
    let is_paused = model.queues.iter().any(|it| it.paused && it.name == profile.queue);
    model.workers.iter().filter(move |worker| {
        !is_paused
            && worker.kinds.contains(&profile.kind)
            && (worker.queues.is_empty() || worker.queues.contains(&profile.queue))
            && profile.conditions().needs.require.iter().all(|it| worker.labels.contains(it))
    })
}
