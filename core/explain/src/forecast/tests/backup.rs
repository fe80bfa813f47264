//! Checks forecasts that start from a state with running and queued runs.

use dtask_core::api::Mutation;
use dtask_core::state::view::{TaskStatus, WaitCode};

use super::super::{engine::Engine, setup};
use super::*;

/// A state in which `long` has run for 100 s on the only slot, while `queued` and the one-off task
/// `once` wait.
fn busy_state(cancel_long: bool) -> Start {
    let model = model(
        1,
        [(every("long", 3_600), &[]), (every("queued", 3_600), &[]), (one_off("once"), &[])],
    );
    let mut ignore = |_: Event<'_>| ();
    let mut engine =
        Engine::new(&model, Start::Idle(FROM), &options(HOUR), &mut ignore).expect("it starts");
    setup::load(&mut engine, &model).expect("the model is valid");
    engine.now.wall = at(100);
    engine.commit(&[]).expect("the entry applies");
    if cancel_long {
        let cancel = Mutation::Cancel { id: "long".into(), run: None, request: None, retry: false };
        engine.mutate("long", cancel).expect("the task is running");
    }
    Start::Backup(Box::new(engine.state))
}

fn durations() -> Model {
    let mut model = model(1, []);
    model.durations.insert("long".into(), vec![succeeds(10), succeeds(20), succeeds(400)]);
    model.durations.insert("queued".into(), vec![succeeds(50)]);
    model.durations.insert("*exec".into(), vec![succeeds(5)]);
    model
}

#[test]
fn running_attempt_draws_a_duration_longer_than_its_age() {
    for seed in 0..8 {
        let (trial, _) =
            finished_runs(&durations(), busy_state(false), &Options { seed, ..options(600) });
        let latest = Lateness { wait: secs(400), due: FROM, cause: Some(WaitCode::NoFreeSlot) };
        assert_eq!((trial.from, trial.tasks["queued"].latest), (at(100), Some(latest)));
        assert_eq!((trial.tasks["*exec"].total_wait, trial.tasks["*exec"].assumed), (secs(450), 0));
    }
}

#[test]
fn worker_that_the_model_lacks_finishes_its_attempt_and_gets_no_other() {
    let model = Model { workers: Vec::new(), ..durations() };
    let (trial, _) = finished_runs(&model, busy_state(false), &options(600));
    assert_eq!((trial.tasks["long"].succeeded, trial.tasks["queued"].unstarted), (1, 1));
}

#[test]
fn stop_in_the_backup_ends_the_attempt() {
    let (trial, runs) = finished_runs(&durations(), busy_state(true), &options(600));
    assert_eq!((runs[0].1.status, runs[0].1.finished_at), (TaskStatus::Cancelled, Some(at(100))));
    assert_eq!(trial.tasks["queued"].total_wait, secs(100));
}

#[test]
fn model_edits_pauses_and_removes_tasks_of_the_backup() {
    let mut model = durations();
    model.tasks.push(ModelTask { task: checked(every("queued", 600)), paused: false });
    model.tasks.push(ModelTask { task: checked(every("long", 3_600)), paused: true });
    model.removed.push("once".into());
    let (trial, _) = finished_runs(&model, busy_state(false), &options(2 * HOUR));
    assert_eq!((trial.tasks["queued"].runs, trial.tasks["long"].runs), (13, 1));
    assert_eq!(trial.tasks["*exec"].cancelled, 1);
}
