//! Tests of reconciliation with a history database in which a task's row is newer than the rows of
//! its runs and attempts.

use alloc::string::String;
use alloc::vec::Vec;

use crate::id::{RecordRef, RunNumber, Token};
use crate::spec::AttemptOutcome::{Failed, Succeeded};
use crate::spec::{Conditions, Profile, WorkerRequirements};
use crate::state::outbox::HistoryBatch;
use crate::state::tests::edits::{every, minutely};
use crate::state::tests::{StateFixture, WORKER, create, created, edit, profile, trigger};
use crate::state::view::{TaskStatus, TaskView};
use crate::state::{Applied, Command, Create, Fire, HistoryPosition, Reconciler, State};

/// Waits a minute and fires the schedule. Returns the new run.
fn fire(rig: &mut StateFixture, target: RecordRef, is_last: bool) -> RecordRef {
    rig.advance(60);
    let next = (!is_last).then(|| rig.at.plus_micros(60_000_000));
    let (revision, fire_time) = (rig.state.revision_of(target), rig.at);
    let (skip, also_missed, open, is_backfill) = (None, 0, None, false);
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
    match rig.one(Command::Fire(fire)) {
        Applied::Fired { run: Some(run), .. } => run,
        other => panic!("it does not run: {other:?}"),
    }
}

fn succeed(rig: &mut StateFixture, run: RecordRef) {
    let token = rig.start(run, 1);
    rig.end(token, Succeeded);
}

fn rows(rig: &StateFixture) -> HistoryBatch {
    rig.state.history_batch(0, 100).expect("there are changes")
}

/// A restored state with the task `r`.
struct Restored {
    state: State,
    warnings: String,
}

impl Restored {
    /// Restores an empty backup with the task rows of `lost`, and the other rows of `older`.
    fn of(lost: &StateFixture, older: &HistoryBatch) -> Self {
        let found = HistoryPosition { epoch: 5, through: older.through, token: 9 };
        let backup = StateFixture::new().state;
        let mut recall = Reconciler::begin(backup, found, lost.at).expect("valid position");
        let task = rows(lost).tasks.into_iter().find(|row| &*row.view.id == "r");
        recall.add_task(task.expect("a row"), &older.runs, &older.attempts).expect("valid row");
        let (state, report) = recall.finish("").expect("valid state");
        Self { state, warnings: report.lines().join("\n") }
    }

    fn task(&self) -> TaskView {
        self.state.find("r").and_then(|task| self.state.task_view(task)).expect("it is restored")
    }

    /// The status and attempts of run 1, as history gets them.
    fn first_run(&self) -> Option<(TaskStatus, u16)> {
        let runs = self.state.history_batch(self.state.stored(), 100)?.runs;
        let first = runs.into_iter().find(|row| row.view.run == RunNumber(1));
        first.map(|row| (row.view.status, row.view.attempts))
    }

    fn assert_paused(&self, why: &str) {
        assert!(self.warnings.contains(why), "{}", self.warnings);
        assert!(self.task().paused.is_some_and(|pause| pause.note.contains(why)));
    }
}

#[test]
fn schedule_is_paused_if_history_lacks_an_earlier_run() {
    let mut lost = StateFixture::new();
    let task = minutely(&mut lost);
    let older = rows(&lost);
    let runs = [(); 3].map(|()| fire(&mut lost, task, false));
    Restored::of(&lost, &older).assert_paused("lacks run 1 and 1 more");
    // The row of an idle schedule proves that its runs have finished.
    for run in runs {
        succeed(&mut lost, run);
    }
    let restored = Restored::of(&lost, &older);
    assert_eq!((&*restored.warnings, restored.task().paused), ("", None));
}

#[test]
fn schedule_without_a_known_run_or_fire_time_finishes_with_a_warning() {
    let mut lost = StateFixture::new();
    let task = minutely(&mut lost);
    let older = rows(&lost);
    fire(&mut lost, task, false);
    let last = fire(&mut lost, task, true);
    succeed(&mut lost, last);
    // Without an end in its rule, the schedule is paused instead.
    Restored::of(&lost, &older).assert_paused("cancelled");
    let mut row = rows(&lost).tasks.remove(0);
    row.view.recurrence.as_mut().expect("it recurs").details.ends_at = Some(lost.at);
    let found = HistoryPosition { epoch: 5, through: older.through, token: 9 };
    let backup = StateFixture::new().state;
    let mut recall = Reconciler::begin(backup, found, lost.at).expect("valid position");
    recall.add_task(row, &[], &[]).expect("valid row");
    let warnings = recall.finish("").expect("valid state").1.lines().join("\n");
    assert!(warnings.contains("lacks run 1") && warnings.contains("has finished"), "{warnings}");
}

#[test]
fn earlier_run_that_has_ended_does_not_come_back_as_running() {
    let mut lost = StateFixture::new();
    let task = minutely(&mut lost);
    let first = fire(&mut lost, task, false);
    let token = lost.start(first, 1);
    let older = rows(&lost);
    lost.end(token, Succeeded);
    let second = fire(&mut lost, task, false);
    let restored = Restored::of(&lost, &older);
    restored.assert_paused("run 1 may have finished");
    assert_eq!(restored.first_run(), Some((TaskStatus::Waiting, 1)));

    let with_outcome = HistoryBatch { attempts: rows(&lost).attempts, ..older.clone() };
    let restored = Restored::of(&lost, &with_outcome);
    assert_eq!((&*restored.warnings, restored.first_run()), ("", Some((TaskStatus::Succeeded, 1))));

    succeed(&mut lost, second);
    let restored = Restored::of(&lost, &older);
    assert_eq!((&*restored.warnings, restored.first_run()), ("", Some((TaskStatus::Skipped, 1))));
}

#[test]
fn attempt_that_is_ahead_of_its_run_keeps_its_number() {
    let mut lost = StateFixture::new();
    let task = minutely(&mut lost);
    let first = fire(&mut lost, task, false);
    let token = lost.start(first, 1);
    lost.end(token, Failed);
    let older = rows(&lost);
    fire(&mut lost, task, false);
    let token = lost.start(first, 2);
    let ahead = |rig: &StateFixture| HistoryBatch { attempts: rows(rig).attempts, ..older.clone() };
    let restored = Restored::of(&lost, &ahead(&lost));
    assert_eq!((&*restored.warnings, restored.first_run()), ("", Some((TaskStatus::Running, 2))));
    lost.end(token, Failed);
    let restored = Restored::of(&lost, &ahead(&lost));
    restored.assert_paused("run 1 may have finished");
    assert_eq!(restored.first_run(), Some((TaskStatus::Waiting, 2)));
}

#[test]
fn attempt_keeps_its_owner_when_its_task_becomes_a_workflow_or_stops_being_one() {
    let needs = WorkerRequirements { broadcast: true, ..WorkerRequirements::default() };
    let conditions = Conditions { needs, ..Conditions::default() }.boxed();
    let broadcast = Profile { conditions, ..profile(3) };
    for (before, after, worker) in [(&profile(3), &broadcast, "w1"), (&broadcast, &profile(3), "")]
    {
        let mut lost = StateFixture::new();
        let spec = || Create { start: every(60, 1_060), ..create("r") };
        let task = created(lost.run_with(before, &[Command::Create(spec())])[0]);
        let target = fire(&mut lost, task, false);
        if before.has_steps() {
            lost.one(Command::Begin { target, workers: ["w1"].into() });
        } else {
            lost.start(target, 1);
        }
        let update = Command::Update(edit(&lost, task, spec()).into());
        assert_eq!(lost.run_with(after, &[update]), [Applied::Done]);
        let restored = Restored::of(&lost, &rows(&lost));
        assert!(restored.warnings.contains("run 1 cannot be continued"), "{}", restored.warnings);
        let attempts = restored.state.history_batch(restored.state.stored(), 100).expect("changes");
        let owners: Vec<_> =
            attempts.attempts.iter().map(|it| (it.view.token, &*it.view.worker)).collect();
        assert_eq!(owners, [(Token(1), worker)]);
    }
}

#[test]
fn cancelled_schedule_that_was_triggered_does_not_fire_again() {
    let mut lost = StateFixture::new();
    let target = minutely(&mut lost);
    lost.one(Command::Cancel { target, key: None });
    lost.one(trigger(target, Some(WORKER)));
    let restored = Restored::of(&lost, &rows(&lost));
    assert!(restored.task().paused.is_some(), "{}", restored.warnings);
}

#[test]
fn manual_run_of_a_task_without_a_row_does_not_run_again() {
    let mut backup = StateFixture::new();
    let task = backup.submit("r");
    succeed(&mut backup, task);
    backup.one(trigger(task, None));
    let found = HistoryPosition { epoch: 5, through: 50, token: 9 };
    let mut recall = Reconciler::begin(backup.state, found, backup.at).expect("valid position");
    assert!(recall.take_expected(9).contains_key("r"));
    recall.add_missing("r");
    let (state, report) = recall.finish("").expect("valid state");
    assert!(report.lines().iter().any(|line| line.starts_with("task r: run 2 is cancelled")));
    assert_eq!(StateFixture { state, ..backup }.status("r"), "cancelled");
}

#[test]
fn recovery_point_ignores_rows_that_are_ahead_of_the_cursor() {
    let mut lost = StateFixture::new();
    lost.advance(10);
    lost.submit("stored");
    let (point, through) = (lost.at, lost.state.changes());
    lost.advance(10);
    lost.submit("ahead");
    let found = HistoryPosition { epoch: 5, through, token: 9 };
    let backup = StateFixture::new().state;
    let mut recall = Reconciler::begin(backup, found, lost.at).expect("valid position");
    for row in rows(&lost).tasks {
        recall.add_task(row, &[], &[]).expect("valid row");
    }
    assert_eq!(recall.recovery_point(), point);
}
