//! Tests of the overlap policies.

use alloc::vec::Vec;

use super::{StateFixture, create, created, recurring};
use crate::id::{RecordRef, RunNumber, Token};
use crate::spec::{AttemptOutcome, Overlap, StopReason};
use crate::state::view::{TaskStatus, WaitCode};
use crate::state::{Applied, Command, Create, Fire, Refusal, Rerun};
use crate::time::Timestamp;

fn seconds(seconds: i64) -> Timestamp {
    Timestamp::from_seconds(seconds)
}

/// A fixture with a schedule that fires every minute from second 1,060.
struct OverlapFixture {
    rig: StateFixture,
    task: RecordRef,
    next: i64,
}

impl OverlapFixture {
    fn new(overlap: Overlap) -> Self {
        let mut rig = StateFixture::new();
        let start = recurring(overlap, Some(seconds(1_060)));
        let task = created(rig.one(Command::Create(Create { start, ..create("r") })));
        rig.advance(3_600);
        Self { rig, task, next: 1_060 }
    }

    /// Fires the next fire time, and returns its run unless it was skipped.
    fn fire(&mut self) -> Option<RecordRef> {
        let fire = Fire {
            target: self.task,
            revision: 1,
            fire_time: seconds(self.next),
            next: Some(seconds(self.next + 60)),
            skip: None,
            also_missed: 0,
            open: None,
            is_backfill: false,
            moved_from: None,
            calendar: None,
        };
        self.next += 60;
        match self.rig.one(Command::Fire(fire)) {
            Applied::Fired { run, .. } => run,
            other => panic!("it does not fire: {other:?}"),
        }
    }

    fn run(&mut self) -> RecordRef {
        self.fire().expect("it is not skipped")
    }

    fn trigger(&mut self, rerun: Rerun<'_>) -> RecordRef {
        match self.rig.one(Command::Trigger { target: self.task, rerun }) {
            Applied::Fired { run: Some(run), .. } => run,
            other => panic!("it does not run: {other:?}"),
        }
    }

    fn queued(&self) -> Vec<u64> {
        let classes = self.rig.state.ready_classes();
        let runs = classes.flat_map(|class| self.rig.state.ready(class.class));
        runs.map(|run| run.target.serial.0).collect()
    }

    fn reason(&self, run: u32) -> (TaskStatus, alloc::string::String) {
        let batch = self.rig.state.history_batch(self.rig.state.stored(), 100).expect("changes");
        let row = batch.runs.iter().find(|row| row.view.run == RunNumber(run)).expect("a run");
        (row.view.status, row.view.reason.clone().into())
    }

    fn succeed(&mut self, token: Token) {
        self.rig.end(token, AttemptOutcome::Succeeded);
    }
}

#[test]
fn buffer_all_runs_in_order() {
    let mut it = OverlapFixture::new(Overlap::BufferAll);
    let runs: Vec<_> = (0..3).map(|_| it.run()).collect();
    assert_eq!(it.queued(), [runs[0].serial.0]);
    let token = it.rig.start(runs[0], 1);
    let wait = it.rig.state.task_view(it.task).and_then(|view| view.wait).expect("two wait");
    assert_eq!(wait.code, WaitCode::PreviousRun);
    assert_eq!(wait.message, "run 3 is waiting for run 1 to finish");
    // A run that waits for its retry still blocks the others.
    it.rig.end(token, AttemptOutcome::Failed);
    assert_eq!(it.queued(), [0; 0]);
    it.rig.advance(10);
    assert_eq!(it.queued(), [runs[0].serial.0]);
    let token = it.rig.start(runs[0], 2);
    it.succeed(token);
    assert_eq!(it.queued(), [runs[1].serial.0]);
    it.rig.one(Command::Cancel { target: runs[1], key: None });
    assert_eq!(it.queued(), [runs[2].serial.0]);
}

#[test]
fn buffer_one_keeps_one_waiting_run() {
    let mut it = OverlapFixture::new(Overlap::BufferOne);
    let first = it.run();
    assert_eq!(it.fire(), None, "the first has not begun");
    it.rig.start(first, 1);
    assert!(it.fire().is_some());
    assert_eq!(it.fire(), None);
    assert_eq!(it.reason(4), (TaskStatus::Skipped, "overlap".into()));
}

#[test]
fn buffer_latest_replaces_unstarted_runs() {
    let mut it = OverlapFixture::new(Overlap::BufferLatest);
    let first = it.run();
    let token = it.rig.start(first, 1);
    it.rig.end(token, AttemptOutcome::Failed);
    let second = it.run();
    let third = it.run();
    assert!(!it.rig.state.is_ready(second) && !it.rig.state.is_ready(third));
    assert_eq!(it.reason(2), (TaskStatus::Skipped, "replaced".into()));
    // The first run waits for its retry and is not replaced.
    it.rig.advance(10);
    assert_eq!(it.queued(), [first.serial.0]);
}

#[test]
fn new_run_starts_after_the_stopped_one_finishes() {
    for (overlap, why) in [
        (Overlap::CancelRunning, StopReason::Cancelled),
        (Overlap::TerminateRunning, StopReason::Terminated),
    ] {
        let mut it = OverlapFixture::new(overlap);
        let first = it.run();
        let token = it.rig.start(first, 1);
        let second = it.run();
        assert_eq!(it.rig.changes.stops, [(token, super::WORKER, why)]);
        assert_eq!(it.queued(), [0; 0], "the stopped attempt is still open");
        it.rig.end(token, AttemptOutcome::Cancelled);
        assert_eq!(it.queued(), [second.serial.0]);
    }
}

#[test]
fn last_fire_time_can_replace_a_run_in_backoff() {
    let mut it = OverlapFixture::new(Overlap::CancelRunning);
    let first = it.run();
    let token = it.rig.start(first, 1);
    it.rig.end(token, AttemptOutcome::Failed);
    let last = Fire {
        target: it.task,
        revision: 1,
        fire_time: seconds(it.next),
        next: None,
        skip: None,
        also_missed: 0,
        open: None,
        is_backfill: false,
        moved_from: None,
        calendar: None,
    };
    let Applied::Fired { run: Some(run), .. } = it.rig.one(Command::Fire(last)) else {
        panic!("it runs");
    };
    assert_eq!(it.queued(), [run.serial.0]);
}

#[test]
fn manual_run_waits_and_is_never_replaced() {
    for overlap in [Overlap::Skip, Overlap::BufferLatest, Overlap::BufferOne] {
        let mut it = OverlapFixture::new(overlap);
        let first = it.run();
        let token = it.rig.start(first, 1);
        let asked = it.trigger(Rerun::default());
        assert_eq!(it.queued(), [0; 0], "{overlap:?}");
        it.fire();
        it.succeed(token);
        assert_eq!(it.queued(), [asked.serial.0], "{overlap:?}");
    }
}

#[test]
fn concurrent_run_bypasses_the_policy() {
    let mut it = OverlapFixture::new(Overlap::Skip);
    let first = it.run();
    it.rig.start(first, 1);
    let beside = it.trigger(Rerun { concurrent: true, ..Rerun::default() });
    assert_eq!(it.queued(), [beside.serial.0]);
    let waits = it.trigger(Rerun::default());
    assert!(!it.rig.state.is_ready(waits));
}

#[test]
fn pause_holds_the_scheduled_run_and_admits_the_manual_one() {
    let mut it = OverlapFixture::new(Overlap::BufferAll);
    let first = it.run();
    let asked = it.trigger(Rerun::default());
    it.rig.one(Command::Pause { target: it.task, note: "" });
    assert_eq!(it.queued(), [asked.serial.0]);
    it.rig.one(Command::Resume { target: it.task, resume_point: None });
    assert_eq!(it.queued(), [asked.serial.0], "one at a time");
    let token = it.rig.start(asked, 1);
    it.succeed(token);
    assert_eq!(it.queued(), [first.serial.0]);
}

#[test]
fn manual_run_can_have_its_own_payload() {
    let mut it = OverlapFixture::new(Overlap::Allow);
    let own = it.trigger(Rerun { payload: Some(b"only this once"), ..Rerun::default() });
    let other = it.trigger(Rerun::default());
    let mut given = |run| {
        let token = it.rig.start(run, 1);
        it.rig.state.assignment(run, token).expect("it runs").payload
    };
    assert_eq!((&given(own)[..], &given(other)[..]), (&b"only this once"[..], &b"payload"[..]));
    // An unfinished one-off task uses the task's payload, which only an edit changes.
    let once = it.rig.submit("once");
    let rerun = Rerun { payload: Some(b"another"), ..Rerun::default() };
    let refused = it.rig.one(Command::Trigger { target: once, rerun });
    assert_eq!(refused, Applied::Refused(Refusal::OwnPayload));
}
