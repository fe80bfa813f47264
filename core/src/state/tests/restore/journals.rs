//! Tests of what a restore does with durable runs.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};

use bytes::Bytes;

use crate::id::{RecordRef, RunNumber, Token};
use crate::member::{LEVEL_2, LEVEL_3};
use crate::spec::durable::{
    EntryKind, EntryState, JournalChanges, JournalEntry, JournalWrite, Suspension,
};
use crate::spec::{AttemptOutcome, Conditions, Overlap, Profile};
use crate::state::outbox::HistoryBatch;
use crate::state::snapshot::SnapshotLoader;
use crate::state::tests::{StateFixture, close, create, created, profile, recurring, trigger};
use crate::state::view::{TaskStatus, TaskView, WaitCode};
use crate::state::{
    Applied, Close, Command, Create, Fire, HistoryPosition, Reconciler, SendEvent, Start, State,
};

pub(super) fn copy(state: &mut State) -> State {
    let mut loader = SnapshotLoader::new();
    state.begin_snapshot();
    loader.push(&state.step_snapshot(usize::MAX).expect("digest matches").data).expect("valid");
    loader.finish().expect("valid snapshot")
}

pub(super) fn submit(rig: &mut StateFixture, start: Start) -> RecordRef {
    let mut conditions = Conditions::default();
    conditions.needs.durable = true;
    let durable = Profile { conditions: conditions.boxed(), ..profile(1) };
    created(rig.run_with(&durable, &[Command::Create(Create { start, ..create("a") })])[0])
}

/// A cluster with the durable task `a`, whose first attempt is open.
pub(super) fn started() -> (StateFixture, RecordRef, Token) {
    let mut rig = StateFixture::new().at_level(LEVEL_3);
    let task = submit(&mut rig, Start::Ready);
    let token = rig.start(task, 1);
    (rig, task, token)
}

fn write(rig: &mut StateFixture, (token, sequence): (Token, u64), entries: Vec<JournalEntry>) {
    let changes = JournalChanges { tasks: Vec::new(), forget: None, entries };
    let write = JournalWrite { token, sequence, changes };
    assert_eq!(rig.one(Command::Write(Box::new(write))), Applied::Done);
}

pub(super) fn step(name: &str) -> JournalEntry {
    JournalEntry::new(name, EntryKind::Step, EntryState::Succeeded, Bytes::new())
}

/// A wait for an event, with a timeout of an hour.
pub(super) fn event(name: &str) -> JournalEntry {
    let pending = JournalEntry::new(name, EntryKind::Event, EntryState::Pending, Bytes::new());
    JournalEntry { after_ms: Some(3_600_000), ..pending }
}

pub(super) fn suspend(rig: &mut StateFixture, token: Token, name: &str) {
    let suspension = Some(Suspension::Awaits(name));
    rig.one(Command::Close(Close { suspension, ..close(token, AttemptOutcome::Interrupted) }));
}

pub(super) fn send(rig: &mut StateFixture, target: RecordRef, name: &str) -> Applied {
    let event = SendEvent { target, run: None, name, value: b"", if_waiting: false, key: None };
    rig.one(Command::SendEvent(event))
}

/// Restores a backup with the whole history of `lost`, and returns the warnings too.
pub(super) fn restore(backup: State, lost: &StateFixture) -> (StateFixture, String) {
    restore_from(backup, lost, |_| {})
}

/// Like [`restore`], with a history from which `damage` has removed rows.
pub(super) fn restore_from(
    backup: State,
    lost: &StateFixture,
    damage: impl FnOnce(&mut HistoryBatch),
) -> (StateFixture, String) {
    let mut rows = lost.state.history_batch(0, 1_000).expect("there are changes");
    // The database has no token in a task's row.
    rows.tasks.iter_mut().flat_map(|row| &mut row.view.last_run).for_each(|run| run.token = None);
    damage(&mut rows);
    let found = HistoryPosition { epoch: 5, through: rows.through, token: 99 };
    let mut recall = Reconciler::begin(backup, found, lost.at).expect("valid position");
    for task in &rows.tasks {
        let own = rows.attempts.iter().filter(|it| it.task_id == task.view.id).cloned();
        recall.add_task(task.clone(), &rows.runs, &Vec::from_iter(own)).expect("valid row");
    }
    for id in recall.take_expected(usize::MAX).keys() {
        if rows.tasks.iter().all(|row| row.view.id != *id) {
            recall.add_missing(id);
        }
    }
    for run in recall.durable_runs() {
        let own = rows
            .journal
            .iter()
            .filter(|row| (row.change.incarnation, row.change.run) == (run.incarnation, run.run));
        own.for_each(|row| recall.add_journal_row(row));
    }
    let (mut state, report) = recall.finish("").expect("valid state");
    assert!(
        rows.journal.iter().all(|row| row.number < report.gap && report.gap <= state.changes())
    );
    let (index, state) = (state.applied_index(), copy(&mut state));
    let rig = StateFixture { state, index, at: lost.at, changes: Default::default() };
    (rig, report.lines().join("\n"))
}

pub(super) fn view(rig: &StateFixture) -> (RecordRef, TaskView) {
    let task = rig.state.find("a").expect("it is restored");
    (task, rig.state.task_view(task).expect("it is restored"))
}

#[test]
fn run_whose_task_row_did_not_change_is_paused_and_its_attempt_is_closed() {
    let (mut lost, _, token) = started();
    write(&mut lost, (token, 1), vec![step("before")]);
    let backup = copy(&mut lost.state);
    write(&mut lost, (token, 2), Vec::from_iter((1..=7).map(|it| step(&format!("s{it}")))));
    let (restored, warnings) = restore(backup, &lost);
    let note = "paused by a restore because the journal of run 1 changed after the backup; steps \
                that would run again: s1, s2, s3, s4, s5 and 2 more";
    assert_eq!(warnings, format!("task a: {note}; cancel the run, or resume the task"));
    let (task, view) = view(&restored);
    assert_eq!((view.status, &*view.paused.expect("paused").note), (TaskStatus::Waiting, note));
    assert_eq!(restored.state.open_attempts().count(), 0);
    assert_eq!(restored.state.journal_of(task), Some(vec![step("before")]));
}

#[test]
fn run_created_after_the_backup_is_paused() {
    let (mut lost, _, token) = started();
    write(&mut lost, (token, 1), vec![step("charge"), event("approval")]);
    suspend(&mut lost, token, "approval");
    let (mut restored, warnings) = restore(StateFixture::new().at_level(LEVEL_3).state, &lost);
    assert!(warnings.contains("run again: charge; cancel"), "{warnings}");
    let (target, _) = view(&restored);
    assert_eq!(restored.state.journal_of(target), Some(Vec::new()));
    restored.one(Command::Resume { target, resume_point: None });
    let run = view(&restored).1.last_run.expect("it has a run");
    assert_eq!((run.status, run.attempts), (TaskStatus::Ready, 1));
}

#[test]
fn only_events_that_the_backup_lacks_are_reported_as_lost() {
    let (mut lost, task, token) = started();
    send(&mut lost, task, "kept");
    let backup = copy(&mut lost.state);
    write(&mut lost, (token, 1), vec![event("kept"), event("poll/1/taken")]);
    send(&mut lost, task, "taken");
    send(&mut lost, task, "buffered");
    let (_, warnings) = restore(backup, &lost);
    assert!(warnings.contains("events that were lost: buffered, taken; cancel"), "{warnings}");
}

#[test]
fn recreated_run_with_an_unchanged_journal_keeps_waiting() {
    let (mut lost, task, token) = started();
    write(&mut lost, (token, 1), vec![step("charge"), event("approval")]);
    let backup = copy(&mut lost.state);
    suspend(&mut lost, token, "approval");
    let suspended = copy(&mut lost.state);
    assert_eq!(restore(backup, &lost).1, "");
    lost.one(Command::Pause { target: task, note: "" });
    lost.one(Command::Resume { target: task, resume_point: None });
    for (backup, is_sent) in [(suspended, true), (copy(&mut lost.state), false)] {
        let (mut restored, warnings) = restore(backup, &lost);
        let (task, before) = view(&restored);
        assert_eq!((&*warnings, before.wait.map(|it| it.code)), ("", Some(WaitCode::Event)));
        match is_sent {
            true => drop(send(&mut restored, task, "approval")),
            false => restored.advance(3_600),
        }
        assert_eq!(view(&restored).1.status, TaskStatus::Ready);
    }
}

#[test]
fn failures_before_the_latest_entry_use_no_retry_after_a_restore() {
    let (mut lost, task, token) = started();
    lost.end(token, AttemptOutcome::Failed);
    lost.advance(10);
    let token = lost.start(task, 2);
    write(&mut lost, (token, 1), vec![event("approval")]);
    let backup = copy(&mut lost.state);
    suspend(&mut lost, token, "approval");
    let (restored, _) = restore(backup, &lost);
    assert_eq!(restored.state.one_off_run(view(&restored).0).map(|run| run.retries), Some(0));
}

#[test]
fn schedule_is_paused_and_its_manual_run_is_cancelled() {
    let mut lost = StateFixture::new().at_level(LEVEL_3);
    let (fire_time, next) = (lost.at, Some(lost.at.plus_micros(60_000_000)));
    let target = submit(&mut lost, recurring(Overlap::Allow, Some(fire_time)));
    let (revision, skip, also_missed, open) = (lost.state.revision_of(target), None, 0, None);
    let is_backfill = false;
    let fire = Fire {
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
    };
    lost.run(&[Command::Fire(fire), trigger(target, None)]);
    let tokens = [1, 2].map(|run| {
        let run = lost.state.live_run(target, RunNumber(run)).expect("it is unfinished");
        lost.start(run, 1)
    });
    let backup = copy(&mut lost.state);
    for token in tokens {
        write(&mut lost, (token, 1), vec![step("charge")]);
    }
    let (restored, warnings) = restore(backup, &lost);
    assert!(warnings.contains("cancelled a manual run because the journal of run 2"), "{warnings}");
    let (task, view) = view(&restored);
    let runs = Vec::from_iter(restored.state.run_views(task).iter().map(|run| run.status));
    assert_eq!(runs, [TaskStatus::Waiting, TaskStatus::Cancelled]);
    assert!(view.paused.is_some_and(|pause| pause.note.contains("run 1")));
}

#[test]
fn backup_of_level_2_keeps_a_durable_task_from_history() {
    let mut lost = StateFixture::new().at_level(LEVEL_3);
    submit(&mut lost, Start::Ready);
    let (restored, warnings) = restore(StateFixture::new().at_level(LEVEL_2).state, &lost);
    let task = view(&restored).1;
    assert_eq!((task.status, &*warnings), (TaskStatus::Ready, ""));
    assert!(task.profile.conditions().needs.durable);
}

#[test]
fn run_that_got_an_event_and_became_plain_is_paused_at_every_level() {
    let mut lost = StateFixture::new().at_level(LEVEL_3);
    let task = submit(&mut lost, Start::Ready);
    send(&mut lost, task, "approval");
    let plain = Command::Update(crate::state::tests::edit(&lost, task, create("a")).into());
    assert_eq!(lost.run_with(&profile(1), &[plain]), [Applied::Done]);
    for level in [LEVEL_2, LEVEL_3] {
        let (restored, warnings) = restore(StateFixture::new().at_level(level).state, &lost);
        assert!(warnings.contains("events that were lost: approval"), "{level:?}: {warnings}");
        assert!(view(&restored).1.paused.is_some());
        let rows = restored.state.history_batch(restored.state.stored(), 100).expect("it changed");
        assert_eq!(rows.journal.len(), 1);
    }
}

/// The divergences after a restore of a run whose attempts end with `errors`, the first of them
/// before the backup. "failed" is a failure, "open" has not ended, and any other is a divergence.
fn restored_divergences(is_scheduled: bool, errors: &[&str]) -> Vec<String> {
    let mut lost = StateFixture::new().at_level(LEVEL_3);
    let later = lost.at.plus_micros(3_600_000_000);
    let start = if is_scheduled { recurring(Overlap::Allow, Some(later)) } else { Start::Ready };
    let task = submit(&mut lost, start);
    if is_scheduled {
        lost.one(trigger(task, None));
    }
    let run = lost.state.live_run(task, RunNumber(1)).unwrap_or(task);
    let end = |lost: &mut StateFixture, attempt, error| {
        let token = lost.start(run, attempt);
        if attempt == 1 {
            write(lost, (token, 1), vec![step("reserve")]);
        }
        let (outcome, suspension) = match error {
            "open" => return,
            "failed" => (AttemptOutcome::Failed, None),
            _ => (AttemptOutcome::Interrupted, Some(Suspension::Diverged)),
        };
        lost.one(Command::Close(Close { suspension, error, ..close(token, outcome) }));
    };
    end(&mut lost, 1, errors[0]);
    let backup = copy(&mut lost.state);
    for (attempt, error) in (2..).zip(errors[1..].iter().copied()) {
        lost.advance(300);
        end(&mut lost, attempt, error);
    }
    let (restored, _) = restore(backup, &lost);
    restored.state.troubled_journals().map(|it| it.diverged.into()).collect()
}

#[test]
fn restored_divergence_is_that_of_the_latest_attempt() {
    for is_scheduled in [false, true] {
        let restored = |errors| restored_divergences(is_scheduled, errors);
        assert_eq!(restored(&["old"]), ["old"]);
        assert_eq!(restored(&["old", "failed"]), [""; 0]);
        assert_eq!(restored(&["old", "new", "failed"]), [""; 0]);
        assert_eq!(restored(&["old", "failed", "new"]), ["new"]);
        assert_eq!(restored(&["old", "new", "open"]), ["new"]);
        assert_eq!(restored(&["failed", "new"]), ["new"]);
    }
}
