//! Rows that the database rejects: they are recorded, and history continues.

use dtask_core::id::{RunNumber, Token};
use dtask_core::state::DroppedRows;
use dtask_core::state::outbox::{HistoryBatch, HistoryGap};
use dtask_history::HistoryWriter as _;
use dtask_history::read::{HistoryRead as _, RejectedQuery, RejectedRow, RowKind};

use super::{Backend, CLUSTER, Database, count};
use crate::rows::one_shot;

async fn rejecting_database<B: Backend>() -> Database<B> {
    let db = Database::<B>::fresh().await;
    for statement in B::REJECT_BAD {
        db.backend.execute(statement).await;
    }
    db
}

fn of_task(id: &str) -> RejectedQuery {
    RejectedQuery::OfTask { id: id.into(), run: None }
}

pub(crate) async fn rejected_rows_are_recorded_and_all_other_rows_are_stored<B: Backend>() {
    let mut db = rejecting_database::<B>().await;
    assert_eq!(db.writer.rejected_at(), None);
    let mut batch = db.task_batch(1, 20);
    batch.tasks[4].view.name = "bad".into();
    batch.tasks[19].view.name = "bad".into();
    batch.attempts[8].view.error = "bad".into();
    // Storing the batch again changes nothing.
    for _ in 0..2 {
        assert_eq!(db.writer.store(&batch).await.expect("stored"), 20);
    }
    assert_eq!(db.writer.store(&db.task_batch(21, 22)).await.expect("stored"), 22);

    let reader = db.reader();
    assert_eq!(count(&reader).await, 20);
    let counts = "SELECT (SELECT count(*) FROM execution_logs), \
                  (SELECT CAST(sum(count) AS bigint) FROM dtask_hours), \
                  (SELECT count(*) FROM dtask_rejected WHERE reason LIKE '%bad%')";
    assert_eq!(db.backend.numbers(counts).await, [21, 21, 3]);
    let gaps = "SELECT count(*), min(first), max(last), CAST(sum(tasks) AS bigint), \
                CAST(sum(executions) AS bigint) FROM dtask_gaps";
    assert_eq!(db.backend.numbers(gaps).await, [3, 5, 20, 2, 1]);

    let task = RejectedRow {
        task_id: "task-000005".into(),
        incarnation: 5,
        kind: RowKind::Task { deleted: false },
    };
    assert_eq!(reader.rejected_rows(of_task("task-000005")).await, Ok(vec![task]));
    let losses = reader.rejected_rows(RejectedQuery::Executions(vec![Token(8), Token(9)])).await;
    let lost: Vec<_> = losses.expect("readable").iter().map(|loss| loss.kind).collect();
    assert_eq!(lost, [RowKind::Execution { run: RunNumber(1), token: Token(9) }]);
    assert_eq!(reader.rejected_rows(of_task("task-000001")).await, Ok(Vec::new()));
    assert_eq!(reader.is_before_gap("task-000001").await, Ok(false), "it can still be retried");

    let mut next_leader = db.backend.writer();
    next_leader.open(CLUSTER).await.expect("opens");
    assert!(db.writer.rejected_at().is_some() && next_leader.rejected_at().is_some());

    // The rejected rows are not subtracted from the counts of a later gap.
    let gap = HistoryGap {
        from: 23,
        to: 30,
        dropped: DroppedRows { tasks: 4, ..DroppedRows::default() },
    };
    db.writer.store(&HistoryBatch { gap: Some(gap), ..db.batch(22, 30) }).await.expect("stored");
    assert_eq!(db.backend.numbers("SELECT tasks FROM dtask_gaps WHERE first = 23").await, [4]);
    assert_eq!(reader.is_before_gap("task-000001").await, Ok(true));
}

pub(crate) async fn rejected_row_is_no_longer_lost_once_a_later_row_is_stored<B: Backend>() {
    let mut db = rejecting_database::<B>().await;
    let reader = db.reader();
    for (change, name, is_lost) in
        [(1, "good", false), (2, "bad", true), (3, "bad", true), (4, "good", false)]
    {
        let mut row = one_shot(1);
        (row.number, row.view.name) = (change, name.into());
        let batch = HistoryBatch { tasks: vec![row], ..db.batch(change - 1, change) };
        db.writer.store(&batch).await.expect("stored");
        let losses = reader.rejected_rows(RejectedQuery::Tasks).await.expect("readable");
        assert_eq!(losses.len(), usize::from(is_lost), "after change {change}");
    }
}
