//! Tests of pausing and resuming a task, a queue or the cluster.

use alloc::boxed::Box;

use super::{StateFixture, WORKER, create, created, edit, profile, recurring, trigger};
use crate::id::RecordRef;
use crate::spec::{AttemptOutcome, Overlap, Profile, RecurrenceRule};
use crate::state::view::{TaskStatus, WaitCode};
use crate::state::{
    Applied, Command, Create, Fire, Open, Refusal, ResumePoint, SkippedFires, Start, Update,
};
use crate::time::Timestamp;

fn seconds(seconds: i64) -> Timestamp {
    Timestamp::from_seconds(seconds)
}

fn minutely(rig: &mut StateFixture) -> RecordRef {
    let start = recurring(Overlap::Allow, Some(seconds(1_060)));
    created(rig.one(Command::Create(Create { start, ..create("r") })))
}

fn pause(target: RecordRef) -> Command<'static> {
    Command::Pause { target, note: "a release" }
}

fn resume(target: RecordRef) -> Command<'static> {
    Command::Resume { target, resume_point: None }
}

fn set_pause<'a>(queue: &'a str, pause: Option<&'static str>) -> Command<'a> {
    Command::SetQueuePause { queue, pause }
}

pub(super) fn fire(target: RecordRef, revision: u32) -> Command<'static> {
    Command::Fire(Fire {
        target,
        revision,
        fire_time: seconds(1_060),
        next: Some(seconds(1_120)),
        skip: None,
        also_missed: 0,
        open: None,
        is_backfill: false,
        moved_from: None,
        calendar: None,
    })
}

fn wait(rig: &StateFixture, task: RecordRef) -> Option<WaitCode> {
    rig.state.task_view(task).expect("task exists").wait.map(|wait| wait.code)
}

#[test]
fn pause_removes_a_run_from_the_ready_queue() {
    let mut rig = StateFixture::new();
    let task = rig.submit("a");
    assert_eq!(rig.one(pause(task)), Applied::Done);
    assert_eq!((rig.ready_len(), wait(&rig, task)), (0, Some(WaitCode::PausedTask)));
    let open = Command::Open(Open { target: task, attempt: 1, instance: WORKER });
    assert_eq!(rig.one(open), Applied::Refused(Refusal::Stale));
    let since = rig.state.task_view(task).and_then(|view| view.paused).map(|pause| pause.since);
    rig.advance(5);
    rig.one(Command::Pause { target: task, note: "still" });
    let view = rig.state.task_view(task).and_then(|view| view.paused).expect("it is paused");
    assert_eq!((Some(view.since), &*view.note), (since, "still"));
    assert_eq!(rig.one(resume(task)), Applied::Done);
    assert_eq!((rig.ready_len(), wait(&rig, task)), (1, None));
    assert_eq!(rig.one(resume(task)), Applied::Done, "resume is idempotent");
    assert_eq!(rig.ready_len(), 1);
}

#[test]
fn backoff_continues_during_a_pause_and_the_retry_is_held() {
    let mut rig = StateFixture::new();
    let task = rig.submit("a");
    let token = rig.start(task, 1);
    rig.one(pause(task));
    assert_eq!(rig.state.attempts_running(), 1, "the attempt continues");
    rig.end(token, AttemptOutcome::Failed);
    assert_eq!(wait(&rig, task), Some(WaitCode::Backoff));
    rig.advance(10);
    assert_eq!((rig.ready_len(), wait(&rig, task)), (0, Some(WaitCode::PausedTask)));
    rig.one(resume(task));
    assert_eq!(rig.ready_len(), 1, "without another backoff");
}

#[test]
fn task_due_during_a_pause_is_ready_on_resume() {
    let mut rig = StateFixture::new();
    let start = Start::At(seconds(1_030));
    let task = created(rig.one(Command::Create(Create { start, ..create("a") })));
    rig.one(pause(task));
    assert_eq!(rig.state.next_due(), Some(seconds(1_030)));
    rig.advance(40);
    assert_eq!((rig.ready_len(), rig.state.next_due()), (0, None));
    rig.one(resume(task));
    assert_eq!(rig.ready_len(), 1);
}

#[test]
fn paused_schedule_does_not_fire_and_resume_skips_missed_times() {
    let mut rig = StateFixture::new();
    let task = minutely(&mut rig);
    rig.one(pause(task));
    rig.advance(200);
    assert_eq!(
        (rig.state.next_due(), rig.state.due_schedules(rig.at, 9, |_| true).len()),
        (None, 0)
    );
    assert_eq!(rig.one(fire(task, 1)), Applied::Refused(Refusal::Paused));
    assert_eq!(rig.state.task_view(task).expect("task exists").next_run_at, None);
    let onward = |due| ResumePoint {
        revision: 1,
        next: Some(seconds(1_240)),
        skipped: SkippedFires::new(seconds(due), 2),
        position: Default::default(),
    };
    // A count that starts from another fire time would be wrong.
    let command = Command::Resume { target: task, resume_point: Some(onward(1_000)) };
    assert_eq!(rig.one(command), Applied::Refused(Refusal::Stale));
    let command = Command::Resume { target: task, resume_point: Some(onward(1_060)) };
    assert_eq!(rig.one(command), Applied::Done);
    let view = rig.state.task_view(task).expect("task exists");
    assert_eq!((view.next_run_at, view.runs_count), (Some(seconds(1_240)), 1));
    let last = view.last_run.expect("a skipped run");
    assert_eq!((last.scheduled_for, last.status), (seconds(1_060), TaskStatus::Skipped));
    assert_eq!(&*last.reason, "paused; 2 further fire times were missed");
    assert_eq!(rig.state.next_fire(), Some(seconds(1_240)));
}

#[test]
fn resume_can_leave_missed_times_to_the_misfire_policy() {
    let mut rig = StateFixture::new();
    let task = minutely(&mut rig);
    rig.one(pause(task));
    rig.advance(200);
    rig.one(resume(task));
    let due = rig.state.due_schedules(rig.at, 9, |_| true);
    assert_eq!((due.len(), due[0].fire_time), (1, seconds(1_060)));
    assert!(matches!(rig.one(fire(task, 1)), Applied::Fired { run: Some(_), .. }));
}

#[test]
fn resume_planned_on_an_old_rule_is_refused() {
    let mut rig = StateFixture::new();
    let task = minutely(&mut rig);
    rig.one(pause(task));
    rig.advance(61);
    let skipped = SkippedFires::new(seconds(1_060), 0);
    let onward = ResumePoint {
        revision: 1,
        next: Some(seconds(1_120)),
        skipped,
        position: Default::default(),
    };
    let mut start = recurring(Overlap::Allow, Some(seconds(1_062)));
    if let Start::Recurring { recurrence, .. } = &mut start {
        recurrence.rule = RecurrenceRule::Every { period_ms: 1_000, start: None };
    }
    let edit =
        Update { skipped: Some(skipped), ..edit(&rig, task, Create { start, ..create("r") }) };
    assert_eq!(rig.one(Command::Update(Box::new(edit))), Applied::Done);
    // The edit took long to commit, and the new rule's first fire time is already due.
    rig.advance(2);
    let late = Command::Resume { target: task, resume_point: Some(onward) };
    assert_eq!(rig.one(late), Applied::Refused(Refusal::Stale));
    assert!(rig.state.task_view(task).expect("task exists").paused.is_some());
}

#[test]
fn pause_does_not_hold_manual_runs() {
    let mut rig = StateFixture::new();
    let task = minutely(&mut rig);
    rig.one(pause(task));
    assert!(matches!(rig.one(trigger(task, None)), Applied::Fired { run: Some(_), .. }));
    assert_eq!(rig.ready_len(), 1);
    rig.one(pause(task));
    assert_eq!(rig.ready_len(), 1, "another pause does not hold it");
    assert!(rig.state.task_view(task).expect("task exists").paused.is_some());
    // Triggering a one-off task starts its only run and ends the pause.
    let once = rig.submit("a");
    rig.one(pause(once));
    let fired = rig.one(trigger(once, Some(WORKER)));
    assert!(matches!(fired, Applied::Fired { opened: Some(_), .. }), "{fired:?}");
    assert!(rig.state.task_view(once).expect("task exists").paused.is_none());
}

#[test]
fn queued_run_is_held_while_its_schedule_is_paused() {
    let mut rig = StateFixture::new();
    let task = minutely(&mut rig);
    rig.advance(60);
    rig.one(fire(task, 1));
    assert_eq!(rig.ready_len(), 1);
    rig.one(pause(task));
    assert_eq!((rig.ready_len(), wait(&rig, task)), (0, Some(WaitCode::PausedTask)));
    rig.one(resume(task));
    assert_eq!(rig.ready_len(), 1);
}

#[test]
fn finished_task_cannot_be_paused_or_resumed() {
    let mut rig = StateFixture::new();
    let task = rig.submit("a");
    rig.one(pause(task));
    assert_eq!(rig.one(Command::Cancel { target: task, key: None }), Applied::Done);
    let terminal = Applied::Refused(Refusal::Terminal);
    assert_eq!(rig.run(&[pause(task), resume(task)]), [terminal; 2]);
    assert!(rig.state.task_view(task).expect("it waits for history").paused.is_none());
    // A task that is stopping is treated as finished.
    let task = rig.submit("b");
    rig.start(task, 1);
    rig.one(pause(task));
    rig.one(Command::Cancel { target: task, key: None });
    assert_eq!(rig.run(&[pause(task), resume(task)]), [terminal; 2]);
}

#[test]
fn queue_pause_touches_no_task_and_starts_nothing() {
    let mut rig = StateFixture::new();
    let task = rig.submit("a");
    let changes = rig.state.changes();
    assert_eq!(rig.one(set_pause("default", Some("a release"))), Applied::Done);
    assert_eq!(rig.state.changes(), changes);
    assert_eq!((rig.ready_len(), wait(&rig, task)), (0, Some(WaitCode::PausedQueue)));
    let open = || Command::Open(Open { target: task, attempt: 1, instance: WORKER });
    assert_eq!(rig.one(open()), Applied::Refused(Refusal::Paused));
    let promised = rig.one(Command::Create(Create { open: Some(WORKER), ..create("b") }));
    assert!(matches!(promised, Applied::Created { opened: None, .. }), "{promised:?}");
    rig.one(set_pause("default", None));
    assert_eq!(rig.ready_len(), 2);
    assert!(matches!(rig.one(open()), Applied::Opened { .. }));
}

#[test]
fn cluster_pause_stops_starts_and_fires_but_not_timers() {
    let mut rig = StateFixture::new();
    let task = minutely(&mut rig);
    let start = Start::At(seconds(1_030));
    let once = created(rig.one(Command::Create(Create { start, ..create("a") })));
    rig.one(set_pause("", Some("")));
    rig.advance(100);
    assert_eq!(rig.state.next_due(), None, "nothing keeps a leader awake");
    assert_eq!((rig.ready_len(), wait(&rig, once)), (0, Some(WaitCode::PausedCluster)));
    assert_eq!(rig.one(fire(task, 1)), Applied::Refused(Refusal::Paused));
    rig.one(set_pause("", None));
    assert_eq!((rig.ready_len(), rig.state.next_due()), (1, Some(seconds(1_060))));
}

#[test]
fn manual_run_does_not_wait_for_a_paused_retry() {
    // The trigger comes either after or before the scheduled run fails.
    for fails_first in [true, false] {
        let mut rig = StateFixture::new();
        let start = recurring(Overlap::Skip, Some(seconds(1_060)));
        let task = created(rig.one(Command::Create(Create { start, ..create("r") })));
        rig.advance(60);
        let Applied::Fired { run: Some(first), .. } = rig.one(fire(task, 1)) else {
            panic!("it is due")
        };
        let token = rig.start(first, 1);
        if fails_first {
            rig.end(token, AttemptOutcome::Failed);
        }
        rig.one(pause(task));
        let Applied::Fired { run: Some(asked), .. } = rig.one(trigger(task, None)) else {
            panic!("it is not refused")
        };
        if !fails_first {
            assert!(!rig.state.is_ready(asked), "the first still runs");
            rig.end(token, AttemptOutcome::Failed);
        }
        assert!(rig.state.is_ready(asked));
        rig.one(trigger(task, None));
        assert_eq!(rig.ready_len(), 1, "one at a time");
        // After the resume, the retry is queued again.
        rig.advance(10);
        rig.one(resume(task));
        assert_eq!((rig.state.is_ready(first), rig.ready_len()), (true, 1));
    }
}

#[test]
fn retry_stays_in_the_queue_where_its_run_started() {
    let mut rig = StateFixture::new();
    let task = minutely(&mut rig);
    let Applied::Fired { opened: Some(token), .. } = rig.one(trigger(task, Some(WORKER))) else {
        panic!("it begins at once")
    };
    let edit = edit(
        &rig,
        task,
        Create { start: recurring(Overlap::Allow, Some(seconds(1_060))), ..create("r") },
    );
    let bulk = Profile { queue: "bulk".into(), ..profile(3) };
    assert_eq!(rig.run_with(&bulk, &[Command::Update(Box::new(edit))]), [Applied::Done]);
    rig.one(set_pause("bulk", Some("")));
    rig.end(token, AttemptOutcome::Interrupted);
    assert_eq!((rig.ready_len(), wait(&rig, task)), (1, None));
}

#[test]
fn skip_ahead_is_idempotent_and_survives_a_restart() {
    let mut rig = StateFixture::new();
    let task = minutely(&mut rig);
    let through =
        |rig: &StateFixture| rig.state.due_schedules(rig.at, 1, |_| true)[0].skips_through;
    rig.one(set_pause("", Some("")));
    rig.advance(90);
    assert_eq!(rig.one(Command::SkipAhead), Applied::Done);
    rig.restart();
    rig.advance(60);
    assert_eq!(rig.one(Command::SkipAhead), Applied::Done, "its answer was lost");
    assert_eq!(through(&rig), Some(seconds(1_090)));
    // This command was planned before the pause.
    assert_eq!(rig.one(fire(task, 1)), Applied::Refused(Refusal::Stale));
    let Command::Fire(fire) = fire(task, 1) else { panic!("it fires") };
    rig.one(Command::Fire(Fire { skip: Some("paused"), ..fire }));
    assert_eq!((&*rig.status("r"), through(&rig)), ("skipped paused", None));
}

#[test]
fn one_namespace_cannot_use_all_queue_pauses() {
    let mut rig = StateFixture::new();
    let most = crate::limits::QUEUES_PER_NAMESPACE_MAX;
    let names: alloc::vec::Vec<_> = (0..most).map(|n| alloc::format!("shop/{n}")).collect();
    let all: alloc::vec::Vec<_> = names.iter().map(|name| set_pause(name, Some(""))).collect();
    assert!(rig.run(&all).iter().all(|answer| *answer == Applied::Done));
    assert_eq!(rig.one(set_pause("shop/more", Some(""))), Applied::Refused(Refusal::Full));
    for queue in ["shop/0", "shop", "shop2/mail", "bank/mail", "mail", ""] {
        assert_eq!(rig.one(set_pause(queue, Some("why"))), Applied::Done, "{queue}");
    }
}
