//! Tests of the indexes of failing and overrunning schedules.

use alloc::vec::Vec;

use super::{StateFixture, WORKER, close, create, created, recurring, trigger};
use crate::id::RecordRef;
use crate::spec::{AttemptOutcome, Overlap};
use crate::state::view::{BackfillView, TaskStatus};
use crate::state::{Applied, Backfill, Close, Command, Create, Fire};
use crate::time::Timestamp;

fn schedule(rig: &mut StateFixture, id: &str, overlap: Overlap) -> RecordRef {
    let start = recurring(overlap, Some(Timestamp::from_seconds(1_060)));
    created(rig.one(Command::Create(Create { start, ..create(id) })))
}

/// Advances one minute and fires the schedule's fire time number `minute`.
fn fire(rig: &mut StateFixture, target: RecordRef, minute: i64) -> Applied {
    rig.advance(60);
    let at = |minute| Timestamp::from_seconds(1_000 + minute * 60);
    let next = Some(at(minute + 1));
    let (skip, open) = (None, None);
    let fire_time = at(minute);
    let fire = Fire {
        target,
        revision: 1,
        fire_time,
        next,
        skip,
        also_missed: 0,
        open,
        is_backfill: false,
        moved_from: None,
        calendar: None,
    };
    rig.one(Command::Fire(fire))
}

fn run_once(rig: &mut StateFixture, task: RecordRef, outcome: AttemptOutcome) {
    let Applied::Fired { run: Some(run), .. } = rig.one(trigger(task, None)) else {
        panic!("it runs")
    };
    let token = rig.start(run, 1);
    rig.one(Command::Close(Close {
        retryable: false,
        error: "disk full",
        ..close(token, outcome)
    }));
}

#[test]
fn schedule_is_failing_until_it_succeeds() {
    let mut rig = StateFixture::new();
    let task = schedule(&mut rig, "r", Overlap::Skip);
    let failing =
        |rig: &StateFixture| -> Vec<u32> { rig.state.failing().map(|it| it.failures).collect() };
    run_once(&mut rig, task, AttemptOutcome::Failed);
    run_once(&mut rig, task, AttemptOutcome::Failed);
    assert_eq!((failing(&rig), rig.state.failing_len()), ([2].into(), 1));
    let first = rig.state.failing().next().expect("it fails");
    assert_eq!((first.id, &*first.last_run.expect("it ran").reason), ("r", "disk full"));
    run_once(&mut rig, task, AttemptOutcome::Succeeded);
    assert!(failing(&rig).is_empty());
    // A one-off task is not a schedule, even after a rerun.
    let once = rig.submit("once");
    let token = rig.start(once, 1);
    rig.one(Command::Close(Close { retryable: false, ..close(token, AttemptOutcome::Failed) }));
    run_once(&mut rig, once, AttemptOutcome::Failed);
    assert!(failing(&rig).is_empty());
}

#[test]
fn schedule_is_busy_while_a_run_outlasts_fire_times() {
    let mut rig = StateFixture::new();
    let task = schedule(&mut rig, "r", Overlap::Skip);
    let Applied::Fired { run: Some(run), .. } = fire(&mut rig, task, 1) else { panic!("it runs") };
    let token = rig.start(run, 1);
    assert_eq!(rig.state.busy_len(), 0);
    for minute in 2..=4 {
        fire(&mut rig, task, minute);
        let busy = rig.state.busy().next().expect("a fire time has passed it");
        let expected = ("r", true, minute as u32 - 1, true);
        assert_eq!((busy.id, busy.running, busy.later, busy.skips), expected);
    }
    rig.end(token, AttemptOutcome::Succeeded);
    assert_eq!(rig.state.busy_len(), 0);
}

#[test]
fn backfill_does_not_make_a_schedule_busy() {
    let mut rig = StateFixture::new();
    let target = schedule(&mut rig, "r", Overlap::Skip);
    let second = Timestamp::from_seconds;
    let cursor = Some(BackfillView { next: second(400), end: second(460), parallel: 1 });
    rig.one(Command::Backfill(Backfill { target, revision: 1, cursor, key: None }));
    let again = Fire {
        target,
        revision: 1,
        fire_time: second(400),
        next: None,
        skip: None,
        also_missed: 0,
        open: Some(WORKER),
        is_backfill: true,
        moved_from: None,
        calendar: None,
    };
    let begun = rig.one(Command::Fire(again));
    assert!(matches!(begun, Applied::Fired { opened: Some(_), .. }), "{begun:?}");
    fire(&mut rig, target, 1);
    assert_eq!(rig.state.busy().count(), 0);
    fire(&mut rig, target, 2);
    assert_eq!(rig.state.busy().count(), 1, "its own run is passed");
}

#[test]
fn schedule_without_fire_times_has_a_wait_reason_between_backfill_runs() {
    let mut rig = StateFixture::new();
    let target = schedule(&mut rig, "r", Overlap::Skip);
    let second = Timestamp::from_seconds;
    let cursor = Some(BackfillView { next: second(400), end: second(900), parallel: 1 });
    rig.one(Command::Backfill(Backfill { target, revision: 1, cursor, key: None }));
    rig.advance(60);
    rig.one(Command::Fire(Fire {
        target,
        revision: 1,
        fire_time: second(1_060),
        next: None,
        skip: Some("misfire"),
        also_missed: 0,
        open: None,
        is_backfill: false,
        moved_from: None,
        calendar: None,
    }));
    let view = rig.state.task_view(target).expect("the backfill keeps the task alive");
    assert_eq!((view.status, view.next_run_at), (TaskStatus::Waiting, None));
    let wait = view.wait.expect("a waiting task has a reason");
    assert_eq!(wait.message, "the backfill has not yet created its run for 1970-01-01T00:06:40Z");
}
