//! Tests of what a restore does with children and compensations.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;

use super::journals::{
    copy, event, restore, restore_from, send, started, step, submit, suspend, view,
};
use crate::api::RecentFailures;
use crate::id::{RecordRef, RunNumber, Token};
use crate::member::{LEVEL_2, LEVEL_3};
use crate::spec::AttemptOutcome::{self, Failed, Succeeded};
use crate::spec::durable::child::encode_with_payload;
use crate::spec::durable::{EntryKind, EntryState, JournalChanges, JournalEntry, JournalWrite};
use crate::spec::workflows::steps::StepTask;
use crate::state::tests::{StateFixture, close, profile, trigger};
use crate::state::view::{TaskStatus, WaitCode};
use crate::state::{
    Applied, Close, Command, JournalCopy, OriginalRun, Rerun, RerunKind, Start, State,
};

fn write(rig: &mut StateFixture, (token, sequence): (Token, u64), entries: Vec<JournalEntry>) {
    let payload = Bytes::new();
    let task = StepTask { priority: 5, profile: profile(0), payload, reused_result: None };
    let tasks = vec![encode_with_payload(&task, b"")];
    let write =
        JournalWrite { token, sequence, changes: JournalChanges { tasks, forget: None, entries } };
    assert_eq!(rig.one(Command::Write(Box::new(write))), Applied::Done);
}

fn child(name: &str) -> JournalEntry {
    JournalEntry::new(name, EntryKind::Child, EntryState::Pending, Bytes::new())
}

fn undo(name: &str) -> JournalEntry {
    JournalEntry { kind: EntryKind::Undo, ..step(name) }
}

/// The unfinished children and compensations, with the names of their entries.
fn unfinished(state: &State) -> Vec<(String, RecordRef)> {
    let mut tasks = Vec::new();
    state.walk_tasks(0, usize::MAX, |task| {
        let view = state.task_brief(task).filter(|it| !it.status.is_terminal());
        tasks.extend(view.and_then(|it| Some((it.name.strip_prefix("a~")?.into(), task))));
        true
    });
    tasks
}

fn names(rig: &StateFixture) -> Vec<String> {
    unfinished(&rig.state).into_iter().map(|(name, _)| name).collect()
}

fn find(rig: &StateFixture, name: &str) -> RecordRef {
    unfinished(&rig.state).into_iter().find(|it| it.0 == name).expect("it is unfinished").1
}

/// Runs a child or a compensation, whose result is its name.
fn run(rig: &mut StateFixture, name: &str, outcome: AttemptOutcome) {
    let token = rig.start(find(rig, name), 1);
    rig.one(Command::Close(Close { output: name.as_bytes(), ..close(token, outcome) }));
}

fn resumed((mut rig, warnings): (StateFixture, String)) -> (StateFixture, String) {
    rig.one(Command::SetQueuePause { queue: "", pause: None });
    (rig, warnings)
}

fn entry(rig: &StateFixture, name: &str) -> (EntryState, Bytes) {
    let journal = rig.state.journal_of(view(rig).0).expect("it is durable");
    let entry = journal.into_iter().find(|it| *it.name == *name).expect("it is recorded");
    (entry.state, entry.value)
}

#[test]
fn children_of_the_backup_get_their_outcomes_or_continue() {
    let (mut lost, _, token) = started();
    write(&mut lost, (token, 1), vec![child("m/0"), child("m/1"), child("m/2"), child("m/3")]);
    let running = copy(&mut lost.state);
    suspend(&mut lost, token, "m");
    let suspended = copy(&mut lost.state);
    run(&mut lost, "m/0", Succeeded);
    run(&mut lost, "m/1", Failed);
    let target = find(&lost, "m/2");
    lost.one(Command::Pause { target, note: "" });
    lost.one(Command::Resume { target, resume_point: None });
    for backup in [running, suspended] {
        let (mut restored, warnings) = resumed(restore(backup, &lost));
        assert_eq!(warnings, "");
        assert_eq!(entry(&restored, "m/0"), (EntryState::Succeeded, "m/0".into()));
        assert_eq!(entry(&restored, "m/1").0, EntryState::Failed);
        run(&mut restored, "m/2", Succeeded);
        run(&mut restored, "m/3", Succeeded);
        assert_eq!(entry(&restored, "m/2"), (EntryState::Succeeded, "m/2".into()));
        assert_eq!(restored.status("a"), "ready");
    }
}

#[test]
fn child_whose_outcome_is_lost_fails_and_its_parent_is_paused() {
    let (mut lost, _, token) = started();
    write(&mut lost, (token, 1), vec![child("ship")]);
    suspend(&mut lost, token, "ship");
    let backup = copy(&mut lost.state);
    run(&mut lost, "ship", Succeeded);
    let (restored, warnings) = restore_from(backup, &lost, |rows| rows.journal.clear());
    assert!(warnings.contains("failed because their outcome was lost: ship;"), "{warnings}");
    assert_eq!(entry(&restored, "ship").0, EntryState::Failed);
    assert_eq!(view(&restored).1.wait.map(|it| it.code), Some(WaitCode::PausedTask));
}

#[test]
fn backup_of_level_3_takes_an_error_class_from_history() {
    let (mut lost, _, token) = started();
    write(&mut lost, (token, 1), vec![child("ship")]);
    suspend(&mut lost, token, "ship");
    let backup = copy(&mut lost.state);
    let mut lost = lost.at_level(crate::member::LEVEL_4);
    let token = lost.start(find(&lost, "ship"), 1);
    lost.one(Command::Close(Close { error_class: "Declined", ..close(token, Failed) }));
    let (restored, _) = restore(backup, &lost);
    for rig in [&lost, &restored] {
        let journal = rig.state.journal_of(view(rig).0).expect("it is durable");
        assert_eq!((journal[0].state, &*journal[0].error_class), (EntryState::Failed, "Declined"));
    }
}

#[test]
fn race_keeps_its_winner() {
    let (mut lost, task, token) = started();
    let race = JournalEntry { kind: EntryKind::First, ..event("race") };
    write(&mut lost, (token, 1), vec![race, child("race/job"), event("race/stop")]);
    suspend(&mut lost, token, "race");
    let backup = copy(&mut lost.state);
    send(&mut lost, task, "stop");
    let (restored, warnings) = restore(backup, &lost);
    assert_eq!(entry(&restored, "race"), (EntryState::Succeeded, "stop".into()));
    assert_eq!(entry(&restored, "race/job").0, EntryState::Cancelled);
    assert_eq!((&*warnings, &*restored.status("a")), ("", "ready"));
}

#[test]
fn later_children_are_cancelled_and_named() {
    let (mut lost, _, token) = started();
    let backup = copy(&mut lost.state);
    write(&mut lost, (token, 1), vec![undo("refund"), child("charge"), child("ship")]);
    run(&mut lost, "charge", Succeeded);
    let (restored, warnings) = restore(backup, &lost);
    let expected = [
        "children that would run again: charge, ship; compensations that are not registered until \
         it continues: refund; cancel",
        "task a: a restore cancelled the tasks that no restored run waits for: a~child.3",
    ];
    assert!(expected.iter().all(|it| warnings.contains(it)), "{warnings}");
    assert!(view(&restored).1.paused.is_some() && names(&restored).is_empty());

    let (restored, warnings) = restore(StateFixture::new().at_level(LEVEL_2).state, &lost);
    assert!(expected.iter().all(|it| warnings.contains(it)), "{warnings}");
    assert!(view(&restored).1.paused.is_some() && names(&restored).is_empty());
}

#[test]
fn each_compensation_runs_once_whenever_the_backup_was_taken_and_the_cluster_was_lost() {
    let saga: [fn(&mut StateFixture, Token); 7] = [
        |rig, token| write(rig, (token, 1), vec![undo("one")]),
        |rig, token| write(rig, (token, 2), vec![undo("two"), undo("three"), child("job")]),
        |rig, token| suspend(rig, token, "job"),
        |rig, _| _ = rig.one(Command::Cancel { target: view(rig).0, key: None }),
        |rig, _| run(rig, "three", Succeeded),
        |rig, _| run(rig, "two", Failed),
        |rig, _| run(rig, "one", Succeeded),
    ];
    for lost_at in 4..=6 {
        for backup_at in 0..=lost_at {
            let (mut lost, _, token) = started();
            saga[..backup_at].iter().for_each(|act| act(&mut lost, token));
            let backup = copy(&mut lost.state);
            saga[backup_at..lost_at].iter().for_each(|act| act(&mut lost, token));
            let (mut restored, warnings) = resumed(restore(backup, &lost));
            assert_eq!(warnings, "", "{backup_at} {lost_at}");
            for act in &saga[lost_at..] {
                assert_eq!(names(&restored).len(), 1, "{backup_at} {lost_at}");
                act(&mut restored, token);
            }
            assert_eq!(restored.status("a"), "cancelled compensation failed: two");
        }
    }
}

#[test]
fn returned_run_waits_for_its_child_and_succeeds() {
    let (mut lost, task, token) = started();
    write(&mut lost, (token, 1), vec![undo("refund"), child("job")]);
    lost.end(token, Succeeded);
    let (untouched, recreated) = (copy(&mut lost.state), copy(&mut lost.state));
    let (mut restored, warnings) = resumed(restore(untouched, &lost));
    run(&mut restored, "job", Succeeded);
    assert_eq!((&*warnings, &*restored.status("a")), ("", "succeeded"));

    lost.one(Command::Pause { target: task, note: "" });
    lost.one(Command::Resume { target: task, resume_point: None });
    let (mut restored, warnings) = resumed(restore(recreated, &lost));
    let replay = restored.start(view(&restored).0, 2);
    restored.end(replay, Succeeded);
    assert_eq!(restored.status("a"), "waiting");
    run(&mut restored, "job", Succeeded);
    assert_eq!((&*warnings, &*restored.status("a")), ("", "succeeded"));
}

#[test]
fn run_that_may_have_finished_does_not_compensate() {
    let (mut lost, task, token) = started();
    write(&mut lost, (token, 1), vec![undo("one"), undo("two")]);
    suspend(&mut lost, token, "nothing");
    lost.one(Command::Cancel { target: task, key: None });
    let backup = copy(&mut lost.state);
    let (restored, warnings) =
        restore_from(backup, &lost, |rows| rows.tasks.retain(|row| *row.view.id != *"a"));
    assert!(warnings.contains("dropped the compensations one, two of run 1"), "{warnings}");
    assert!(names(&restored).is_empty() && restored.status("a") == "cancelled");
}

#[test]
fn manual_run_that_the_restore_cancels_does_not_compensate() {
    let mut lost = StateFixture::new().at_level(LEVEL_3);
    let task = submit(&mut lost, Start::Ready);
    lost.one(Command::Cancel { target: task, key: None });
    lost.one(trigger(task, None));
    let token = lost.start(lost.state.live_run(task, RunNumber(2)).expect("it is unfinished"), 1);
    write(&mut lost, (token, 1), vec![undo("one"), child("job")]);
    let backup = copy(&mut lost.state);
    write(&mut lost, (token, 2), vec![undo("two")]);
    let (restored, warnings) = restore(backup, &lost);
    assert!(warnings.contains("dropped the compensations one, two of run 2"), "{warnings}");
    assert!(names(&restored).is_empty() && restored.status("a") == "cancelled");
}

#[test]
fn retry_from_after_the_backup_does_not_start_without_its_journal() {
    let (mut lost, target, token) = started();
    write(&mut lost, (token, 1), vec![step("charge")]);
    lost.one(Command::Close(Close { retryable: false, ..close(token, Failed) }));
    let backup = copy(&mut lost.state);
    let mut journal = JournalCopy::new(crate::state::Repeat::Failed);
    lost.state.journal_changes_after(0).for_each(|(_, row)| journal.add(row));
    let journal = &journal
        .finish(crate::state::CopyTarget { is_latest: true, key_run: None, payload: None })
        .expect("it is complete");
    let scheduled_for = view(&lost).1.last_run.expect("it has run").scheduled_for;
    let original = OriginalRun {
        run: RunNumber(1),
        scheduled_for,
        moved_from: None,
        payload: None,
        revision: 1,
        journal,
    };
    let rerun =
        Rerun { kind: RerunKind::RetryLatest, original: Some(original), ..Rerun::default() };
    lost.one(Command::Trigger { target, rerun });
    let (restored, warnings) = restore(backup, &lost);
    assert!(warnings.contains("run 2 cannot be continued"), "{warnings}");
    assert_eq!(view(&restored).1.status, TaskStatus::Skipped);
}

#[test]
fn one_failed_compensation_is_a_trouble_and_its_ending_run_is_not_retrying() {
    let (mut rig, task, token) = started();
    write(&mut rig, (token, 1), vec![undo("one"), undo("two"), undo("three")]);
    rig.one(Command::Close(Close { retryable: false, ..close(token, Failed) }));
    assert!(rig.state.one_off_run(task).is_some_and(|run| run.is_live && run.is_suspended));
    let mut recent = RecentFailures::default();
    for (name, outcome) in [("three", Failed), ("two", Succeeded)] {
        run(&mut rig, name, outcome);
        recent.record(&rig.state, &rig.changes);
        let failing = recent.failing(rig.at, &rig.state);
        assert_eq!(Vec::from_iter(failing.iter().map(|it| it.failed)), [1]);
    }
}
