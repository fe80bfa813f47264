//! Fuzzes the model files of `dtask forecast`. A model must survive `--save-model`, and a short
//! trial of it must end with figures that add up, or with an error.

use std::time::Duration;

use dtask_cli::fuzzing::read_model;
use dtask_core::time::Timestamp;
use dtask_explain::forecast::{self, Model, Options, Start};

/// 2027-03-01T09:00:00Z, the time of the arrivals in the seeds.
const FROM: Timestamp = Timestamp::from_seconds(1_803_891_600);
const OPTIONS: Options = Options {
    seed: 0,
    span: Duration::from_mins(10),
    overtime: Duration::from_mins(10),
    buckets: 4,
    runs_max: 50,
};

/// Treats the input as a model file.
pub(crate) fn run(data: &[u8]) {
    let (model, text) = match read_model(data) {
        Ok(read) => read,
        Err(error) => {
            return assert!(error.contains("model.yaml"), "{error}");
        }
    };
    let (saved, again) =
        read_model(text.as_bytes()).unwrap_or_else(|error| panic!("{error}\n{text}"));
    assert_eq!(again, text);
    assert_eq!(contents(&saved), contents(&model), "{text}");

    let Ok(trial) = forecast::run(&model, Start::Idle(FROM), &OPTIONS, &mut |_| {}) else { return };
    for (name, it) in &trial.tasks {
        let ended = it.succeeded + it.failed + it.cancelled + it.skipped.values().sum::<u64>();
        assert_eq!(ended + it.unstarted + it.unfinished, it.runs, "{name}: {it:?}");
    }
    let slots = model.workers.iter().map(|worker| u64::from(worker.slots)).sum();
    assert!(trial.slots.peak() <= slots, "{} of {slots} slots are in use", trial.slots.peak());
}

/// The parts of a model that its file sets. A template is saved only if it has arrivals.
fn contents(model: &Model) -> String {
    let Model { tasks, queues, workers, templates, arrivals, arrivals_repeat, durations, .. } =
        model;
    let arrivals =
        arrivals.iter().map(|it| (it.at, &templates[it.template], &it.key, &it.attempts));
    let arrivals: Vec<_> = arrivals.collect();
    format!("{:?}", (tasks, queues, workers, arrivals, arrivals_repeat, durations))
}
