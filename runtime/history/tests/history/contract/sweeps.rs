//! Contract cases for retention sweeps.

use dtask_core::spec::conditions::KEEP_FOREVER;
use dtask_core::spec::{Conditions, NotifyEvent, OnFailure, WorkerRequirements};
use dtask_core::state::Retention;
use dtask_history::DefaultSweep;

use super::*;

pub(crate) async fn sweep_deletes_only_expired_rows<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    let mut batch = db.task_batch(1, 2_500);
    for row in batch.tasks.iter_mut().skip(1) {
        let conditions = Conditions {
            retain_ms: Some(match row.number {
                2 => 86_400_000,
                number => 3_600_000 + number % 100,
            }),
            needs: WorkerRequirements {
                require: vec!["a=b".into()],
                extra_slots: 3,
                ..WorkerRequirements::default()
            },
            notify: vec![(NotifyEvent::Late, "http://x".into())],
            on_failure: OnFailure::Only,
            ..Conditions::default()
        };
        std::sync::Arc::make_mut(&mut row.view.profile).conditions = conditions.boxed();
    }
    // The third task is unfinished, and run 2 is its latest.
    let third = &mut batch.tasks[2].view;
    (third.finished_at, third.runs_count) = (None, 2);
    for run in [1, 2] {
        let view = RunView {
            run: RunNumber(run),
            finished_at: Some(at(4)),
            ..third.last_run.clone().expect("it has run")
        };
        batch.runs.push(RunRow {
            payload: dtask_core::state::OwnPayload::Unrecorded,
            number: 3,
            task_id: third.id.clone(),
            incarnation: 3,
            queue: "default".into(),
            kind: Box::default(),
            view,
        });
    }
    db.writer.store(&batch).await.expect("stored");
    let counts = "SELECT (SELECT count(*) FROM tasks), (SELECT count(*) FROM runs), (SELECT count(*) FROM execution_logs)";
    // 100 distinct retention periods take 3 slices, even when nothing has expired.
    for more in [true, true, false] {
        assert_eq!(db.writer.sweep(at(3_600)).await.expect("swept"), more);
    }
    assert_eq!(db.backend.numbers(counts).await, [2_500, 2, 2_500]);
    assert!(db.writer.sweep(at(7_200)).await.expect("swept"), "it takes several slices");
    while db.writer.sweep(at(7_200)).await.expect("swept") {}
    assert_eq!(db.backend.numbers(counts).await, [3, 1, 2]);
    assert_eq!(db.reader().task("task-000002").await, Ok(Some(batch.tasks[1].view.clone())));
}

pub(crate) async fn default_retention_spares_own_retentions_and_earlier_history<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    // Task N and its attempt finish at second N / 10.
    let mut batch = db.task_batch(1, 4_500);
    for (task, attempt) in batch.tasks.iter().zip(&mut batch.attempts) {
        attempt.view.finished_at = task.view.finished_at;
    }
    for (place, retain_ms) in [(2_000, KEEP_FOREVER), (2_001, 86_400_000)] {
        let conditions = Conditions { retain_ms: Some(retain_ms), ..Conditions::default() };
        std::sync::Arc::make_mut(&mut batch.tasks[place].view.profile).conditions =
            conditions.boxed();
    }
    // A step from before its workflow was set to be kept forever, and a step of another workflow.
    for (step, workflow) in [(2_010, 2_000), (2_011, 2_020)] {
        let id: Box<str> = format!("{}~1~a", batch.tasks[workflow].view.id).into();
        batch.attempts[step].task_id = id.clone();
        batch.tasks[step].view.id = id;
    }
    // One task has runs from before and after the default was set, and one still has a later run.
    (batch.tasks[2_003].view.finished_at, batch.tasks[2_003].view.runs_count) = (None, 3);
    for task in &batch.tasks[2_002..2_004] {
        for (run, second) in [(1, 50), (2, 150)] {
            let last = task.view.last_run.clone().expect("it has run");
            batch.runs.push(RunRow {
                payload: dtask_core::state::OwnPayload::Unrecorded,
                number: task.number,
                task_id: task.view.id.clone(),
                incarnation: task.view.serial,
                queue: "default".into(),
                kind: Box::default(),
                view: RunView { run: RunNumber(run), finished_at: Some(at(second)), ..last },
            });
        }
    }
    db.writer.store(&batch).await.expect("stored");
    let counts = "SELECT (SELECT count(*) FROM tasks), (SELECT count(*) FROM runs), \
                  (SELECT count(*) FROM execution_logs)";
    // Tasks 4,000 to 4,500 have not expired, and tasks 1 to 999 finished before second 100.
    for (since, left) in [(100, [999 + 5 + 501, 2, 999 + 3 + 501]), (0, [4 + 501, 0, 3 + 501])] {
        let retention =
            Retention { retain_ms: 3_600_000, since: at(since), failed_ms: Some(3_600_000) };
        let mut pass = DefaultSweep { retention, after: "it's \\".into() };
        while db.writer.sweep_default(at(4_000), &mut pass).await.expect("swept") {}
        while db.writer.sweep(at(4_000)).await.expect("swept") {}
        assert_eq!(db.backend.numbers(counts).await, left);
    }
}

pub(crate) async fn failures_are_kept_longer_and_the_preview_is_exact<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    // Task N finishes at second N / 10, and those with an odd number fail.
    let mut batch = db.task_batch(1, 100);
    for (task, attempt) in batch.tasks.iter_mut().zip(&mut batch.attempts) {
        attempt.view.finished_at = task.view.finished_at;
        if task.number % 2 == 1 {
            task.view.status = TaskStatus::Failed;
            task.view.last_run.as_mut().expect("it has run").status = TaskStatus::Failed;
        }
    }
    // Task 2 is a step that succeeded, of the failed task 99.
    batch.tasks[1].view.id = "task-000099~1~a".into();
    batch.attempts[1].task_id = "task-000099~1~a".into();
    batch.tasks[1].view.finished_at = Some(at(8));
    // Task 4 is unfinished, with a failed run, which has the attempt, and a successful one.
    (batch.tasks[3].view.finished_at, batch.tasks[3].view.runs_count) = (None, 3);
    for (run, status) in [(1, TaskStatus::Failed), (2, TaskStatus::Succeeded)] {
        let last = batch.tasks[3].view.last_run.clone().expect("it has run");
        batch.runs.push(RunRow {
            payload: OwnPayload::Unrecorded,
            number: 4,
            task_id: "task-000004".into(),
            incarnation: 4,
            queue: "mail".into(),
            kind: Box::default(),
            view: RunView { run: RunNumber(run), status, finished_at: Some(at(7)), ..last },
        });
    }
    // Task 8 is a step that succeeded in that failed run, which is not the latest.
    let step = format!("task-000004~{}~a", batch.attempts[3].view.token.0);
    (batch.tasks[7].view.id, batch.attempts[7].task_id) = (step.clone().into(), step.into());
    batch.tasks[7].view.finished_at = Some(at(6));
    // Task 6 has succeeded after a failed run.
    batch.tasks[5].view.finished_at = Some(at(8));
    batch.runs.push(RunRow {
        task_id: "task-000006".into(),
        incarnation: 6,
        ..batch.runs[0].clone()
    });
    db.writer.store(&batch).await.expect("stored");
    let counts = "SELECT (SELECT count(*) FROM tasks), (SELECT count(*) FROM runs), \
                  (SELECT count(*) FROM execution_logs)";
    // Failures are kept forever, then from second 5 on, and then like the others.
    for (failed_ms, expired, left) in [
        (None, [("", 1), ("succeeded", 46)].as_slice(), [54, 2, 54]),
        (Some(7_195_000), &[("", 0), ("failed", 25)], [29, 2, 29]),
        (Some(3_600_000), &[("", 1), ("failed", 25), ("succeeded", 3)], [1, 0, 0]),
    ] {
        let retention = Retention { retain_ms: 3_600_000, since: at(0), failed_ms };
        let counted = db.reader().count_expired(at(7_200), retention, String::new()).await;
        let (_, mut found) = counted.expect("counted").expect("there are tasks");
        found.sort();
        assert_eq!(
            Vec::from_iter(found.iter().map(|(status, count)| (&**status, *count))),
            expired
        );
        let mut pass = DefaultSweep { retention, after: String::new() };
        while db.writer.sweep_default(at(7_200), &mut pass).await.expect("swept") {}
        assert_eq!(db.backend.numbers(counts).await, left);
    }
}

pub(crate) async fn steps_are_kept_as_long_as_their_failed_run<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    // Two workflow runs fail at second 100. Task 1 has only that run, and task 2 is unfinished.
    let mut batch = db.task_batch(1, 4);
    let last = batch.tasks[0].view.last_run.clone().expect("it has run");
    let failed = RunView { status: TaskStatus::Failed, finished_at: Some(at(100)), ..last };
    let first = &mut batch.tasks[0].view;
    (first.status, first.finished_at) = (failed.status, failed.finished_at);
    first.last_run = Some(failed.clone());
    (batch.tasks[1].view.finished_at, batch.tasks[1].view.runs_count) = (None, 2);
    batch.runs.push(RunRow {
        payload: OwnPayload::Unrecorded,
        number: 2,
        task_id: "task-000002".into(),
        incarnation: 2,
        queue: "mail".into(),
        kind: Box::default(),
        view: failed,
    });
    // Tasks 3 and 4 are their steps, which succeeded in the first seconds.
    for (step, id) in [(2, "task-000001~1~a"), (3, "task-000002~2~a")] {
        (batch.tasks[step].view.id, batch.attempts[step].task_id) = (id.into(), id.into());
    }
    db.writer.store(&batch).await.expect("stored");
    let counts = "SELECT (SELECT count(*) FROM tasks), (SELECT count(*) FROM execution_logs)";
    let retention = Retention { retain_ms: 3_600_000, since: at(0), failed_ms: Some(7_200_000) };
    for (now, left) in [(7_300, [4, 4]), (7_301, [1, 0])] {
        let mut pass = DefaultSweep { retention, after: String::new() };
        while db.writer.sweep_default(at(now), &mut pass).await.expect("swept") {}
        assert_eq!(db.backend.numbers(counts).await, left, "at second {now}");
    }
}
