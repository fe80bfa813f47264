//! Tests of reruns of finished tasks (P8.5) and of repeated request ids (P8.3).

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::{StateFixture, WORKER, close, create, created, profile, recurring, trigger};
use crate::id::{RecordRef, RunNumber, Token};
use crate::spec::{AttemptOutcome, Overlap};
use crate::state::outbox::{RunRow, TaskRow};
use crate::state::view::{RunCause, TaskStatus};
use crate::state::{
    Applied, ArchivedTaskRef, Close, Command, Create, Refusal, RequestId, Rerun, RerunKind, Start,
};
use crate::time::Timestamp;

fn rerun(kind: RerunKind, request: Option<&str>) -> Rerun<'_> {
    let content = match kind {
        RerunKind::Trigger => 1,
        RerunKind::RetryLatest => 2,
        RerunKind::Retry(run) => 3 + u64::from(run.0),
    };
    let key = request.map(|request| RequestId { request, content, is_resend: false });
    Rerun { kind, key, open: Some(WORKER), ..Rerun::default() }
}

fn fired(answer: Applied) -> (RecordRef, Token) {
    match answer {
        Applied::Fired { run: Some(run), opened: Some(token) } => (run, token),
        other => panic!("no run: {other:?}"),
    }
}

/// The task and run rows in the outbox.
fn rows(rig: &StateFixture) -> (Vec<TaskRow>, Vec<RunRow>) {
    match rig.state.history_batch(rig.state.stored(), 1_000) {
        Some(batch) => (batch.tasks, batch.runs),
        None => (Vec::new(), Vec::new()),
    }
}

/// Submits, finishes and archives a task, and returns its history row.
fn archive(rig: &mut StateFixture, id: &str, outcome: AttemptOutcome) -> TaskRow {
    let start = Start::At(Timestamp::from_seconds(900));
    let task = created(rig.one(Command::Create(Create { start, ..create(id) })));
    let token = rig.start(task, 1);
    rig.end(token, outcome);
    let row = rows(rig).0.pop().expect("its row");
    rig.store_all();
    assert_eq!(rig.state.find(id), None);
    row
}

fn archived_ref<'a>(rig: &StateFixture, row: &'a TaskRow) -> Box<ArchivedTaskRef<'a>> {
    Box::new(ArchivedTaskRef::of(&row.view, rig.state.next_dedup_number()))
}

fn rerun_archived<'a>(rig: &StateFixture, row: &'a TaskRow, rerun: Rerun<'a>) -> Command<'a> {
    Command::Rerun { archived: archived_ref(rig, row), rerun }
}

#[test]
fn finished_task_in_memory_can_be_rerun() {
    let mut rig = StateFixture::new();
    let task = rig.submit("a");
    let token = rig.start(task, 1);
    rig.end(token, AttemptOutcome::Cancelled);
    let command = Command::Trigger { target: task, rerun: rerun(RerunKind::RetryLatest, None) };
    let (run, token) = fired(rig.one(command));
    assert_ne!(run, task, "the finished run is unchanged");
    let view = rig.state.task_view(task).expect("task exists");
    assert_eq!((view.status, view.runs_count), (TaskStatus::Running, 2));
    let latest = view.last_run.expect("it runs");
    assert_eq!((latest.run, latest.cause), (RunNumber(2), RunCause::Retry));
    assert_eq!(latest.retry_of, Some(RunNumber(1)));
    rig.end(token, AttemptOutcome::Succeeded);
    let runs: Vec<_> =
        rows(&rig).1.into_iter().map(|row| (row.view.run, row.view.status)).collect();
    let expected = [(RunNumber(1), TaskStatus::Cancelled), (RunNumber(2), TaskStatus::Succeeded)];
    assert_eq!(runs, expected, "each run has a row of its own");
    let view = rig.state.task_view(task).expect("it is in memory");
    assert_eq!((view.status, view.next_run_at), (TaskStatus::Succeeded, None));
    rig.store_all();
    assert_eq!(rig.state.records(), 0);
}

#[test]
fn archived_task_can_be_rerun() {
    let mut rig = StateFixture::new();
    let row = archive(&mut rig, "a", AttemptOutcome::Cancelled);
    let command = rerun_archived(&rig, &row, rerun(RerunKind::Retry(RunNumber(1)), None));
    let (_, token) = fired(rig.one(command));
    rig.end(token, AttemptOutcome::Succeeded);
    let (tasks, runs) = rows(&rig);
    assert_eq!(tasks.last().map(|row| row.view.runs_count), Some(2));
    assert_eq!(tasks.last().map(|row| row.view.serial), Some(row.view.serial));
    let runs: Vec<_> = runs.into_iter().map(|row| (row.view.run, row.view.retry_of)).collect();
    assert_eq!(runs, [(RunNumber(1), None), (RunNumber(2), Some(RunNumber(1)))]);
    rig.store_all();
    assert_eq!(rig.state.records(), 0);
    // The id stays reserved for the same incarnation.
    let start = Start::At(Timestamp::from_seconds(900));
    let repeat = rig.one(Command::Create(Create { start, ..create("a") }));
    assert_eq!(repeat, Applied::Repeated { live: None });
    assert_eq!(rig.state.finished_task("a").map(|it| it.status), Some(TaskStatus::Succeeded));
}

#[test]
fn deleting_an_archived_task_only_marks_its_row() {
    let mut rig = StateFixture::new();
    let row = archive(&mut rig, "a", AttemptOutcome::Succeeded);
    let command = Command::DeleteArchived { archived: archived_ref(&rig, &row), cancel: false };
    assert_eq!(rig.one(command), Applied::Done);
    assert_eq!((rig.state.find("a"), rig.state.is_deleted("a")), (None, true));
    let marked = rows(&rig).0.pop().expect("its row");
    assert!(marked.deleted);
    assert_eq!(marked.view, row.view);
    let command = Command::DeleteArchived { archived: archived_ref(&rig, &row), cancel: false };
    assert_eq!(rig.one(command.clone()), Applied::Refused(Refusal::NotFound));
    rig.store_all();
    assert_eq!(rig.one(command), Applied::Refused(Refusal::Stale));
    assert!(rig.state.is_deleted("a"));
}

#[test]
fn rerun_of_a_cancelled_schedule_does_not_restart_it() {
    let mut rig = StateFixture::new();
    let start = recurring(Overlap::Skip, Some(Timestamp::from_seconds(1_060)));
    let task = created(rig.one(Command::Create(Create { start, ..create("a") })));
    rig.one(Command::Cancel { target: task, key: None });
    let row = rows(&rig).0.pop().expect("its row");
    rig.store_all();
    let retry = rerun_archived(&rig, &row, rerun(RerunKind::RetryLatest, None));
    assert_eq!(rig.one(retry), Applied::Refused(Refusal::NoSuchRun), "it never ran");
    let (_, token) = fired(rig.one(rerun_archived(&rig, &row, rerun(RerunKind::Trigger, None))));
    rig.end(token, AttemptOutcome::Succeeded);
    let row = rows(&rig).0.pop().expect("its row");
    assert_eq!((row.view.status, row.view.next_run_at), (TaskStatus::Succeeded, None));
    assert!(row.view.recurrence.is_some());
}

#[test]
fn stale_history_row_is_refused() {
    let mut rig = StateFixture::new();
    let row = archive(&mut rig, "a", AttemptOutcome::Cancelled);
    let late = rerun_archived(&rig, &row, rerun(RerunKind::Trigger, None));
    let (_, token) = fired(rig.one(rerun_archived(&rig, &row, rerun(RerunKind::Trigger, None))));
    rig.end(token, AttemptOutcome::Succeeded);
    rig.store_all();
    assert_eq!(rig.one(late), Applied::Refused(Refusal::Stale));
    assert_eq!(rig.state.records(), 0);
}

#[test]
fn dedup_entry_confirms_only_the_latest_row() {
    let mut rig = StateFixture::new();
    let row = archive(&mut rig, "a", AttemptOutcome::Cancelled);
    let end = |row: &TaskRow| row.view.finished_at.expect("it has ended");
    let vouches = |rig: &StateFixture, row: &TaskRow| {
        rig.state.has_finished_at("a", row.view.serial, end(row))
    };
    assert!(vouches(&rig, &row));
    assert!(!rig.state.has_finished_at("a", row.view.serial + 1, end(&row)));
    rig.advance(10);
    let (_, token) = fired(rig.one(rerun_archived(&rig, &row, rerun(RerunKind::Trigger, None))));
    rig.end(token, AttemptOutcome::Succeeded);
    let later = rows(&rig).0.pop().expect("its row");
    rig.store_all();
    assert!(vouches(&rig, &later) && !vouches(&rig, &row));
    assert_eq!(
        rig.one(Command::DeleteArchived { archived: archived_ref(&rig, &later), cancel: false }),
        Applied::Done
    );
    rig.store_all();
    assert!(!vouches(&rig, &later), "it was deleted");
}

#[test]
fn rerun_is_refused_after_the_id_is_reused() {
    let mut rig = StateFixture::new();
    let row = archive(&mut rig, "a", AttemptOutcome::Cancelled);
    rig.advance(3_601);
    let late = rerun_archived(&rig, &row, rerun(RerunKind::Trigger, None));
    let task = rig.submit("a");
    assert_eq!(rig.one(late.clone()), Applied::Refused(Refusal::Stale));
    let token = rig.start(task, 1);
    rig.end(token, AttemptOutcome::Succeeded);
    rig.store_all();
    assert_eq!(rig.one(late.clone()), Applied::Refused(Refusal::Stale));
    rig.advance(3_601);
    assert_eq!(rig.state.finished_task("a"), None);
    assert_eq!(rig.one(late), Applied::Refused(Refusal::Stale), "S9: the dedup entry has expired");
}

#[test]
fn only_an_existing_finished_run_can_be_retried() {
    let mut rig = StateFixture::new();
    let target = rig.submit("a");
    let retry = |requested| Command::Trigger { target, rerun: rerun(requested, None) };
    assert_eq!(rig.one(retry(RerunKind::RetryLatest)), Applied::Refused(Refusal::Running));
    let token = rig.start(target, 1);
    assert_eq!(rig.one(retry(RerunKind::RetryLatest)), Applied::Refused(Refusal::Running));
    rig.end(token, AttemptOutcome::Succeeded);
    assert_eq!(
        rig.one(retry(RerunKind::Retry(RunNumber(2)))),
        Applied::Refused(Refusal::NoSuchRun)
    );
    let (_, token) = fired(rig.one(retry(RerunKind::Retry(RunNumber(1)))));
    assert_eq!(rig.one(retry(RerunKind::Retry(RunNumber(1)))), Applied::Refused(Refusal::Running));
    assert_eq!(rig.one(trigger(target, None)), Applied::Refused(Refusal::Running));
    rig.end(token, AttemptOutcome::Failed);
    // The run is in backoff, so a trigger starts it now instead of creating another.
    let (run, _) = fired(rig.one(trigger(target, Some(WORKER))));
    assert_eq!(rig.state.task_of(run), Some(target));
    assert_eq!(rig.state.task_view(target).map(|view| view.runs_count), Some(2));
}

#[test]
fn repeated_request_creates_one_run() {
    let mut rig = StateFixture::new();
    let row = archive(&mut rig, "a", AttemptOutcome::Cancelled);
    let ask = |wish, request| rerun(wish, request);
    let first = rerun_archived(&rig, &row, ask(RerunKind::RetryLatest, Some("r1")));
    let (_, token) = fired(rig.one(first.clone()));
    assert_eq!(rig.one(first.clone()), Applied::Repeated { live: None });
    rig.end(token, AttemptOutcome::Succeeded);
    rig.store_all();
    assert_eq!(rig.one(first), Applied::Repeated { live: None });
    let other = rerun_archived(&rig, &row, ask(RerunKind::Trigger, Some("r1")));
    assert_eq!(rig.one(other), Applied::Refused(Refusal::RequestReused));
    assert_eq!(rig.state.open_attempts().count(), 0);
}

#[test]
fn repeated_cancel_does_not_stop_a_later_run() {
    let mut rig = StateFixture::new();
    let task = rig.submit("a");
    let key = |request, content| Some(RequestId { request, content, is_resend: false });
    let cancel = Command::Cancel { target: task, key: key("c1", 1) };
    assert_eq!(rig.one(cancel.clone()), Applied::Done);
    let retry = Command::Trigger { target: task, rerun: rerun(RerunKind::RetryLatest, None) };
    fired(rig.one(retry));
    assert_eq!(rig.one(cancel), Applied::Repeated { live: None });
    let view = rig.state.task_view(task).expect("task exists");
    assert_eq!(view.status, TaskStatus::Running);
    let other = rig.submit("b");
    let reused = rig.one(Command::Cancel { target: other, key: key("c1", 2) });
    assert_eq!(reused, Applied::Refused(Refusal::RequestReused));
    let own = rig.one(Command::Cancel { target: task, key: key("c2", 1) });
    assert!(matches!(own, Applied::Stopping { .. }), "{own:?}");
}

#[test]
fn repeated_cancel_is_recognized_after_the_task_is_archived() {
    let mut rig = StateFixture::new();
    let task = rig.submit("a");
    let key = |content| Some(RequestId { request: "c1", content, is_resend: false });
    let cancel = |content| Command::Cancel { target: task, key: key(content) };
    assert_eq!(rig.one(cancel(1)), Applied::Done);
    let retry = Command::Trigger { target: task, rerun: rerun(RerunKind::RetryLatest, None) };
    let (_, token) = fired(rig.one(retry));
    rig.end(token, AttemptOutcome::Succeeded);
    rig.store_all();
    assert_eq!(rig.state.records(), 0);
    assert_eq!(rig.state.repeated_request(key(1)), Some(Ok(Applied::Repeated { live: None })));
    assert_eq!(rig.state.repeated_request(key(2)), Some(Err(Refusal::RequestReused)));
    // These commands were planned while the task was still in memory.
    assert_eq!(rig.one(cancel(1)), Applied::Repeated { live: None });
    assert_eq!(rig.one(cancel(2)), Applied::Refused(Refusal::RequestReused));
}

#[test]
fn claimed_request_id_refuses_different_content() {
    let mut rig = StateFixture::new();
    let claim = |content| Command::Claim { request: "r1", content };
    assert_eq!(rig.one(claim(7)), Applied::Done);
    assert_eq!(rig.one(claim(7)), Applied::Repeated { live: None });
    assert_eq!(rig.one(claim(8)), Applied::Refused(Refusal::RequestReused));
    let target = rig.submit("a");
    let trigger = Command::Trigger { target, rerun: rerun(RerunKind::Trigger, Some("r1")) };
    assert_eq!(rig.one(trigger), Applied::Refused(Refusal::RequestReused));
    let long = "r".repeat(crate::limits::REQUEST_ID_BYTES_MAX + 1);
    let malformed = rig.one(Command::Claim { request: &long, content: 7 });
    assert_eq!(malformed, Applied::Refused(Refusal::Malformed));
    rig.advance(3_601);
    assert_eq!(rig.one(claim(8)), Applied::Done, "it is forgotten after its hour");
}

/// During a history outage a task can fail 10,000 times, with 1 MiB of output per attempt.
#[test]
fn manual_retry_moves_only_the_last_attempt() {
    const ATTEMPTS: u16 = 20;
    const OUTPUT: usize = 64 << 10;
    let mut rig = StateFixture::new();
    let often = profile(ATTEMPTS);
    let task = created(rig.run_with(&often, &[Command::Create(create("a"))])[0]);
    let output = alloc::vec![b'x'; OUTPUT];
    for attempt in 1..=ATTEMPTS {
        let token = rig.start(task, attempt);
        let close = close(token, AttemptOutcome::Failed);
        let retryable = attempt < ATTEMPTS;
        rig.one(Command::Close(Close { output: &output, retryable, ..close }));
        rig.advance(10);
    }
    rig.state.begin_snapshot();
    let (_, token) = fired(
        rig.one(Command::Trigger { target: task, rerun: rerun(RerunKind::RetryLatest, None) }),
    );
    let written = rig.state.snapshot_backlog();
    assert!(written < 2 * OUTPUT, "{written} bytes of attempts have changed");
    let batch = rig.state.history_batch(rig.state.stored(), 1_000).expect("there are changes");
    let ended = batch.attempts.iter().filter(|row| row.view.outcome.is_some());
    let of_first = ended.filter(|row| row.run == RunNumber(1) && row.incarnation == task.serial.0);
    assert_eq!(of_first.count(), usize::from(ATTEMPTS));
    rig.end(token, AttemptOutcome::Succeeded);
    rig.store_all();
    assert_eq!(rig.state.records(), 0);
}
