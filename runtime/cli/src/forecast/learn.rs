//! Builds a model from a cluster's history: durations to draw from, and arrivals to repeat.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use dtask_core::spec::defaults;
use dtask_core::spec::role::{Role, Step};
use dtask_core::time::Timestamp;
use dtask_explain::forecast::{Arrival, Outcome, Sample};
use dtask_proto::v1::{self, ExecutionStatus};

use super::history::{Attempt, History, SAMPLES};
use super::model::{self, Model, Task};

/// The row of the attempts that a back-test replays as load without scoring them.
pub(super) const UNSCORED: &str = "*(not scored)";

impl History {
    /// The row of the report that a task belongs to, and its definition. `None` for a notification,
    /// and for a task that was neither listed as a schedule nor created recently.
    pub(super) fn row_of(&self, id: &str) -> Option<(String, &v1::TaskSpec)> {
        if let Some(Step { workflow, name, .. }) = Role::of(id).step() {
            return self.row_of(workflow).map(|(row, spec)| (format!("{row}~{name}"), spec));
        }
        let schedule = self.schedules.get(id).map(|(_, spec)| spec);
        let spec = schedule.or_else(|| Some(&self.templates[self.one_offs.get(id)?.template]))?;
        Some((spec.id.clone(), spec))
    }

    /// The number of slots that an attempt of a task takes.
    pub(super) fn slots_of(&self, id: &str) -> u32 {
        let slots = |(_, spec): (_, &v1::TaskSpec)| {
            step_of(id, spec).and_then(|it| it.slots).or(spec.slots)
        };
        self.row_of(id).and_then(slots).unwrap_or(1)
    }

    /// Each attempt of a task, as it ended. The attempts of a durable run that only its waits
    /// separate count as one, or each wait would use a retry.
    pub(super) fn samples_of(&self, id: &str) -> Vec<(&Attempt, Sample)> {
        let attempts = self.attempts.get(id).into_iter().flat_map(BTreeMap::values);
        let attempts: Vec<_> = attempts.filter(|attempt| !attempt.worker.is_empty()).collect();
        let retried: BTreeSet<_> = attempts.iter().map(|it| (it.run, it.number - 1)).collect();
        let retries = |(_, spec): (_, &v1::TaskSpec)| {
            step_of(id, spec).and_then(|step| step.max_retries).or(spec.max_retries)
        };
        let retries = self.row_of(id).and_then(retries).unwrap_or(defaults::MAX_RETRIES.into());
        let is_durable = self.row_of(id).is_some_and(|(_, spec)| spec.durable);
        let sample = |attempt: &'_ Attempt| {
            // History does not say whether an error was retryable, but a retry shows that it was.
            let gave_up = (is_durable || attempt.number <= retries)
                && !retried.contains(&(attempt.run, attempt.number))
                && !self.is_unfinished(id, attempt.run);
            let outcome = match attempt.status {
                ExecutionStatus::Failed if gave_up => Outcome::FailedPermanently,
                ExecutionStatus::Interrupted if is_durable => Outcome::Succeeded,
                ExecutionStatus::Failed | ExecutionStatus::Lost | ExecutionStatus::Interrupted => {
                    Outcome::Failed
                }
                ExecutionStatus::TimedOut => Outcome::TimedOut,
                ExecutionStatus::Succeeded
                | ExecutionStatus::Cancelled
                | ExecutionStatus::Running
                | ExecutionStatus::Unspecified => Outcome::Succeeded,
            };
            Sample { duration: attempt.duration, outcome }
        };
        let (mut samples, mut earlier) = (Vec::new(), BTreeMap::<u32, Duration>::new());
        for attempt in attempts {
            let mut sample = sample(attempt);
            sample.duration += earlier.remove(&attempt.run).unwrap_or_default();
            let is_continued = attempt.status == ExecutionStatus::Interrupted
                && retried.contains(&(attempt.run, attempt.number));
            match is_durable && is_continued {
                true => drop(earlier.insert(attempt.run, sample.duration)),
                false => samples.push((attempt, sample)),
            }
        }
        samples
    }

    fn is_unfinished(&self, id: &str, run: u32) -> bool {
        let last = self.schedules.get(id).and_then(|(task, _)| task.last_run.as_ref());
        last.is_some_and(|last| last.run == run && last.finished_at.is_none())
            || self.one_offs.get(id).is_some_and(|task| task.finished.is_none())
    }

    /// A model with the durations from before `learned_until`, and the arrivals due in `due`. A
    /// back-test passes the schedules that it does not score, whose attempts then become arrivals.
    pub(super) fn model(
        &self,
        learned_until: Timestamp,
        due: Range<Timestamp>,
        unscored: Option<&BTreeSet<String>>,
    ) -> Model {
        let is_unscored = |id: &str| unscored.is_some_and(|it| it.contains(model::owner_of(id)));
        let schedules = self.schedules.iter().filter(|(id, _)| !is_unscored(id));
        let mut model = Model {
            workers: self.workers.clone(),
            queues: self.queues.clone(),
            calendars: self.calendars.clone(),
            tasks: schedules.map(|(_, (task, spec))| with_phase(task, spec.clone())).collect(),
            durations: self.durations(learned_until),
            templates: self.templates.clone(),
            partial: self.partial,
            ..Model::default()
        };
        for (id, task) in &self.one_offs {
            let attempts = self.attempts.get(id).and_then(|attempts| attempts.values().next());
            // A task that waited for another task was due when it could start.
            let at = attempts.filter(|_| !task.wanted_worker).map_or(task.due, |it| it.opened);
            if due.contains(&at) && (task.wanted_worker || attempts.is_some()) {
                let own = self.samples_of(id).into_iter().filter(|(attempt, _)| attempt.run == 1);
                let attempts = own.map(|(_, sample)| sample).collect();
                let (template, key) = (task.template, task.key.clone());
                model.arrivals.push(Arrival { at, template, key, attempts });
            }
        }
        let mut templates = BTreeMap::new();
        for (id, attempts) in &self.attempts {
            // A forecast repeats one-off tasks that were submitted earlier, but no ended schedule.
            let is_one_off = model::owner_of(id) == id && attempts.values().all(|it| it.run == 1);
            if !(is_unscored(id) || self.row_of(id).is_none() && (unscored.is_some() || is_one_off))
            {
                continue;
            }
            let is_load = |it: &&Attempt| !it.worker.is_empty() && !it.kind.is_empty();
            for attempt in attempts.values().filter(is_load).filter(|it| due.contains(&it.opened)) {
                let slots = self.slots_of(id);
                let class = (&attempt.kind, &attempt.queue, slots);
                let template = *templates.entry(class).or_insert_with(|| {
                    model.templates.push(model::strip(v1::TaskSpec {
                        id: unscored.map_or(model::group_name(&attempt.kind), |_| UNSCORED.into()),
                        r#type: attempt.kind.to_string(),
                        queue: attempt.queue.to_string(),
                        slots: Some(slots),
                        ..v1::TaskSpec::default()
                    }));
                    model.templates.len() - 1
                });
                let attempts =
                    vec![Sample { duration: attempt.duration, outcome: Outcome::Succeeded }];
                model.arrivals.push(Arrival {
                    at: attempt.opened,
                    template,
                    key: "".into(),
                    attempts,
                });
            }
        }
        // The order of a saved model, so that it gives the same forecast.
        model.arrivals.sort_by_key(|arrival| (arrival.template, arrival.at));
        model
    }

    /// The latest attempts of each row that ran to their own end.
    fn durations(&self, until: Timestamp) -> BTreeMap<Box<str>, Vec<Sample>> {
        use ExecutionStatus::{Failed, Succeeded, TimedOut};
        let mut rows: BTreeMap<Box<str>, Vec<(Timestamp, Sample)>> = BTreeMap::new();
        for id in self.attempts.keys() {
            let Some((row, spec)) = self.row_of(id) else { continue };
            // The steps of a broadcast are named after workers, and all do the same work.
            let row = if spec.broadcast { &spec.id } else { &row };
            for (attempt, sample) in self.samples_of(id) {
                if attempt.opened < until && matches!(attempt.status, Succeeded | Failed | TimedOut)
                {
                    rows.entry(row.as_str().into()).or_default().push((attempt.opened, sample));
                }
            }
        }
        let latest = |mut samples: Vec<(Timestamp, Sample)>| {
            samples.sort_by_key(|(opened, _)| *opened);
            let older = samples.len().saturating_sub(SAMPLES);
            samples.into_iter().skip(older).map(|(_, sample)| sample).collect()
        };
        rows.into_iter().map(|(row, samples)| (row, latest(samples))).collect()
    }
}

fn step_of<'a>(id: &str, workflow: &'a v1::TaskSpec) -> Option<&'a v1::Step> {
    let name = Role::of(id).step()?.name;
    workflow.steps.iter().find(|step| step.name == name)
}

/// Gives an interval schedule a start from which it has the same fire times as in the cluster.
fn with_phase(task: &v1::Task, mut spec: v1::TaskSpec) -> Task {
    if let (Some(every), None, Some(next)) = (spec.every, spec.starts_at, task.next_run_at) {
        let period = every.saturating_mul(1_000).max(1);
        let first = next - (next - task.created_at - 1).max(0) / period * period;
        spec.starts_at = Some(first).filter(|first| spec.ends_at.is_none_or(|end| *first <= end));
    }
    Task { spec, paused: task.paused.is_some(), in_backup: false }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_of_a_durable_run_are_not_failures() {
        use ExecutionStatus::{Failed, Interrupted, Succeeded};
        let attempts = [(1, 1, Interrupted), (2, 1, Interrupted), (1, 2, Failed)];
        let attempts = attempts.into_iter().chain([(1, 3, Interrupted), (1, 4, Succeeded)]);
        let attempts = attempts.map(|(run, number, status)| Attempt {
            run,
            number,
            due: Timestamp::default(),
            opened: Timestamp::default(),
            duration: Duration::from_secs(number.into()),
            status,
            kind: "exec".into(),
            queue: "default".into(),
            worker: "w1".into(),
        });
        let mut history = History::default();
        let spec = v1::TaskSpec { durable: true, ..v1::TaskSpec::default() };
        history.schedules.insert("bill".into(), (v1::Task::default(), spec));
        history.attempts.insert("bill".into(), (1..).zip(attempts).collect());
        let samples = history.samples_of("bill").into_iter();
        let samples =
            samples.map(|(it, sample)| (it.run, sample.duration.as_secs(), sample.outcome));
        let expected =
            [(2, 1, Outcome::Succeeded), (1, 3, Outcome::Failed), (1, 7, Outcome::Succeeded)];
        assert_eq!(Vec::from_iter(samples), expected);
    }
}
