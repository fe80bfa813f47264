//! Checks forecasts of small models against results that were worked out on paper.

use alloc::string::ToString;

use bytes::Bytes;
use dtask_core::spec::workflows::steps::{self, StepTask, WorkflowStep};
use dtask_core::spec::{Backoff, ConditionsDraft, OnFailure, Overlap, Rate};
use dtask_core::state::view::WaitCode;
use dtask_core::state::{LimitsPatch, Patch};

use super::*;

fn late(wait: u64, due: u64, cause: WaitCode) -> Option<Lateness> {
    Some(Lateness { wait: secs(wait), due: at(due), cause: Some(cause) })
}

fn limited(model: Model, limits: LimitsPatch) -> Model {
    Model { queues: vec![ModelQueue { name: "default".into(), paused: false, limits }], ..model }
}

fn with_overlap(overlap: Overlap, seconds: u64) -> TaskFigures {
    let task = TaskDraft { overlap: Some(overlap), ..every("sync", 300) };
    trial(&model(4, [(task, &[succeeds(seconds)])]), HOUR).tasks["sync"].clone()
}

#[test]
fn run_that_outlasts_its_period_skips_the_next() {
    for seconds in [300, 420] {
        let sync = with_overlap(Overlap::Skip, seconds);
        assert_eq!((sync.runs, sync.started, sync.skipped["overlap"]), (12, 6, 6));
        assert_eq!(sync.latest, None);
    }
    assert!(with_overlap(Overlap::Skip, 299).skipped.is_empty());
}

#[test]
fn buffered_runs_wait_for_the_previous_one() {
    let sync = with_overlap(Overlap::BufferAll, 420);
    assert_eq!((sync.runs, sync.started, sync.unstarted), (12, 9, 3));
    assert_eq!(sync.latest, late(960, 2_400, WaitCode::PreviousRun));
    // The started runs wait 0, 120, ... 960 s, and the others have waited 900, 600 and 300 s.
    assert_eq!(sync.total_wait, secs(4_320 + 1_800));
}

#[test]
fn new_run_stops_the_running_one() {
    for overlap in [Overlap::CancelRunning, Overlap::TerminateRunning] {
        let sync = with_overlap(overlap, 420);
        assert_eq!((sync.started, sync.cancelled, sync.latest), (12, 11, None));
    }
}

#[test]
fn failed_attempts_are_retried_after_their_backoff() {
    let task = || TaskDraft {
        max_retries: Some(2),
        backoff: Some(Backoff::Fixed),
        backoff_base_ms: Some(30_000),
        ..every("flaky", 3_600)
    };
    let finish = |sample| {
        let (trial, runs) =
            finished_runs(&model(1, [(task(), &[sample])]), Start::Idle(FROM), &options(HOUR));
        (trial.attempts, trial.tasks["flaky"].failed, runs[0].1.finished_at)
    };
    assert_eq!(finish(fails(10)), (3, 1, Some(at(90))));
    let permanent = Sample { outcome: Outcome::FailedPermanently, ..fails(10) };
    assert_eq!(finish(permanent), (1, 1, Some(at(10))));
}

#[test]
fn slowdown_makes_an_attempt_reach_its_timeout() {
    let task = TaskDraft { run_timeout_ms: Some(100_000), max_retries: Some(0), ..one_off("a") };
    let mut model = model(1, [(task, &[succeeds(80)]), (one_off("b"), &[succeeds(1)])]);
    assert_eq!(trial(&model, HOUR).tasks["a"].succeeded, 1);
    model.slowdown_permille = Some(1_500);
    let slower = trial(&model, HOUR);
    assert_eq!(slower.tasks["a"].failed, 1);
    assert_eq!(slower.tasks["b"].latest, late(100, 0, WaitCode::NoFreeSlot));
}

#[test]
fn known_attempts_replace_the_draws() {
    let mut model = model(1, [(every("report", 600), &[succeeds(5)])]);
    model.actual.insert("report".into(), [(at(600), vec![succeeds(700)])].into());
    assert_eq!(trial(&model, HOUR).tasks["report"].skipped["overlap"], 1);
}

#[test]
fn queue_limit_delays_runs_although_slots_are_free() {
    let limits = LimitsPatch { concurrency: Patch::Set(2), ..LimitsPatch::default() };
    let trial = trial(&limited(with_arrivals(model(8, []), &[0; 5], 100), limits), 400);
    assert_eq!(trial.tasks["job"].latest, late(200, 0, WaitCode::QueueLimit));
    let QueueFigures { slots, depth } = &trial.queues["default"];
    assert_eq!((&slots.0[..], &depth.0[..]), (&[2, 2, 1, 0][..], &[3, 1, 0, 0][..]));
    assert_eq!(trial.slots, *slots);
}

#[test]
fn rate_limit_is_the_cause_only_while_it_holds_runs_back() {
    let latest = |slots, seconds| {
        let rate = Patch::Set(Rate { starts: 1, period_ms: 10_000 });
        let model = with_arrivals(model(slots, []), &[0; 4], seconds);
        trial(&limited(model, LimitsPatch { rate, ..LimitsPatch::default() }), HOUR).tasks["job"]
            .latest
    };
    assert_eq!(latest(8, 1), late(30, 0, WaitCode::RateLimit));
    assert_eq!(latest(1, 200), late(600, 0, WaitCode::NoFreeSlot));
}

#[test]
fn key_rate_delays_the_runs_of_a_key_after_its_burst() {
    let mut model = with_arrivals(model(8, []), &[0; 4], 1);
    model.arrivals.iter_mut().for_each(|arrival| arrival.key = "customer".into());
    let (key_rate, burst) = (Patch::Set(Rate { starts: 1, period_ms: 10_000 }), Patch::Set(2));
    let model = limited(model, LimitsPatch { key_rate, burst, ..LimitsPatch::default() });
    assert_eq!(trial(&model, HOUR).tasks["job"].latest, late(20, 0, WaitCode::KeyLimit));
}

#[test]
fn runs_behind_a_concurrency_key_count_as_depth() {
    let mut model = with_arrivals(model(8, []), &[0; 3], 100);
    model.arrivals.iter_mut().for_each(|arrival| arrival.key = "customer".into());
    let trial = trial(&model, 400);
    assert_eq!(trial.tasks["job"].latest, late(200, 0, WaitCode::KeyLimit));
    assert_eq!(trial.queues["default"].depth.0, [2, 1, 0, 0]);
}

#[test]
fn slot_kept_for_a_large_run_is_released_when_another_worker_is_cleared() {
    let conditions = ConditionsDraft { slots: Some(2), ..ConditionsDraft::default() };
    let samples = [succeeds(1_000)];
    let long = |id| (one_off(id), &samples[..]);
    let large = (TaskDraft { conditions, ..one_off("large") }, &[][..]);
    let mut model = with_arrivals(model(2, [long("a"), long("b"), long("c"), large]), &[100], 1);
    model.workers.push(ModelWorker { name: "w2".into(), ..model.workers[0].clone() });
    // The only free slot is on w2, which is kept clear from 60 to 180 s.
    assert_eq!(trial(&model, HOUR).tasks["job"].latest, late(80, 100, WaitCode::NoFreeSlot));
}

#[test]
fn run_that_never_starts_is_late_with_its_cause() {
    let needs = ConditionsDraft { require: vec![("gpu", "1")], ..ConditionsDraft::default() };
    let tasks = [
        (TaskDraft { kind: "other", ..every("typed", 600) }, WaitCode::NoWorkerForType),
        (TaskDraft { conditions: needs, ..every("labeled", 600) }, WaitCode::NoWorkerForLabels),
        (TaskDraft { queue: "held", ..every("paused", 600) }, WaitCode::PausedQueue),
    ];
    for (task, cause) in tasks {
        let (id, mut model) = (task.id, model(1, [(task, &[])]));
        model.queues.push(ModelQueue { name: "held".into(), paused: true, ..Default::default() });
        let figures = &trial(&model, HOUR).tasks[id];
        assert_eq!((figures.unstarted, figures.latest), (1, late(HOUR, 0, cause)));
    }
}

#[test]
fn run_that_fails_in_its_queue_counts_its_wait() {
    let conditions = ConditionsDraft { queue_timeout_ms: Some(60_000), ..Default::default() };
    let trial = trial(&model(0, [(TaskDraft { conditions, ..one_off("a") }, &[])]), HOUR);
    let figures = &trial.tasks["a"];
    assert_eq!((figures.failed, figures.total_wait, figures.unstarted), (1, secs(60), 0));
}

#[test]
fn overtime_lets_counted_runs_start_and_counts_no_others() {
    let model = with_arrivals(model(1, []), &[90, 95, 101], 30);
    assert_eq!(trial(&model, 100).tasks["job"].unstarted, 1);
    let longer = Options { overtime: secs(HOUR), ..options(100) };
    let job = &finished_runs(&model, Start::Idle(FROM), &longer).0.tasks["job"];
    assert_eq!((job.runs, job.unstarted, job.latest), (2, 0, late(25, 95, WaitCode::NoFreeSlot)));
}

#[test]
fn arrivals_repeat_in_whole_periods() {
    let mut model = with_arrivals(model(1, []), &[], 1);
    let past =
        |seconds: i64| Arrival { at: FROM.plus_micros(-seconds * 1_000_000), ..Arrival::default() };
    model.arrivals = vec![past(10), past(290)];
    assert_eq!(trial(&model, 250).runs, 0);
    model.arrivals_repeat = Some(secs(100));
    let (trial, runs) = finished_runs(&model, Start::Idle(FROM), &options(300));
    let due: Vec<_> = runs.iter().map(|(_, run)| run.scheduled_for).collect();
    assert_eq!(due, [10, 90, 110, 190].map(at));
    assert_eq!((trial.runs, trial.tasks["job"].assumed), (6, 5));
}

#[test]
fn workflow_steps_have_their_own_samples_and_figures() {
    let step = |name: &str, after: &[&str]| {
        let NewTask { priority, profile, .. } = checked(one_off("step"));
        let work = StepTask { priority, profile, payload: Bytes::new(), reused_result: None };
        let after = after.iter().map(|name| (*name).into()).collect();
        WorkflowStep { name: name.into(), after, on_failure: OnFailure::Skip, work }
    };
    let table = [step("a", &[]), step("b", &[]), step("join", &["a", "b"])];
    let payload = steps::table(&table).expect("the steps are valid");
    let workflow = TaskDraft { kind: steps::KIND, payload, ..every("etl", 1_800) };
    let mut model = model(1, [(workflow, &[succeeds(7)])]);
    model.durations.insert("etl~a".into(), vec![succeeds(100)]);
    let (trial, runs) = finished_runs(&model, Start::Idle(FROM), &options(HOUR));
    assert_eq!(trial.tasks["etl~b"].latest, late(100, 0, WaitCode::NoFreeSlot));
    assert_eq!((trial.tasks["etl~join"].succeeded, trial.tasks["etl"].succeeded), (2, 2));
    assert_eq!(
        runs.last().map(|(id, run)| (&**id, run.finished_at)),
        Some(("etl", Some(at(1_914))))
    );
}

#[test]
fn broadcast_runs_on_every_worker() {
    let conditions = ConditionsDraft { broadcast: true, ..ConditionsDraft::default() };
    let mut model = model(1, [(TaskDraft { conditions, ..every("clean", 1_800) }, &[succeeds(5)])]);
    model.workers.push(ModelWorker { name: "w2".into(), ..model.workers[0].clone() });
    let trial = trial(&model, HOUR);
    assert_eq!((trial.attempts, trial.slots.peak(), trial.tasks["clean~w2"].succeeded), (4, 2, 2));
}

#[test]
fn fire_time_in_the_spring_gap_moves_to_its_end() {
    let cron =
        |expr| TaskDraft { cron: Some(expr), timezone: Some("Europe/Paris"), ..one_off("a") };
    let fire_times = |expr| {
        let model = model(1, [(cron(expr), &[succeeds(60)])]);
        let runs = finished_runs(&model, Start::Idle(FROM), &options(8 * 24 * HOUR)).1;
        runs.iter().map(|(_, run)| run.scheduled_for.to_string()).collect::<Vec<_>>()
    };
    let expected = ["2027-03-27T01:30:00Z", "2027-03-28T01:00:00Z", "2027-03-29T00:30:00Z"];
    assert_eq!(fire_times("30 2 * * *")[5..], expected);
    assert_eq!(fire_times("0 1 * * *")[0], "2027-03-22T00:00:00Z", "the window includes its start");
    assert_eq!(fire_times("0 0 9 ? * 2-6"), fire_times("0 9 * * tue-sat"), "0.4.0 has stored it");
}

#[test]
fn failures_pause_a_schedule_and_a_paused_one_has_no_runs() {
    let task = TaskDraft { max_retries: Some(0), pause_after_failures: Some(2), ..every("a", 60) };
    let mut model = model(1, [(task, &[fails(5)]), (every("b", 60), &[])]);
    model.tasks[1].paused = true;
    let trial = trial(&model, HOUR);
    assert_eq!((trial.tasks["a"].failed, trial.tasks["a"].paused_at), (2, Some(at(65))));
    assert_eq!(trial.tasks["b"].runs, 0);
}

#[test]
fn refusals_and_limits_are_errors() {
    let mut twice = model(1, [(every("a", 60), &[]), (every("a", 61), &[])]);
    let message = error(&twice, &options(HOUR)).to_string();
    assert_eq!(message, "the cluster would refuse \"a\": a different task has the same id");
    twice.tasks.pop();
    let few = Options { runs_max: 10, ..options(HOUR) };
    assert_eq!(error(&twice, &few), ForecastError::TooManyRuns { max: 10, at: at(600) });
    twice.workers[0].slots = 10_001;
    assert!(error(&twice, &few).to_string().contains("worker \"w1\": slots: 10001"));
    twice.arrivals.push(Arrival::default());
    assert_eq!(error(&twice, &few), ForecastError::UnknownTemplate { index: 0, templates: 0 });
}

#[test]
fn failure_in_the_overtime_counts_for_a_run_of_the_window() {
    let task = TaskDraft { max_retries: Some(0), ..every("a", 1_000) };
    let longer = Options { overtime: secs(HOUR), ..options(100) };
    let trial = finished_runs(&model(1, [(task, &[fails(500)])]), Start::Idle(FROM), &longer).0;
    assert_eq!((trial.tasks["a"].runs, trial.tasks["a"].failed), (1, 1));
}

#[test]
fn schedule_whose_runs_are_all_replaced_is_late_from_its_first_fire_time() {
    let task = TaskDraft { overlap: Some(Overlap::BufferLatest), ..every("a", 300) };
    let latest = trial(&model(0, [(task, &[])]), 1_000).tasks["a"].latest.expect("it is late");
    assert_eq!((latest.wait, latest.due), (secs(1_000), FROM));
}
