//! Tests of reconciliation after a restore, for cases that the newer history rows alone do not
//! settle.

use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;

use crate::id::{RunNumber, Token};
use crate::spec::AttemptOutcome::Succeeded;
use crate::spec::{Conditions, Profile};
use crate::state::outbox::TaskRow;
use crate::state::tests::edits::{every, minutely};
use crate::state::tests::{StateFixture, WORKER, create, created, edit, profile, trigger};
use crate::state::view::PauseView;
use crate::state::{
    Applied, Command, Create, HistoryPosition, Reconciler, Rerun, Start, UncommittedTail,
};

const DAY: Duration = Duration::from_secs(86_400);

fn with(conditions: Conditions) -> Profile {
    Profile { conditions: conditions.boxed(), ..profile(0) }
}

fn rows(rig: &StateFixture) -> Vec<TaskRow> {
    rig.state.history_batch(0, 100).expect("there are changes").tasks
}

/// Restores a backup one day later, and reconciles it with these rows.
fn restored(backup: StateFixture, rows: &[TaskRow]) -> StateFixture {
    let found = HistoryPosition { epoch: 5, through: 50, token: 9 };
    let mut recall =
        Reconciler::begin(backup.state, found, backup.at + DAY).expect("valid position");
    for row in rows {
        recall.add_task(row.clone(), &[], &[]).expect("valid row");
    }
    let row = |id: &str| rows.iter().map(|row| &row.view).find(|view| *view.id == *id);
    for view in recall.wanted().iter().filter_map(|id| row(id)) {
        recall.add_lookup(view);
    }
    for id in recall.take_expected(usize::MAX).keys().filter(|id| row(id).is_none()) {
        recall.add_missing(id);
    }
    StateFixture { state: recall.finish("").expect("valid state").0, ..backup }
}

#[test]
fn task_whose_row_was_deleted_is_paused_whatever_the_backup_retains() {
    let mut backup = StateFixture::new();
    backup.run(&["waits", "swept"].map(|id| Command::Create(create(id))));
    let rows = rows(&backup);
    let rig = restored(backup, &rows[..1]);
    let paused = |id| rig.state.task_view(rig.state.find(id)?)?.paused;
    assert_eq!(["waits", "swept"].map(|id| paused(id).is_some()), [false, true]);
}

#[test]
fn schedule_that_was_paused_after_its_end_finishes_with_a_warning() {
    let (backup, mut lost) = (StateFixture::new(), StateFixture::new());
    minutely(&mut lost);
    let mut row = rows(&lost).remove(0);
    row.view.recurrence.as_mut().expect("it recurs").details.ends_at = row.view.next_run_at.take();
    row.view.paused = Some(PauseView { since: lost.at + DAY / 2, note: "".into() });
    let found = HistoryPosition { epoch: 5, through: 50, token: 9 };
    let mut recall =
        Reconciler::begin(backup.state, found, backup.at + DAY).expect("valid position");
    recall.add_task(row, &[], &[]).expect("valid row");
    let warnings = recall.finish("").expect("valid state").1.lines();
    let is_warning = |line: &str| line.starts_with("task r: it was paused after its last fire");
    assert!(warnings.iter().any(|line| is_warning(line)), "{warnings:?}");
}

#[test]
fn upstream_that_finished_before_the_backup_is_resolved() {
    let [mut backup, mut lost] = [(); 2].map(|()| {
        let mut rig = StateFixture::new();
        let first = created(rig.one(Command::Create(create("first"))));
        let token = rig.start(first, 1);
        rig.end(token, Succeeded);
        rig
    });
    backup.store_all();
    backup.at = backup.at + DAY;
    backup.run(&[]);
    let later = Create { start: Start::At(lost.at + 9 * DAY), ..create("later") };
    let after = with(Conditions { after: vec!["first".into()], ..Conditions::default() });
    lost.run_with(&after, &[Command::Create(later)]);
    assert_eq!(restored(backup, &rows(&lost)).status("later"), "waiting");
}

#[test]
fn task_that_reuses_an_upstream_id_is_not_awaited() {
    let (backup, mut lost) = (StateFixture::new(), StateFixture::new());
    let [first, _] = ["first", "gate"].map(|id| lost.submit(id));
    let after =
        with(Conditions { after: vec!["first".into(), "gate".into()], ..Conditions::default() });
    lost.run_with(&after, &[Command::Create(create("later"))]);
    lost.one(Command::Delete { target: first, cancel: false });
    let other = lost.submit("first");
    let rig = restored(backup, &Vec::from_iter(rows(&lost).into_iter().filter(|row| !row.deleted)));
    let other = rig.state.find("first").filter(|task| task.serial == other.serial);
    assert_eq!(other.map(|task| rig.state.dependents_len(task)), Some(0));
}

#[test]
fn rerun_whose_upstream_was_deleted_does_not_start_to_wait() {
    for status in ["ready", "running"] {
        let mut backup = StateFixture::new();
        let first = backup.submit("first");
        let after = with(Conditions { after: vec!["first".into()], ..Conditions::default() });
        backup.run_with(&after, &[Command::Create(create("later"))]);
        backup.one(Command::Delete { target: first, cancel: false });
        let later = backup.state.find("later").expect("it is not stored yet");
        let Applied::Fired { run: Some(run), .. } = backup.one(trigger(later, None)) else {
            panic!("it runs again");
        };
        if status == "running" {
            backup.start(run, 1);
        }
        assert_eq!(backup.status("later"), status);
        let found = HistoryPosition { epoch: 5, through: 0, token: 9 };
        let recall = Reconciler::begin(backup.state, found, backup.at).expect("valid position");
        let (state, report) = recall.finish("").expect("valid state");
        assert_eq!(report.lines(), [""; 0]);
        assert_eq!(StateFixture { state, ..backup }.status("later"), status);
    }
}

#[test]
fn run_finished_in_history_stays_finished_at_any_change_number() {
    let [mut deposed, mut successor] = [(); 2].map(|()| {
        let mut rig = StateFixture::new();
        let task = minutely(&mut rig);
        rig.one(trigger(task, Some(WORKER)));
        rig
    });
    let task = successor.state.find("r").expect("task exists");
    successor.end(Token(1), Succeeded);
    deposed.run(&["a", "b", "c", "d"].map(|id| Command::Create(create(id))));
    for _ in 0..4 {
        successor.one(trigger(task, None));
    }
    let mut batch = successor.state.history_batch(0, 100).expect("there are changes");
    let found = HistoryPosition { epoch: 5, through: 50, token: 9 };
    let after = deposed.state.changes();
    let mut recall =
        Reconciler::begin(deposed.state, found, deposed.at + DAY).expect("valid position");
    assert!(batch.runs[0].number <= after && batch.tasks[0].number > after);
    recall.add_task(batch.tasks.remove(0), &batch.runs, &batch.attempts).expect("valid row");
    let state = recall.finish("").expect("valid state").0;
    let task = state.find("r").expect("task restored");
    assert_eq!(state.live_run(task, RunNumber(1)), None);
}

#[test]
fn old_payload_does_not_run_under_a_new_type() {
    let [backup, mut lost] = [(); 2].map(|()| {
        let mut rig = StateFixture::new();
        let task = minutely(&mut rig);
        let rerun = Rerun { payload: Some(b"rm -r /"), open: Some(WORKER), ..Rerun::default() };
        rig.one(Command::Trigger { target: task, rerun });
        rig
    });
    let task = lost.state.find("r").expect("task exists");
    let new = edit(&lost, task, Create { start: every(60, 1_060), ..create("r") });
    let command = Profile { kind: "shell".into(), ..profile(3) };
    assert_eq!(lost.run_with(&command, &[Command::Update(new.into())]), [Applied::Done]);
    let rig = restored(backup, &rows(&lost));
    let task = rig.state.find("r").expect("task restored");
    assert_eq!(rig.state.profile_of(task).map(|it| &*it.kind), Some("shell"));
    let run = rig.state.live_run(task, RunNumber(1)).expect("its attempt is open");
    assert_ne!(rig.state.records.payload_of(run.slot), b"rm -r /");
}

#[test]
fn history_contradicts_a_deposed_leaders_tail() {
    let (mut deposed, mut successor) = (StateFixture::new(), StateFixture::new());
    let mut tail = UncommittedTail::starting_after(&deposed.state);
    deposed.one(Command::Create(create("never-accepted")));
    tail.push(&deposed.state);
    successor.at = successor.at + Duration::from_secs(1);
    let task = created(successor.one(Command::Create(create("accepted"))));
    assert!(!tail.is_contradicted_by(&rows(&deposed)[0], &deposed.state));
    assert!(tail.is_contradicted_by(&rows(&successor)[0], &deposed.state));
    successor.start(task, 1);
    assert!(tail.is_contradicted_by(&rows(&successor)[0], &deposed.state), "by its serial");
}

#[test]
fn tail_is_contradicted_when_the_successor_reuses_a_timestamp() {
    let (mut deposed, mut successor) = (StateFixture::new(), StateFixture::new());
    let mut tail = UncommittedTail::starting_after(&deposed.state);
    deposed.run(&[]);
    tail.push(&deposed.state);
    deposed.at = deposed.at + Duration::from_secs(1);
    deposed.one(Command::Create(create("never-accepted")));
    tail.push(&deposed.state);
    successor.one(Command::Create(create("accepted")));
    assert!(tail.is_contradicted_by(&rows(&successor)[0], &deposed.state));
}

#[test]
fn tail_is_contradicted_by_a_delete_or_an_audit_entry() {
    let (mut deposed, mut successor) = (StateFixture::new(), StateFixture::new());
    let [target, _] = [&mut deposed, &mut successor].map(|rig| rig.submit("purge"));
    let mut tail = UncommittedTail::starting_after(&deposed.state);
    successor.one(Command::Delete { target, cancel: false });
    deposed.at = deposed.at + Duration::from_secs(1);
    deposed.submit("never-accepted");
    tail.push(&deposed.state);
    let row = rows(&successor).remove(0);
    assert!(row.deleted && tail.is_contradicted_by(&row, &deposed.state));
    assert!(!tail.is_contradicted_by(&row, &successor.state), "had the tail deleted it");
    assert!(tail.is_contradicted_by_audit(row.number, successor.at));
    assert!(!tail.is_contradicted_by_audit(row.number, deposed.at));
}

#[test]
fn deleting_a_running_task_in_the_tail_is_no_contradiction() {
    let mut rig = StateFixture::new();
    let target = rig.submit("long");
    rig.start(target, 1);
    let mut tail = UncommittedTail::starting_after(&rig.state);
    rig.one(Command::Delete { target, cancel: true });
    tail.push(&rig.state);
    let row = rows(&rig).remove(0);
    assert!(row.deleted && !tail.is_contradicted_by(&row, &rig.state));
}
