//! The contract cases for erasing a task's data.

use dtask_core::state::AuditAction;
use dtask_history::Cleanup;

use super::*;

pub(crate) async fn erasing_removes_every_copy_and_nothing_else<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    let mut batch = db.task_batch(1, 8);
    let names = [
        ("ann", "ann"),
        ("ann~1~step", "ann~step"),
        ("cluster~failure.1", "ann~failure"),
        ("ann~on_finish.1", "ann~on_finish"),
        // These are other tasks.
        ("anna", "ann~x"),
        ("anna~1~step", "anna~step"),
        ("cluster~failure.5", "anna~failure"),
        ("ann~9~step", "ann~step"),
    ];
    for ((task, attempt), (id, name)) in batch.tasks.iter_mut().zip(&mut batch.attempts).zip(names)
    {
        (task.view.id, task.view.name, attempt.task_id) = (id.into(), name.into(), id.into());
        task.view.payload = "secret".into();
    }
    let deleted = TaskRow { number: 5_001, deleted: true, ..batch.tasks[0].clone() };
    // The hook is still running, and the last step belongs to a later task with the same id.
    let hook = TaskRow { number: 5_002, ..batch.tasks[3].clone() };
    batch.tasks[3].view.finished_at = None;
    batch.tasks[7].view.created_at = at(60);
    // More attempts than one slice deletes.
    let more =
        (9..2_500).map(|n| AttemptRow { task_id: "ann".into(), incarnation: 1, ..attempt(n) });
    batch.attempts.extend(more);
    let mut request = audit_row(5_000, 30, AuditAction::Erase, "ann");
    request.entry.detail = "1".into();
    (batch.audit_entries, batch.through) = (vec![request], 5_000);
    db.writer.store(&batch).await.expect("stored");
    let reader = db.reader();
    // The request waits until the task is deleted.
    assert!(!db.writer.clean(Cleanup::Erasures).await.expect("nothing is due"));
    let deleted = HistoryBatch { tasks: vec![deleted], ..db.batch(5_000, 5_001) };
    db.writer.store(&deleted).await.expect("stored");
    assert!(reader.deleted_task("ann").await.expect("read").is_some());
    assert_eq!(reader.latest_incarnation("ann").await, Ok(Some(1)));

    let counts = "SELECT (SELECT count(*) FROM tasks WHERE length(payload) > 0), \
                  (SELECT count(*) FROM tasks WHERE deleted), (SELECT count(*) FROM execution_logs)";
    while db.writer.clean(Cleanup::Erasures).await.expect("erased") {}
    assert_eq!(db.backend.numbers(counts).await, [5, 3, 5]);
    assert_eq!(reader.erasures().await, Ok((1, 0)));
    assert_eq!(reader.deleted_task("ann").await, Ok(None));
    assert_eq!(reader.latest_incarnation("ann").await, Ok(None));

    let finished = HistoryBatch { tasks: vec![hook], ..db.batch(5_001, 5_002) };
    db.writer.store(&finished).await.expect("stored");
    while db.writer.clean(Cleanup::Erasures).await.expect("erased") {}
    assert_eq!(db.backend.numbers(counts).await, [4, 4, 4]);
    assert_eq!(reader.erasures().await, Ok((0, 0)));
    for (id, _) in &names[4..] {
        assert_eq!(reader.task(id).await.expect("read").expect("it is kept").payload, "secret");
    }

    // An erase that never got to its deletion lapses when the task runs again.
    let mut request = audit_row(5_003, 70, AuditAction::Erase, "anna");
    request.entry.detail = "5".into();
    let mut rerun = TaskRow { number: 5_004, ..batch.tasks[4].clone() };
    rerun.view.finished_at = Some(at(80));
    let (tasks, audit_entries) = (vec![rerun], vec![request]);
    let last = HistoryBatch { tasks, audit_entries, ..db.batch(5_002, 5_004) };
    db.writer.store(&last).await.expect("stored");
    while db.writer.clean(Cleanup::Erasures).await.expect("dropped") {}
    assert_eq!(reader.erasures().await, Ok((0, 0)));
    assert_eq!(db.backend.numbers(counts).await, [4, 4, 4]);
}

pub(crate) async fn erasing_the_id_cluster_spares_other_notifications<B: Backend>() {
    // The id, the name, and whether the task descends from the one with the id `cluster`.
    let tasks = [
        ("cluster", "cluster", true),
        ("cluster~failure.1", "cluster~failure.1", true),
        ("cluster~late.2", "cluster~late", true),
        ("cluster~3~load", "cluster~3~load", true),
        ("cluster~child.4", "resize", true),
        ("cluster~undo.5", "refund", true),
        ("cluster~on_failure.6", "cluster~on_failure.6", true),
        ("cluster~failure.7", "ann~failure", false),
        ("cluster~node_fault.8", "cluster~node_fault.8", false),
        ("cluster~suppressed.9", "cluster~suppressed.9", false),
    ];
    let mut db = Database::<B>::fresh().await;
    let mut batch = db.task_batch(1, tasks.len() as u64);
    batch.attempts.clear();
    for (task, (id, name, _)) in batch.tasks.iter_mut().zip(tasks) {
        (task.view.id, task.view.name) = (id.into(), name.into());
        task.view.payload = "secret".into();
    }
    batch.tasks[0] = TaskRow { number: 21, deleted: true, ..batch.tasks[0].clone() };
    let mut request = audit_row(20, 30, AuditAction::Erase, "cluster");
    request.entry.detail = "1".into();
    (batch.audit_entries, batch.through) = (vec![request], 21);
    db.writer.store(&batch).await.expect("stored");
    while db.writer.clean(Cleanup::Erasures).await.expect("erased") {}
    for (id, _, descends) in tasks {
        let kept = db.reader().task(id).await.expect("read");
        assert_eq!(kept.is_none(), descends, "{id}");
    }
    let with_data = "SELECT count(*) FROM tasks WHERE length(payload) > 0";
    assert_eq!(db.backend.numbers(with_data).await, [3]);
}
