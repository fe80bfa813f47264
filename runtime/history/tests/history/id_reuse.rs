//! Contract case for a task id that is reused after deletion.

use dtask_core::id::RunNumber;
use dtask_core::state::outbox::{HistoryBatch, RunRow};
use dtask_core::state::view::{RunCause, RunView, TaskStatus};
use dtask_history::HistoryWriter as _;
use dtask_history::read::{ExecutionQuery, HistoryRead as _, RunQuery};

use crate::contract::{Backend, Database};
use crate::rows::{at, attempt, one_shot};

/// A deleted task's id can be reused immediately (P8.2).
pub(crate) async fn reused_id_does_not_inherit_history<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    let mut old = one_shot(1);
    old.deleted = true;
    let mut new = one_shot(2);
    new.view.id = old.view.id.clone();
    let run = |incarnation| RunRow {
        payload: dtask_core::state::OwnPayload::Unrecorded,
        number: incarnation,
        task_id: old.view.id.clone(),
        incarnation,
        queue: "".into(),
        kind: Box::default(),
        view: RunView {
            run: RunNumber(1),
            cause: RunCause::Schedule,
            scheduled_for: at(9),
            moved_from: None,
            status: TaskStatus::Succeeded,
            reason: "".into(),
            attempts: 1,
            retry_of: None,
            token: None,
            started_at: None,
            finished_at: None,
        },
    };
    let reader = db.reader();
    let seen = || async {
        let task_id = old.view.id.clone();
        let query = RunQuery { task_id: task_id.clone(), limit: 10, ..RunQuery::default() };
        let runs = reader.runs(query).await.expect("readable");
        let task_id = Some(task_id);
        let query = ExecutionQuery { task_id, limit: 10, ..ExecutionQuery::default() };
        let executions = reader.executions(query).await.expect("readable");
        let runs: Vec<u64> = runs.iter().map(|row| row.incarnation).collect();
        (runs, executions.iter().map(|row| row.view.token.0).collect::<Vec<_>>())
    };
    let batch = HistoryBatch {
        tasks: vec![old.clone()],
        runs: vec![run(1)],
        attempts: vec![attempt(1)],
        ..db.batch(0, 1)
    };
    db.writer.store(&batch).await.expect("stored");
    assert_eq!(seen().await, (vec![1], vec![1]), "a deleted task's history can be read");
    let batch = HistoryBatch { tasks: vec![new, old.clone()], ..db.batch(1, 2) };
    db.writer.store(&batch).await.expect("stored");
    assert_eq!(seen().await, (vec![], vec![]), "the next task has done nothing yet");
    let batch = HistoryBatch { runs: vec![run(2)], ..db.batch(2, 3) };
    db.writer.store(&batch).await.expect("stored");
    assert_eq!(seen().await, (vec![2], vec![]));
}
