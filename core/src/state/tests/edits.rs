//! Tests of edits: a started run keeps its spec, and no fire time is lost.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::{StateFixture, WORKER, create, created, edit, profile, recurring, trigger};
use crate::id::{RecordRef, Token};
use crate::limits;
use crate::spec::{AttemptOutcome, Overlap, RecurrenceRule};
use crate::state::snapshot::SnapshotLoader;
use crate::state::view::TaskStatus;
use crate::state::{
    Applied, ArchivedTaskRef, Command, Create, Fire, Refusal, Rerun, SkippedFires, Start, Update,
};
use crate::time::Timestamp;

fn seconds(seconds: i64) -> Timestamp {
    Timestamp::from_seconds(seconds)
}

fn update(update: Update<'_>) -> Command<'_> {
    Command::Update(Box::new(update))
}

/// A schedule with a period of `period` seconds and its next fire time at second `next`.
pub(super) fn every(period: u64, next: i64) -> Start {
    let mut start = recurring(Overlap::Allow, Some(seconds(next)));
    if let Start::Recurring { recurrence, .. } = &mut start {
        recurrence.rule = RecurrenceRule::Every { period_ms: period * 1_000, start: None };
    }
    start
}

pub(super) fn minutely(rig: &mut StateFixture) -> RecordRef {
    created(rig.one(Command::Create(Create { start: every(60, 1_060), ..create("r") })))
}

/// Triggers a run that starts immediately.
fn trigger_started(rig: &mut StateFixture, task: RecordRef) -> (RecordRef, Token) {
    match rig.one(trigger(task, Some(WORKER))) {
        Applied::Fired { run: Some(run), opened: Some(token) } => (run, token),
        other => panic!("it did not begin: {other:?}"),
    }
}

fn payload(rig: &StateFixture, run: RecordRef, token: Token) -> Vec<u8> {
    rig.state.assignment(run, token).expect("it runs").payload.to_vec()
}

fn revision(rig: &StateFixture, task: RecordRef) -> u32 {
    rig.state.task_view(task).expect("it is in memory").revision
}

#[test]
fn identical_spec_is_a_no_op_at_any_revision() {
    let mut rig = StateFixture::new();
    let task = rig.submit("a");
    let changed = Create { payload: b"new", ..create("a") };
    let first = edit(&rig, task, changed);
    assert_eq!(rig.one(update(first.clone())), Applied::Done);
    let changes = rig.state.changes();
    // The reply was lost, so the edit is resent.
    assert_eq!(rig.one(update(first)), Applied::Done);
    assert_eq!((rig.state.changes(), revision(&rig, task)), (changes, 2));
}

#[test]
fn second_edit_of_the_same_revision_is_refused() {
    let mut rig = StateFixture::new();
    let task = rig.submit("a");
    let [one, other] = [b"1", b"2"].map(|payload| Create { payload, ..create("a") });
    let (one, other) = (edit(&rig, task, one), edit(&rig, task, other));
    let answers = rig.run(&[update(one), update(other)]);
    assert_eq!(answers, [Applied::Done, Applied::Refused(Refusal::RevisionMismatch)]);
    assert_eq!(&rig.state.task_view(task).expect("task exists").payload[..], b"1");
}

#[test]
fn edit_changes_the_start_time_of_a_waiting_or_ready_task() {
    let mut rig = StateFixture::new();
    let task = rig.submit("a");
    let at = |due| Create { start: Start::At(seconds(due)), ..create("a") };
    let later = edit(&rig, task, at(1_030));
    assert_eq!(rig.one(update(later)), Applied::Done);
    assert_eq!((rig.ready_len(), rig.state.next_due()), (0, Some(seconds(1_030))));
    let sooner = edit(&rig, task, at(1_010));
    rig.one(update(sooner));
    assert_eq!(rig.state.next_due(), Some(seconds(1_010)));
    let now = edit(&rig, task, create("a"));
    rig.one(update(now));
    assert_eq!((rig.ready_len(), rig.state.next_due()), (1, None));
}

#[test]
fn started_one_off_task_cannot_be_edited() {
    let mut rig = StateFixture::new();
    let task = rig.submit("a");
    let token = rig.start(task, 1);
    let changed = || Create { payload: b"new", ..create("a") };
    let begun = Applied::Refused(Refusal::AlreadyStarted);
    let new = edit(&rig, task, changed());
    assert_eq!(rig.one(update(new)), begun);
    rig.end(token, AttemptOutcome::Failed);
    let new = edit(&rig, task, changed());
    assert_eq!(rig.one(update(new)), begun, "also between its attempts");
    let same = edit(&rig, task, create("a"));
    assert_eq!(rig.one(update(same)), Applied::Done);
}

#[test]
fn started_run_keeps_its_payload_and_retry_policy() {
    let mut rig = StateFixture::new();
    let task = minutely(&mut rig);
    let held = rig.state.held_bytes();
    let (run, token) = trigger_started(&mut rig, task);
    let new = edit(&rig, task, Create { payload: b"another", start: every(60, 0), ..create("r") });
    // The new spec allows no retry.
    assert_eq!(rig.run_with(&profile(0), &[update(new)]), [Applied::Done]);
    assert_eq!(payload(&rig, run, token), b"payload");
    let closed = rig.end(token, AttemptOutcome::Failed);
    assert!(matches!(closed, Applied::Closed { retried: true, .. }), "{closed:?}");
    rig.advance(10);
    let token = rig.start(run, 2);
    assert_eq!(payload(&rig, run, token), b"payload");
    let (next, other) = trigger_started(&mut rig, task);
    assert_eq!(payload(&rig, next, other), b"another");
    rig.end(token, AttemptOutcome::Succeeded);
    let closed = rig.end(other, AttemptOutcome::Lost);
    assert!(matches!(closed, Applied::Closed { retried: false, .. }), "{closed:?}");
    rig.store_all();
    assert_eq!(rig.state.held_bytes(), held, "the old payload was freed");
}

#[test]
fn edited_runs_go_to_the_back_of_their_ready_queue() {
    let mut rig = StateFixture::new();
    let [a, b, c] = ["a", "b", "c"].map(|id| rig.submit(id));
    let line = |rig: &StateFixture| -> Vec<RecordRef> {
        let classes = rig.state.ready_classes();
        classes.flat_map(|class| rig.state.ready(class.class)).map(|run| run.target).collect()
    };
    let new = edit(&rig, a, Create { payload: b"new", ..create("a") });
    rig.one(update(new));
    assert_eq!(line(&rig), [b, c, a]);
    let urgent = edit(&rig, c, Create { priority: 9, ..create("c") });
    rig.one(update(urgent));
    assert_eq!(line(&rig), [c, b, a]);
    let task = minutely(&mut rig);
    let Applied::Fired { run: Some(run), .. } = rig.one(trigger(task, None)) else {
        panic!("the run is queued");
    };
    let urgent = edit(&rig, task, Create { priority: 9, start: every(60, 0), ..create("r") });
    rig.one(update(urgent));
    assert_eq!(line(&rig), [c, run, b, a], "a schedule's runs as well");
}

#[test]
fn edit_with_the_same_rule_keeps_the_next_fire_time() {
    let mut rig = StateFixture::new();
    let task = minutely(&mut rig);
    rig.advance(61);
    let name = Create { name: "better", start: every(60, 5_000), ..create("r") };
    let new = edit(&rig, task, name);
    assert_eq!(rig.one(update(new)), Applied::Done);
    let due = rig.state.due_schedules(rig.at, 10, |_| true);
    assert_eq!((due.len(), due[0].fire_time), (1, seconds(1_060)), "it is due, and will fire");
}

#[test]
fn rule_change_waits_for_a_due_fire_time_or_skips_it() {
    let mut rig = StateFixture::new();
    let task = minutely(&mut rig);
    rig.advance(125);
    let new = edit(&rig, task, Create { start: every(30, 1_155), ..create("r") });
    let waits = rig.one(update(new.clone()));
    assert_eq!((waits, revision(&rig, task)), (Applied::Refused(Refusal::Stale), 1));
    let skipped = Some(SkippedFires::new(seconds(1_060), 1));
    assert_eq!(rig.one(update(Update { skipped, ..new })), Applied::Done);
    let view = rig.state.task_view(task).expect("task exists");
    assert_eq!((view.revision, view.next_run_at), (2, Some(seconds(1_155))));
    let last = view.last_run.expect("a skipped run");
    assert_eq!((last.scheduled_for, last.status), (seconds(1_060), TaskStatus::Skipped));
    assert_eq!(&*last.reason, "edited; 1 further fire time was missed");
}

#[test]
fn fire_planned_before_an_edit_is_refused() {
    let mut rig = StateFixture::new();
    let task = minutely(&mut rig);
    rig.advance(60);
    let fire = |revision| {
        let (fire_time, next) = (seconds(1_060), Some(seconds(1_120)));
        let (skip, also_missed, open) = (None, 0, None);
        let target = task;
        let is_backfill = false;
        Command::Fire(Fire {
            target,
            revision,
            fire_time,
            next,
            skip,
            also_missed,
            open,
            is_backfill,
            moved_from: None,
            calendar: None,
        })
    };
    let new = edit(&rig, task, Create { payload: b"new", start: every(60, 0), ..create("r") });
    let answers = rig.run(&[update(new), fire(1), fire(2)]);
    assert_eq!(answers[1], Applied::Refused(Refusal::Stale));
    assert!(matches!(answers[2], Applied::Fired { run: Some(_), .. }), "{answers:?}");
}

#[test]
fn rule_without_fire_times_ends_the_schedule() {
    let mut rig = StateFixture::new();
    let task = minutely(&mut rig);
    let mut start = every(7, 0);
    if let Start::Recurring { next, .. } = &mut start {
        *next = None;
    }
    let new = edit(&rig, task, Create { start, ..create("r") });
    assert_eq!(rig.one(update(new)), Applied::Done);
    assert_eq!(rig.state.live_tasks(), 0);
    rig.store_all();
    assert_eq!(rig.state.records(), 0);
}

#[test]
fn original_submit_is_deduplicated_after_an_edit_and_archiving() {
    let mut rig = StateFixture::new();
    let task = rig.submit("a");
    let new = edit(&rig, task, Create { payload: b"new", ..create("a") });
    rig.one(update(new));
    let first = || Command::Create(create("a"));
    assert_eq!(rig.one(first()), Applied::Repeated { live: Some(task) });
    let present = Command::Create(Create { payload: b"new", ..create("a") });
    assert_eq!(rig.one(present), Applied::Repeated { live: Some(task) });
    let token = rig.start(task, 1);
    rig.end(token, AttemptOutcome::Succeeded);
    let row = rig.state.history_batch(rig.state.stored(), 100).expect("there are changes");
    let row = row.tasks.into_iter().next_back().expect("its row").view;
    rig.store_all();
    assert_eq!(rig.one(first()), Applied::Repeated { live: None });
    // The task is rerun and finishes again.
    let archived = Box::new(ArchivedTaskRef::of(&row, rig.state.next_dedup_number()));
    let rerun = Rerun { open: Some(WORKER), ..Rerun::default() };
    let again = Command::Rerun { archived, rerun };
    let Applied::Fired { opened: Some(token), .. } = rig.one(again) else { panic!("it runs") };
    let back = rig.state.find("a");
    assert_eq!(rig.one(first()), Applied::Repeated { live: back });
    rig.end(token, AttemptOutcome::Succeeded);
    rig.store_all();
    assert_eq!(rig.one(first()), Applied::Repeated { live: None });
}

#[test]
fn edited_task_keeps_its_revision_on_rerun() {
    let mut rig = StateFixture::new();
    let task = rig.submit("a");
    let new = edit(&rig, task, Create { payload: b"new", ..create("a") });
    rig.one(update(new));
    let token = rig.start(task, 1);
    rig.end(token, AttemptOutcome::Succeeded);
    assert_eq!(revision(&rig, task), 2);
    trigger_started(&mut rig, task);
    assert_eq!(revision(&rig, task), 2);
}

#[test]
fn retry_that_was_planned_before_an_edit_is_refused() {
    use crate::state::{OriginalRun, Rerun, RerunKind};

    let mut rig = StateFixture::new().at_level(crate::member::LEVEL_3);
    let target = rig.submit("a");
    let later = edit(&rig, target, Create { start: Start::At(seconds(1_030)), ..create("a") });
    rig.one(update(later));
    rig.one(Command::Cancel { target, key: None });
    let retry = |revision, due| {
        let (run, scheduled_for) = (crate::id::RunNumber(1), seconds(due));
        let original = Some(OriginalRun {
            run,
            scheduled_for,
            moved_from: None,
            payload: None,
            revision,
            journal: &[],
        });
        let rerun = Rerun { kind: RerunKind::RetryLatest, original, ..Rerun::default() };
        Command::Trigger { target, rerun }
    };
    assert_eq!(rig.one(retry(1, 1_000)), Applied::Refused(Refusal::Stale));
    assert!(matches!(rig.one(retry(2, 1_030)), Applied::Fired { run: Some(_), .. }));
}

#[test]
fn edit_that_retains_too_many_payloads_is_refused() {
    let mut rig = StateFixture::new();
    let task = minutely(&mut rig);
    let large = alloc::vec![b'x'; limits::PAYLOAD_BYTES_MAX];
    let mut answers = Vec::new();
    for number in 0..7 {
        trigger_started(&mut rig, task);
        let payload = &large[number + 8..];
        let new = edit(&rig, task, Create { payload, start: every(60, 0), ..create("r") });
        let changes = rig.state.changes();
        answers.push(rig.one(update(new)));
        let changed = rig.state.changes() > changes;
        assert_eq!(changed, answers.last() == Some(&Applied::Done));
    }
    assert_eq!(answers[..5], [Applied::Done; 5], "a small one and four of the largest are kept");
    assert_eq!(answers[5..], [Applied::Refused(Refusal::RetainedPayloadsFull); 2]);
    // A snapshot item can hold all retained payloads.
    rig.state.begin_snapshot();
    let step = rig.state.step_snapshot(usize::MAX).expect("digest matches");
    let mut loader = SnapshotLoader::new();
    loader.push(&step.data).expect("valid snapshot");
    let replica = loader.finish().expect("valid snapshot");
    assert_eq!(replica.digest(), rig.state.digest());
    replica.check_consistency().expect("the loaded state is consistent");
}

#[test]
fn edit_cannot_switch_between_one_off_and_schedule() {
    let mut rig = StateFixture::new();
    let (once, recurs) = (rig.submit("a"), minutely(&mut rig));
    let malformed = Applied::Refused(Refusal::Malformed);
    let new = edit(&rig, once, Create { start: every(60, 1_060), ..create("a") });
    assert_eq!(rig.one(update(new)), malformed);
    let new = edit(&rig, recurs, create("r"));
    assert_eq!(rig.one(update(new)), malformed);
}

#[test]
fn own_payload_blocks_a_change_of_type_or_queue() {
    let mut rig = StateFixture::new();
    let task = minutely(&mut rig);
    let rerun = Rerun { payload: Some(b"of a stranger"), ..Rerun::default() };
    let Applied::Fired { run: Some(run), .. } = rig.one(Command::Trigger { target: task, rerun })
    else {
        panic!("it is triggered")
    };
    let other = crate::spec::Profile { kind: "shell".into(), ..profile(3) };
    let new = [update(edit(&rig, task, Create { start: every(60, 1_060), ..create("r") }))];
    assert_eq!(rig.run_with(&other, &new), [Applied::Refused(Refusal::TypeOrQueueChanged)]);
    let moved = crate::spec::Profile { queue: "production".into(), ..profile(3) };
    assert_eq!(rig.run_with(&moved, &new), [Applied::Refused(Refusal::TypeOrQueueChanged)]);
    // A started run keeps its type, so the edit is allowed.
    rig.start(run, 1);
    assert_eq!(rig.run_with(&other, &new), [Applied::Done]);
}
