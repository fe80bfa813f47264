//! Stores a batch of which the database rejects some rows.
//!
//! A constraint, a size limit or the database's encoding rejects the same row on every retry, so
//! retrying would stop history permanently. The writer bisects the batch under savepoints instead,
//! stores every row that the database accepts, and records the others in `dtask_rejected` and
//! `dtask_gaps`. All of this happens in the transaction that moves the cursor.

use std::ops::Range;

use dtask_core::state::outbox::HistoryBatch;
use dtask_core::time::Timestamp;

use super::sql::{Sql, SqlValue, signed};
use super::tables::{ATTEMPTS, AUDIT, JOURNAL, RUNS, TASKS, WAITS};

/// Rejected rows recorded by one statement. Keeps the parameters far below both databases' limits.
const RECORDED_AT_ONCE: usize = 100;
/// Rejected rows of one batch that get their own log line. `dtask_rejected` has all of them.
const LOGGED_MAX: usize = 10;
/// Characters kept of the database's error message, which may quote a large value.
const REASON_CHARS_MAX: usize = 300;

/// When the database last rejected a row. Returns no row if it never did.
pub(super) const LATEST: &str =
    "SELECT rejected_at FROM dtask_rejected ORDER BY change DESC LIMIT 1";

/// True for a row of `dtask_gaps` that stands for a rejected row and for nothing else.
pub(super) const IS_REJECTED_ROW: &str =
    "(first = last AND first IN (SELECT change FROM dtask_rejected))";

/// True for a row of `dtask_gaps` that stands for the changes that a restore of the cluster lost.
pub(super) const IS_RESTORE: &str = "(first = last AND first IN \
    (SELECT change FROM dtask_audit WHERE target = '' AND act = 'restore'))";

/// An open transaction of the writer.
pub(super) trait BisectTransaction {
    /// An error that is not caused by the data of a row.
    type Error;

    /// Writes the rows of `part` under a savepoint. If the database rejects their data, rolls back
    /// to the savepoint and returns the database's message.
    async fn try_rows(&mut self, part: &HistoryBatch) -> Result<Option<String>, Self::Error>;

    async fn run(&mut self, statement: Sql) -> Result<(), Self::Error>;
}

#[derive(Debug)]
pub(super) struct RejectedRow {
    table: &'static str,
    change: u64,
    /// The task's id and incarnation. Audit, wait and journal rows have none.
    task: Option<(Box<str>, u64)>,
    run: Option<u64>,
    execution: Option<u64>,
    deleted: bool,
    reason: String,
}

/// Writes the rows of `batch` that the database accepts, and records and returns the others.
pub(super) async fn store_accepted<T: BisectTransaction>(
    transaction: &mut T,
    batch: &HistoryBatch,
    now: Timestamp,
) -> Result<Vec<RejectedRow>, T::Error> {
    let count = batch.tasks.len()
        + batch.runs.len()
        + batch.attempts.len()
        + batch.audit_entries.len()
        + batch.waits.len()
        + batch.journal.len();
    let (mut pending, mut rejected) = (Vec::new(), Vec::new());
    pending.push(0..count);
    while let Some(range) = pending.pop() {
        let part = part_of(batch, &range);
        let Some(reason) = transaction.try_rows(&part).await? else { continue };
        if range.len() > 1 {
            let middle = range.start + range.len() / 2;
            // The first half is popped first, so rows are written in the batch's order.
            pending.extend([middle..range.end, range.start..middle]);
        } else {
            rejected.extend(RejectedRow::of(&part, &reason));
        }
    }
    for rows in rejected.chunks(RECORDED_AT_ONCE) {
        for statement in delete_superseded(rows) {
            transaction.run(statement).await?;
        }
        transaction.run(insert_rejected(rows, now)).await?;
        transaction.run(insert_gaps(rows)).await?;
    }
    Ok(rejected)
}

/// Logs rejected rows. Call it after their transaction has committed.
pub(super) fn log(rejected: &[RejectedRow]) {
    for row in rejected.iter().take(LOGGED_MAX) {
        tracing::error!(
            table = row.table,
            task = row.task.as_ref().map(|(id, _)| &**id),
            change = row.change,
            reason = row.reason,
            rejected_in_batch = rejected.len(),
            "the history database rejected a row; the row is skipped and listed in dtask_rejected"
        );
    }
}

/// The rows in `range`, counting tasks, runs, attempts, audit, wait and journal rows in this order.
fn part_of(batch: &HistoryBatch, range: &Range<usize>) -> HistoryBatch {
    fn take<R: Clone>(rows: &[R], range: &Range<usize>, offset: &mut usize) -> Vec<R> {
        let index = |position: usize| position.saturating_sub(*offset).min(rows.len());
        let taken = rows[index(range.start)..index(range.end)].to_vec();
        *offset += rows.len();
        taken
    }
    let offset = &mut 0;
    HistoryBatch {
        tasks: take(&batch.tasks, range, offset),
        runs: take(&batch.runs, range, offset),
        attempts: take(&batch.attempts, range, offset),
        audit_entries: take(&batch.audit_entries, range, offset),
        waits: take(&batch.waits, range, offset),
        journal: take(&batch.journal, range, offset),
        ..*batch
    }
}

impl RejectedRow {
    /// Describes the only row of `part`.
    fn of(part: &HistoryBatch, reason: &str) -> Option<Self> {
        // Printable ASCII can be stored in every encoding.
        let printable = |c: char| if c.is_ascii_graphic() || c == ' ' { c } else { '?' };
        let row = |table, change, task| Self {
            table,
            change,
            task,
            run: None,
            execution: None,
            deleted: false,
            reason: reason.chars().take(REASON_CHARS_MAX).map(printable).collect(),
        };
        if let Some(task) = part.tasks.first() {
            let id = Some((task.view.id.clone(), task.view.serial));
            return Some(Self { deleted: task.deleted, ..row(TASKS.name, task.number, id) });
        }
        if let Some(run) = part.runs.first() {
            let id = Some((run.task_id.clone(), run.incarnation));
            return Some(Self {
                run: Some(run.view.run.0.into()),
                ..row(RUNS.name, run.number, id)
            });
        }
        if let Some(attempt) = part.attempts.first() {
            let id = Some((attempt.task_id.clone(), attempt.incarnation));
            let (run, execution) = (Some(attempt.run.0.into()), Some(attempt.view.token.0));
            return Some(Self { run, execution, ..row(ATTEMPTS.name, attempt.number, id) });
        }
        let audit = part.audit_entries.first().map(|act| row(AUDIT.name, act.number, None));
        audit
            .or_else(|| part.waits.first().map(|wait| row(WAITS.name, wait.number, None)))
            .or_else(|| part.journal.first().map(|it| row(JOURNAL.name, it.number, None)))
    }
}

/// Deletes the earlier rejections of these task rows, and their gaps. A schedule's row changes with every
/// run, so the table would otherwise grow without limit and crowd other tasks out of queries.
fn delete_superseded(rows: &[RejectedRow]) -> Vec<Sql> {
    let tasks = rows.iter().filter(|row| row.table == TASKS.name);
    let tasks = tasks.filter_map(|row| Some((row.task.as_ref()?, row.change)));
    let statements = tasks.flat_map(|((id, _), change)| {
        let gaps = "DELETE FROM dtask_gaps WHERE first = last AND first IN (SELECT change FROM";
        [(gaps, ")"), ("DELETE FROM", "")].map(|(head, tail)| {
            let mut sql = Sql::new(format!(
                "{head} dtask_rejected WHERE table_name = 'tasks' AND task_id = "
            ));
            sql.text(id.clone()).push(format_args!(" AND change < {}{tail}", signed(change)));
            sql
        })
    });
    statements.collect()
}

fn insert_rejected(rows: &[RejectedRow], now: Timestamp) -> Sql {
    let mut sql = Sql::new(
        "INSERT INTO dtask_rejected (change, table_name, task_id, incarnation, run, execution_id, \
         deleted, rejected_at, reason) VALUES ",
    );
    for (index, row) in rows.iter().enumerate() {
        sql.push(if index == 0 { "(" } else { ", (" });
        sql.push(format_args!("{}, '{}', ", signed(row.change), row.table));
        match &row.task {
            Some((id, _)) => sql.text(id.clone()),
            None => sql.push("NULL"),
        };
        for number in [row.task.as_ref().map(|task| task.1), row.run, row.execution] {
            match number {
                Some(number) => sql.push(format_args!(", {}", signed(number))),
                None => sql.push(", NULL"),
            };
        }
        sql.push(format_args!(", {}, ", row.deleted)).bind(SqlValue::Time(now));
        sql.push(", ").text(row.reason.as_str()).push(")");
    }
    // A row that is newer than its batch is sent again with a later batch.
    sql.push(" ON CONFLICT DO NOTHING");
    sql
}

fn insert_gaps(rows: &[RejectedRow]) -> Sql {
    let values = rows.iter().map(|row| {
        let [tasks, runs, executions] =
            [TASKS.name, RUNS.name, ATTEMPTS.name].map(|table| u8::from(table == row.table));
        format!("({0}, {0}, {tasks}, {runs}, {executions})", signed(row.change))
    });
    Sql::new(format!(
        "INSERT INTO dtask_gaps (first, last, tasks, runs, executions) VALUES {} \
         ON CONFLICT DO NOTHING",
        values.collect::<Vec<_>>().join(", ")
    ))
}
