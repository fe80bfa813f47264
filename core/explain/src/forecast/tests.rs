//! Builds small models for the tests of the forecast engine.

mod backup;
mod rules;
mod statistics;

use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;

use dtask_core::spec::{NewTask, TaskDraft};
use dtask_core::state::view::RunView;
use dtask_core::time::Timestamp;

use super::*;

/// Monday, 2027-03-22T00:00:00Z. Clocks in Europe move forward on the following Sunday.
const FROM: Timestamp = Timestamp::from_seconds(1_805_673_600);
const HOUR: u64 = 3_600;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn at(seconds: u64) -> Timestamp {
    FROM + secs(seconds)
}

const fn succeeds(seconds: u64) -> Sample {
    Sample { duration: secs(seconds), outcome: Outcome::Succeeded }
}

const fn fails(seconds: u64) -> Sample {
    Sample { duration: secs(seconds), outcome: Outcome::Failed }
}

fn one_off(id: &str) -> TaskDraft<'_> {
    TaskDraft { id, kind: "exec", ..TaskDraft::default() }
}

/// A schedule that first fires when the window begins.
fn every(id: &str, seconds: i64) -> TaskDraft<'_> {
    TaskDraft { every_ms: Some(seconds * 1_000), starts_at: Some(FROM), ..one_off(id) }
}

fn checked(draft: TaskDraft<'_>) -> NewTask {
    draft.check().expect("the task is valid")
}

/// A model with one worker.
fn model<const N: usize>(slots: u32, tasks: [(TaskDraft<'_>, &[Sample]); N]) -> Model {
    let kinds = vec!["exec".into()];
    let worker = ModelWorker { name: "w1".into(), slots, kinds, ..ModelWorker::default() };
    let mut model = Model { workers: vec![worker], ..Model::default() };
    for (draft, samples) in tasks {
        model.durations.insert(draft.id.into(), samples.into());
        model.tasks.push(ModelTask { task: checked(draft), paused: false });
    }
    model
}

/// Adds one-off tasks with the key `job` that arrive at these seconds and take `seconds` each.
fn with_arrivals(mut model: Model, times: &[u64], seconds: u64) -> Model {
    model.templates.push(checked(one_off("job")));
    let attempts = vec![succeeds(seconds)];
    let arrival =
        |time: &u64| Arrival { at: at(*time), attempts: attempts.clone(), ..Arrival::default() };
    Model { arrivals: times.iter().map(arrival).collect(), ..model }
}

const fn options(seconds: u64) -> Options {
    Options {
        seed: 1,
        span: secs(seconds),
        overtime: Duration::ZERO,
        buckets: 4,
        runs_max: RUNS_MAX,
    }
}

fn trial(model: &Model, seconds: u64) -> Trial {
    finished_runs(model, Start::Idle(FROM), &options(seconds)).0
}

/// A trial, and its runs in the order in which they finished.
fn finished_runs(
    model: &Model,
    start: Start,
    options: &Options,
) -> (Trial, Vec<(Box<str>, RunView)>) {
    let mut runs = Vec::new();
    let mut collect = |event: Event<'_>| {
        if let Event::Finished { task, run } = event {
            runs.push((task.into(), run.clone()));
        }
    };
    (run(model, start, options, &mut collect).expect("the forecast succeeds"), runs)
}

fn error(model: &Model, options: &Options) -> ForecastError {
    run(model, Start::Idle(FROM), options, &mut |_| ()).expect_err("the forecast fails")
}
