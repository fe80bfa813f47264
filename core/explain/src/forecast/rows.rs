//! Maps tasks to the keys of the model, each with its samples and figures, and draws attempts.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;
use core::time::Duration;

use dtask_core::frame::Assignment;
use dtask_core::rng::{Rng, mix};
use dtask_core::spec::role::Role;
use dtask_core::time::Timestamp;

use super::{Model, Outcome, Sample, TaskFigures, arrivals};

/// The attempt of a notification, which is one HTTP request.
const NOTIFY: Sample = Sample { duration: Duration::from_secs(1), outcome: Outcome::Succeeded };

/// One key of the model.
pub(super) struct Row<'m> {
    pub(super) key: Box<str>,
    pub(super) figures: TaskFigures,
    /// The longest wait so far, including those that have not ended.
    pub(super) longest: Duration,
    /// The fire time of the first run that was replaced since a run last started.
    pub(super) replaced_since: Option<Timestamp>,
    /// The due time of the run that started last.
    pub(super) last_started: Option<Timestamp>,
    samples: &'m [Sample],
}

/// The rows of a trial.
pub(super) struct Rows<'m> {
    model: &'m Model,
    seed: u64,
    by_key: BTreeMap<Box<str>, usize>,
    pub(super) all: Vec<Row<'m>>,
}

impl<'m> Rows<'m> {
    /// Creates a row for each task and template of the model.
    pub(super) fn new(model: &'m Model, seed: u64) -> Self {
        let mut rows = Self { model, seed, by_key: BTreeMap::new(), all: Vec::new() };
        for task in model.tasks.iter().map(|it| &it.task).chain(&model.templates) {
            rows.add(&task.id, &[]);
        }
        rows
    }

    /// Returns the row of `key`. A new row uses `inherited` if the model has no samples for it.
    pub(super) fn add(&mut self, key: &str, inherited: &'m [Sample]) -> usize {
        if let Some(&row) = self.by_key.get(key) {
            return row;
        }
        let own = self.model.durations.get(key).filter(|samples| !samples.is_empty());
        let samples = own.map_or(inherited, Vec::as_slice);
        let (figures, longest, replaced_since, last_started) = Default::default();
        self.all.push(Row {
            key: key.into(),
            figures,
            longest,
            replaced_since,
            last_started,
            samples,
        });
        self.by_key.insert(key.into(), self.all.len() - 1);
        self.all.len() - 1
    }

    /// The row of the task with this id and type, or `None` for a notification.
    pub(super) fn find(&mut self, id: &str, kind: &str) -> Option<usize> {
        let (task, step) = split(id)?;
        let key = arrivals::origin(self.model, task).map_or(task, |(template, _)| template);
        Some(match self.by_key.get(key) {
            Some(&row) if step.is_empty() => row,
            Some(&row) => self.add(&format!("{key}~{step}"), self.all[row].samples),
            None => self.add(&format!("*{kind}"), &[]),
        })
    }

    /// Draws an attempt that has already run for `age`, which is zero unless it is from a backup.
    ///
    /// The draw does not depend on the order of events, so two models that differ only in capacity
    /// see the same durations.
    pub(super) fn draw(&mut self, attempt: &Assignment, age: Duration) -> Sample {
        let (id, model) = (&*attempt.task_id, self.model);
        let (Some(row), Some((task, step))) = (self.find(id, &attempt.kind), split(id)) else {
            return NOTIFY;
        };
        let row = &mut self.all[row];
        let known = match arrivals::origin(model, task) {
            Some((_, arrival)) if step.is_empty() => Some(&arrival.attempts),
            _ => model.actual.get(&row.key).and_then(|runs| runs.get(&attempt.scheduled_for)),
        };
        let known = known.map_or(&[][..], Vec::as_slice);
        let own = known.get(usize::from(attempt.attempt).saturating_sub(1));
        let samples = match own.or(known.last().filter(|_| row.samples.is_empty())) {
            Some(sample) => core::slice::from_ref(sample),
            None if row.samples.is_empty() => {
                row.figures.assumed += 1;
                &[Sample::ASSUMED]
            }
            None => row.samples,
        };
        let scaled = |sample: &Sample| {
            let Some(permille) = model.slowdown_permille else { return *sample };
            Sample { duration: sample.duration.saturating_mul(permille) / 1_000, ..*sample }
        };
        let run = Rng::new(self.seed).fork(task).fork(step).next_u64();
        let run = mix(run ^ attempt.scheduled_for.as_micros().cast_unsigned());
        let mut rng = Rng::new(mix(run ^ u64::from(attempt.attempt)));
        if age.is_zero() {
            return scaled(&samples[rng.below(samples.len() as u64) as usize]);
        }
        let mut longer = samples.iter().map(scaled).filter(|sample| sample.duration > age);
        let index = rng.below(longer.clone().count() as u64) as usize;
        // An attempt that has outlasted every sample is assumed to be half done.
        longer.nth(index).unwrap_or(Sample { duration: age * 2, outcome: Outcome::Succeeded })
    }
}

/// Splits an id into a task and a step, which may be empty. Returns `None` for a hook or a
/// notification.
fn split(id: &str) -> Option<(&str, &str)> {
    match Role::of(id) {
        Role::Submitted | Role::Child | Role::Compensation => Some((id, "")),
        Role::Step(step) => Some((step.workflow, step.name)),
        Role::Hook | Role::Notification => None,
    }
}
