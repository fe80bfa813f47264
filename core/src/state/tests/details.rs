//! Tests of optional schedule settings (`max_runs`, periods from the end of a run, pausing after
//! failures, jitter) and of backfills.

use alloc::boxed::Box;

use super::{StateFixture, create, created, edit, recurring, trigger};
use crate::id::RecordRef;
use crate::spec::{AttemptOutcome, Overlap, ScheduleDetails};
use crate::state::view::{BackfillView, RunCause, TaskStatus, WaitCode};
use crate::state::{Applied, Backfill, Command, Create, Fire, Refusal, Start, Update};
use crate::time::Timestamp;

fn seconds(seconds: i64) -> Timestamp {
    Timestamp::from_seconds(seconds)
}

/// Creates a schedule that fires every minute from second 1,060, and advances to that time.
fn minutely(rig: &mut StateFixture, details: ScheduleDetails) -> RecordRef {
    let start = start(details);
    let task = created(rig.one(Command::Create(Create { start, ..create("r") })));
    rig.advance(60);
    task
}

fn start(details: ScheduleDetails) -> Start {
    let mut start = recurring(Overlap::Allow, Some(seconds(1_060)));
    if let Start::Recurring { recurrence, .. } = &mut start {
        recurrence.details = details;
    }
    start
}

fn fire(target: RecordRef, at: i64, next: Option<i64>) -> Fire<'static> {
    Fire {
        target,
        revision: 1,
        fire_time: seconds(at),
        next: next.map(seconds),
        skip: None,
        also_missed: 0,
        open: None,
        is_backfill: false,
        moved_from: None,
        calendar: None,
    }
}

fn run(rig: &mut StateFixture, fire: Fire<'_>) -> RecordRef {
    match rig.one(Command::Fire(fire)) {
        Applied::Fired { run: Some(run), .. } => run,
        other => panic!("it does not run: {other:?}"),
    }
}

fn finish_run(rig: &mut StateFixture, run: RecordRef, outcome: AttemptOutcome) {
    let token = rig.start(run, 1);
    let close = super::close(token, outcome);
    rig.one(Command::Close(crate::state::Close { retryable: false, ..close }));
}

#[test]
fn max_runs_ends_the_schedule_and_excludes_skipped_runs() {
    let mut rig = StateFixture::new();
    let task =
        minutely(&mut rig, ScheduleDetails { max_runs: Some(2), ..ScheduleDetails::default() });
    let first = run(&mut rig, fire(task, 1_060, Some(1_120)));
    finish_run(&mut rig, first, AttemptOutcome::Succeeded);
    rig.advance(300);
    let skip = Some("misfire");
    rig.one(Command::Fire(Fire { skip, ..fire(task, 1_120, Some(1_180)) }));
    let by_hand = match rig.one(trigger(task, None)) {
        Applied::Fired { run: Some(run), .. } => run,
        other => panic!("it does not run: {other:?}"),
    };
    finish_run(&mut rig, by_hand, AttemptOutcome::Succeeded);
    let last = run(&mut rig, fire(task, 1_180, Some(1_240)));
    assert_eq!(rig.state.task_view(task).expect("it runs").next_run_at, None);
    finish_run(&mut rig, last, AttemptOutcome::Succeeded);
    assert_eq!(rig.state.live_tasks(), 0);
}

#[test]
fn lowering_max_runs_can_end_the_schedule() {
    let mut rig = StateFixture::new();
    let task =
        minutely(&mut rig, ScheduleDetails { max_runs: Some(9), ..ScheduleDetails::default() });
    let first = run(&mut rig, fire(task, 1_060, Some(1_120)));
    finish_run(&mut rig, first, AttemptOutcome::Succeeded);
    let edit = edit(
        &rig,
        task,
        Create {
            start: start(ScheduleDetails { max_runs: Some(1), ..ScheduleDetails::default() }),
            ..create("r")
        },
    );
    assert_eq!(rig.one(Command::Update(Box::new(edit))), Applied::Done);
    assert_eq!(rig.state.live_tasks(), 0);
}

#[test]
fn period_can_count_from_the_end_of_a_run() {
    let mut rig = StateFixture::new();
    let task =
        minutely(&mut rig, ScheduleDetails { from_finish: true, ..ScheduleDetails::default() });
    let first = run(&mut rig, fire(task, 1_060, None));
    assert_eq!(rig.state.next_fire(), None);
    let token = rig.start(first, 1);
    rig.advance(100);
    rig.end(token, AttemptOutcome::Succeeded);
    assert_eq!(rig.state.next_fire(), Some(rig.at.plus_micros(60_000_000)));
    // A skipped run finishes immediately, so the next period starts at once.
    rig.advance(400);
    let due = rig.state.next_fire().expect("a next fire time");
    let skip = Some("misfire");
    rig.one(Command::Fire(Fire { fire_time: due, skip, ..fire(task, 0, None) }));
    assert_eq!(rig.state.next_fire(), Some(rig.at.plus_micros(60_000_000)));
    rig.one(Command::Cancel { target: task, key: None });
    assert_eq!(rig.state.live_tasks(), 0);
}

#[test]
fn cancelled_schedule_starts_no_new_period() {
    let mut rig = StateFixture::new();
    let task =
        minutely(&mut rig, ScheduleDetails { from_finish: true, ..ScheduleDetails::default() });
    let first = run(&mut rig, fire(task, 1_060, None));
    let token = rig.start(first, 1);
    rig.one(Command::Cancel { target: task, key: None });
    rig.end(token, AttemptOutcome::Cancelled);
    assert_eq!(rig.state.live_tasks(), 0);
    // A manual run of the finished schedule does not restart it either.
    let again = match rig.one(trigger(task, None)) {
        Applied::Fired { run: Some(run), .. } => run,
        other => panic!("it does not run: {other:?}"),
    };
    finish_run(&mut rig, again, AttemptOutcome::Succeeded);
    assert_eq!((rig.state.next_fire(), rig.state.live_tasks()), (None, 0));
}

#[test]
fn consecutive_failures_pause_the_task() {
    let mut rig = StateFixture::new();
    let task = minutely(
        &mut rig,
        ScheduleDetails { pause_after_failures: Some(2), ..ScheduleDetails::default() },
    );
    rig.advance(600);
    let paused = |rig: &StateFixture| rig.state.task_view(task).expect("task exists").paused;
    for (number, outcome) in
        [AttemptOutcome::Failed, AttemptOutcome::Succeeded, AttemptOutcome::Failed]
            .into_iter()
            .enumerate()
    {
        let at = 1_060 + 60 * number as i64;
        let run = run(&mut rig, fire(task, at, Some(at + 60)));
        finish_run(&mut rig, run, outcome);
        assert_eq!(paused(&rig), None, "after {number}");
    }
    let last = run(&mut rig, fire(task, 1_240, Some(1_300)));
    finish_run(&mut rig, last, AttemptOutcome::Failed);
    assert_eq!(&*paused(&rig).expect("two have failed").note, "2 runs in a row have failed");
    rig.one(Command::Resume { target: task, resume_point: None });
    let next = run(&mut rig, fire(task, 1_300, Some(1_360)));
    finish_run(&mut rig, next, AttemptOutcome::Failed);
    assert!(paused(&rig).is_some(), "one more is enough");
}

#[test]
fn jittered_run_exists_while_it_waits() {
    let mut rig = StateFixture::new();
    let task =
        minutely(&mut rig, ScheduleDetails { jitter_ms: 30_000, ..ScheduleDetails::default() });
    let early = run(&mut rig, fire(task, 1_060, Some(1_120)));
    assert!(!rig.state.is_ready(early));
    let wait = rig.state.task_view(task).and_then(|view| view.wait).expect("it waits");
    assert_eq!(wait.code, WaitCode::NotDue);
    let due = rig.state.next_wake().expect("a timer");
    assert!(due > seconds(1_060) && due <= seconds(1_090), "{due}");
    // An edit keeps the run and its due time.
    let edit = Update {
        name: "another",
        priority: 7,
        ..edit(
            &rig,
            task,
            Create {
                start: start(ScheduleDetails { jitter_ms: 10_000, ..ScheduleDetails::default() }),
                ..create("r")
            },
        )
    };
    assert_eq!(rig.one(Command::Update(Box::new(edit))), Applied::Done);
    assert_eq!(rig.state.next_wake(), Some(due));
    rig.advance(31);
    assert!(rig.state.is_ready(early));
}

fn backfill(target: RecordRef, cursor: Option<(i64, i64, u32)>) -> Command<'static> {
    let cursor = cursor.map(|(next, end, parallel)| BackfillView {
        next: seconds(next),
        end: seconds(end),
        parallel,
    });
    Command::Backfill(Backfill { target, revision: 1, cursor, key: None })
}

#[test]
fn backfill_advances_as_runs_finish_and_leaves_the_schedule_alone() {
    let mut rig = StateFixture::new();
    let task = minutely(&mut rig, ScheduleDetails::default());
    assert_eq!(rig.one(backfill(task, Some((400, 1_120, 1)))), Applied::Refused(Refusal::Stale));
    assert_eq!(rig.one(backfill(task, Some((400, 520, 1)))), Applied::Done);
    let under_way = rig.one(backfill(task, Some((400, 520, 1))));
    assert_eq!(under_way, Applied::Refused(Refusal::Backfilling));
    let due = |rig: &StateFixture| rig.state.due_backfills().map(|due| due.cursor.next).next();
    assert_eq!(due(&rig), Some(seconds(400)));
    let again = |at, next| Fire { is_backfill: true, ..fire(task, at, next) };
    let first = run(&mut rig, again(400, Some(460)));
    assert_eq!(due(&rig), None, "one at a time");
    let refused = rig.one(Command::Fire(again(460, None)));
    assert_eq!(refused, Applied::Refused(Refusal::Stale));
    let view = rig.state.task_view(task).expect("task exists");
    assert_eq!(view.last_run.map(|run| run.cause), Some(RunCause::Backfill));
    assert_eq!(view.next_run_at, Some(seconds(1_060)));
    run(&mut rig, fire(task, 1_060, Some(1_120)));
    finish_run(&mut rig, first, AttemptOutcome::Failed);
    assert_eq!(rig.state.task_view(task).expect("task exists").consecutive_failures, 0);
    run(&mut rig, again(460, None));
    assert_eq!(rig.state.task_view(task).expect("task exists").backfill, None);
    assert_eq!(rig.one(backfill(task, None)), Applied::Done, "stopping is idempotent");
}

#[test]
fn schedule_without_fire_times_ends_with_its_backfill() {
    let mut rig = StateFixture::new();
    let task = minutely(&mut rig, ScheduleDetails::default());
    rig.one(backfill(task, Some((400, 460, 1))));
    let last = run(&mut rig, fire(task, 1_060, None));
    finish_run(&mut rig, last, AttemptOutcome::Succeeded);
    assert_eq!(rig.state.task_view(task).expect("task exists").status, TaskStatus::Waiting);
    rig.one(backfill(task, None));
    assert_eq!(rig.state.live_tasks(), 0);
}

#[test]
fn raising_max_runs_during_the_last_run_continues_the_schedule() {
    // With `from_finish`, the period counts from the end of that run.
    for (from_finish, expected) in [(false, 1_120), (true, 1_130)] {
        let mut rig = StateFixture::new();
        let runs = |max| ScheduleDetails {
            max_runs: Some(max),
            from_finish,
            ..ScheduleDetails::default()
        };
        let task = minutely(&mut rig, runs(1));
        let last = run(&mut rig, fire(task, 1_060, Some(1_120)));
        let token = rig.start(last, 1);
        let mut start = start(runs(2));
        if let Start::Recurring { next, .. } = &mut start {
            *next = Some(seconds(1_120));
        }
        let edit = edit(&rig, task, Create { start, ..create("r") });
        assert_eq!(rig.one(Command::Update(Box::new(edit))), Applied::Done);
        rig.advance(10);
        rig.end(token, AttemptOutcome::Succeeded);
        assert_eq!(rig.state.next_fire(), Some(seconds(expected)));
    }
}
