//! The contract of a history backend: each row is stored exactly once, only the owning cluster and
//! epoch advance the cursor, and reads run concurrently with writes. Every case runs on every
//! backend.

mod attempt_details;
mod audit;
mod changes;
mod claims;
mod concurrency;
mod counts;
mod erasures;
mod journal;
mod overviews;
mod pages;
mod rejected;
mod resends;
mod sweeps;
mod timeline;

use std::time::Duration;

use dtask_core::api::TaskFilter;
use dtask_core::id::{ClusterId, RunNumber, Token};
use dtask_core::spec::{AttemptOutcome, RecurrenceRule};
use dtask_core::state::DroppedRows;
use dtask_core::state::OwnPayload;
use dtask_core::state::outbox::{AttemptRow, HistoryBatch, HistoryGap, RunRow, TaskRow};
use dtask_core::state::view::{RunCause, RunView, TaskStatus, TaskView};
use dtask_core::time::Timestamp;
use dtask_history::read::{ExecutionQuery, HistoryRead, RunQuery, TaskQuery};
use dtask_history::{CursorPosition, HistoryWriter, WriteError};

use crate::rows::{at, attempt, one_shot, recurring};

pub(crate) use crate::id_reuse::reused_id_does_not_inherit_history;
pub(crate) use crate::model::*;

pub(crate) use attempt_details::*;
pub(crate) use audit::*;
pub(crate) use changes::*;
pub(crate) use claims::*;
pub(crate) use concurrency::*;
pub(crate) use counts::*;
pub(crate) use erasures::*;
pub(crate) use journal::*;
pub(crate) use overviews::*;
pub(crate) use pages::*;
pub(crate) use rejected::*;
pub(crate) use resends::*;
pub(crate) use sweeps::*;
pub(crate) use timeline::*;

pub(crate) const CLUSTER: ClusterId = ClusterId(0xfeed);

/// A database of one backend, private to one test.
pub(crate) trait Backend: Sized + Send + 'static {
    type Writer: HistoryWriter;
    type Reader: HistoryRead;
    /// A connection for a test's own SQL.
    type Connection;

    /// Statements that make it reject tasks named `bad` and executions whose error is `bad`.
    const REJECT_BAD: [&'static str; 2];
    /// The table that lists the applied migrations.
    const MIGRATIONS_TABLE: &'static str;
    /// A statement that records a migration of a newer release.
    const NEWER_MIGRATION: &'static str;
    /// The tables with data that the other backend lacks.
    const OWN_TABLES: &'static [&'static str];

    /// Creates an empty database.
    fn empty() -> Self;
    fn writer(&self) -> Self::Writer;
    fn reader(&self) -> Self::Reader;
    async fn connect(&self) -> Self::Connection;
    /// Runs a statement whose rows, if it has any, consist of an integer and a text.
    async fn select(connection: &mut Self::Connection, sql: &str) -> Vec<(i64, String)>;
    /// Runs SQL on a separate connection.
    async fn execute(&self, sql: &'static str);
    /// Runs a query on a separate connection and returns the integers of its first row.
    async fn numbers(&self, sql: &'static str) -> Vec<i64>;
}

/// An empty database with a writer that has opened it.
pub(crate) struct Database<B: Backend> {
    pub(crate) backend: B,
    pub(crate) writer: B::Writer,
    pub(crate) cursor: CursorPosition,
}

impl<B: Backend> Database<B> {
    pub(crate) async fn fresh() -> Self {
        let backend = B::empty();
        let mut writer = backend.writer();
        let cursor = writer.open(CLUSTER).await.expect("a new database");
        Self { backend, writer, cursor }
    }

    pub(crate) fn reader(&self) -> B::Reader {
        self.backend.reader()
    }

    pub(crate) fn batch(&self, after: u64, through: u64) -> HistoryBatch {
        HistoryBatch {
            cluster: CLUSTER,
            epoch: self.cursor.epoch,
            after,
            through,
            gap: None,
            tasks: Vec::new(),
            runs: Vec::new(),
            attempts: Vec::new(),
            audit_entries: Vec::new(),
            waits: Vec::new(),
            journal: Vec::new(),
        }
    }

    /// A batch of the tasks numbered `first..=last`, each with one attempt.
    pub(crate) fn task_batch(&self, first: u64, last: u64) -> HistoryBatch {
        HistoryBatch {
            tasks: (first..=last).map(one_shot).collect(),
            attempts: (first..=last).map(attempt).collect(),
            ..self.batch(first - 1, last)
        }
    }
}

pub(crate) async fn count(reader: &impl HistoryRead) -> usize {
    let query = TaskQuery { limit: 10_000, ..TaskQuery::default() };
    reader.tasks(query).await.expect("readable").len()
}

pub(crate) async fn stored_rows_round_trip<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    let every = {
        let mut row = recurring(2);
        let recurrence = row.view.recurrence.as_mut().expect("it recurs");
        recurrence.rule = RecurrenceRule::Every { period_ms: 60_000, start: Some(at(7)) };
        row
    };
    let run = RunRow {
        payload: OwnPayload::Given { bytes: "own".into(), kind: "exec".into(), queue: "q".into() },
        number: 3,
        task_id: "task-000001".into(),
        incarnation: 1,
        queue: "".into(),
        kind: Box::default(),
        view: RunView {
            run: RunNumber(4),
            cause: RunCause::Schedule,
            scheduled_for: at(9),
            moved_from: Some(at(99)),
            status: TaskStatus::Skipped,
            reason: "misfire".into(),
            attempts: 0,
            retry_of: Some(RunNumber(2)),
            token: Some(Token(5)),
            started_at: Some(at(10)),
            finished_at: Some(at(11)),
        },
    };
    let batch = HistoryBatch {
        tasks: vec![recurring(1), every.clone()],
        runs: vec![run.clone()],
        attempts: vec![attempt(1)],
        ..db.batch(0, 3)
    };
    assert_eq!(db.writer.store(&batch).await.expect("stored"), 3);
    let reader = db.reader();
    assert_eq!(reader.task("task-000001").await, Ok(Some(recurring(1).view)));
    assert_eq!(reader.task("task-000002").await, Ok(Some(every.view)));
    assert_eq!(reader.task("nobody").await, Ok(None));
    assert_eq!(reader.execution(Token(1)).await, Ok(Some(attempt(1))));
    assert_eq!(reader.execution(Token(2)).await, Ok(None));
    for newest_first in [false, true] {
        let query = RunQuery {
            task_id: "task-000001".into(),
            newest_first,
            limit: 10,
            ..RunQuery::default()
        };
        let brief = RunRow { payload: OwnPayload::Unrecorded, ..run.clone() };
        assert_eq!(reader.runs(query).await, Ok(vec![brief]));
    }
    assert_eq!(reader.run("task-000001", 1, RunNumber(4)).await, Ok(Some(run)));
    // Lists omit payloads and output.
    let tasks = reader.tasks(TaskQuery { limit: 10, ..TaskQuery::default() }).await;
    let payloads: Vec<_> = tasks.expect("readable").iter().map(|it| it.payload.len()).collect();
    assert_eq!(payloads, [0, 0]);
    let query = ExecutionQuery { limit: 10, ..ExecutionQuery::default() };
    let AttemptRow { view, .. } = reader.executions(query).await.expect("readable").remove(0);
    assert_eq!((view.token, view.output.len(), view.tail.len()), (Token(1), 0, 0));
}

pub(crate) async fn retried_batch_stores_each_row_once<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    let batch = db.task_batch(1, 1_234);
    assert_eq!(db.writer.store(&batch).await.expect("stored"), 1_234);
    // Retry as if the reply had been lost, on the same connection and on a new one.
    assert_eq!(db.writer.store(&batch).await.expect("known"), 1_234);
    let mut again = db.backend.writer();
    assert_eq!(
        again.open(CLUSTER).await.expect("opens"),
        CursorPosition { through: 1_234, ..db.cursor }
    );
    assert_eq!(again.store(&batch).await.expect("known"), 1_234);
    let reader = db.reader();
    assert_eq!(count(&reader).await, 1_234);
    let query = ExecutionQuery { limit: 10_000, ..ExecutionQuery::default() };
    assert_eq!(reader.executions(query).await.expect("readable").len(), 1_234);
}

pub(crate) async fn rewritten_tasks_keep_the_cursor_until_the_gap_is_recorded<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    db.writer.store(&db.task_batch(1, 2)).await.expect("stored");
    let again = HistoryBatch { tasks: vec![one_shot(1), one_shot(7)], ..db.batch(2, 2) };
    assert_eq!(db.writer.store(&again).await.expect("stored"), 2);
    let dropped = DroppedRows { tasks: 3, runs: 0, attempts: 5 };
    let gap = Some(HistoryGap { from: 3, to: 9, dropped });
    let last = HistoryBatch { gap, tasks: vec![one_shot(8)], ..db.batch(2, 9) };
    assert_eq!(db.writer.store(&last).await.expect("stored"), 9);
    assert_eq!(count(&db.reader()).await, 4);
    let row = db.backend.numbers("SELECT first, last, tasks, runs, executions FROM dtask_gaps");
    assert_eq!(row.await, [3, 9, 3, 0, 5]);
    db.writer.store(&db.task_batch(10, 10)).await.expect("stored");
    for (id, before_gap) in [("task-000002", true), ("task-000010", false), ("nobody", false)] {
        assert_eq!(db.reader().is_before_gap(id).await, Ok(before_gap), "{id}");
    }
    let ids = Vec::from(["task-000002", "task-000010", "nobody"].map(Box::from));
    for (through, expected) in [(10, vec![one_shot(10).view]), (11, vec![])] {
        assert_eq!(db.reader().small_tasks(ids.clone(), through).await, Ok(expected), "{through}");
    }
    // The drop counts are cumulative, so the earlier gap is subtracted.
    let gap = gap.map(|gap| HistoryGap {
        from: 11,
        to: 12,
        dropped: DroppedRows { tasks: 7, ..gap.dropped },
    });
    db.writer.store(&HistoryBatch { gap, ..db.batch(10, 12) }).await.expect("stored");
    let row = "SELECT first, last, tasks, runs, executions FROM dtask_gaps ORDER BY first DESC";
    assert_eq!(db.backend.numbers(row).await, [11, 12, 4, 0, 0]);
}

pub(crate) async fn batch_ahead_of_the_cursor_is_refused<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    let error = db.writer.store(&db.task_batch(3, 4)).await.expect_err("a gap");
    assert!(matches!(error, WriteError::CursorMoved { found: 0, after: 2 }), "{error}");
    assert_eq!(count(&db.reader()).await, 0);
}

pub(crate) async fn competing_leader_learns_the_cursor_position<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    let mut newer = db.backend.writer();
    newer.open(CLUSTER).await.expect("opens");
    // The new leader stores the same changes in different batches, before the old leader's batch
    // arrives.
    newer.store(&db.task_batch(1, 5)).await.expect("stored");
    newer.store(&db.task_batch(6, 9)).await.expect("stored");
    assert_eq!(db.writer.store(&db.task_batch(1, 7)).await.expect("all of it is there"), 9);
    let error = newer.store(&db.task_batch(8, 12)).await.expect_err("it follows change 7");
    assert!(matches!(error, WriteError::CursorMoved { found: 9, after: 7 }), "{error}");
    assert_eq!(count(&db.reader()).await, 9);
}

pub(crate) async fn failed_statement_rolls_back_its_batch<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    db.writer.store(&db.task_batch(1, 3)).await.expect("stored");
    // Make the batch fail after its tasks were written.
    db.backend.execute("ALTER TABLE execution_logs RENAME TO elsewhere").await;
    let error = db.writer.store(&db.task_batch(4, 6)).await.expect_err("no such table");
    assert!(matches!(error, WriteError::Unavailable(_)), "{error}");
    assert_eq!(count(&db.reader()).await, 3);
    db.backend.execute("ALTER TABLE elsewhere RENAME TO execution_logs").await;
    assert_eq!(db.writer.open(CLUSTER).await.expect("opens").through, 3);
    assert_eq!(db.writer.store(&db.task_batch(4, 6)).await.expect("stored"), 6);
    assert_eq!(count(&db.reader()).await, 6);
}

pub(crate) async fn only_a_later_change_replaces_a_row<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    let with = |number, revision, serial, deleted| {
        let mut row = one_shot(1);
        (row.number, row.view.revision, row.view.serial) = (number, revision, serial);
        row.deleted = deleted;
        row
    };
    let store = |rows, after, through| HistoryBatch { tasks: rows, ..db.batch(after, through) };
    let (first, second) =
        (store(vec![with(5, 5, 1, false)], 0, 5), store(vec![with(4, 4, 1, false)], 5, 6));
    let third = store(vec![with(7, 7, 1, true)], 6, 7);
    let fourth = store(vec![with(8, 1, 9, false)], 7, 8);
    let reader = db.reader();
    let revision = || async {
        reader.task("task-000001").await.expect("readable").map(|task| (task.serial, task.revision))
    };
    db.writer.store(&first).await.expect("stored");
    db.writer.store(&second).await.expect("stored");
    assert_eq!(revision().await, Some((1, 5)), "the row keeps the later change");
    db.writer.store(&third).await.expect("stored");
    assert_eq!(revision().await, None, "deleted");
    db.writer.store(&fourth).await.expect("stored");
    assert_eq!(revision().await, Some((9, 1)), "the id's next life");
}
