//! The PostgreSQL writer's statements. New tasks and attempts are copied. An upsert binds each
//! column as an array (UNNEST), so a batch takes only a few round trips.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::LazyLock;

use dtask_client::api::when;
use dtask_core::state::outbox::{AttemptRow, HistoryBatch, HistoryGap, TaskRow};
use dtask_core::time::Timestamp;
use sqlx::postgres::PgArguments;
use sqlx::{Arguments as _, AssertSqlSafe, Error, Result};

use super::columns::{PgTimestamp, storable};
use super::connection::PgSession;
use super::copy;
use super::new_rows::NewRows;
use crate::changes::KEPT;
use crate::read::ChangeEvents;
use crate::rejected::IS_REJECTED_ROW;
use crate::sql::signed;
use crate::tables::{
    self, ATTEMPTS, AUDIT, BULK_TASKS, BindRow, ColumnType, JOURNAL, RUNS, TASKS, TableSchema,
    WAITS,
};

/// The most rows in one statement.
const ROWS_MAX: usize = 1_000;
/// The most payload and output bytes in one statement. PostgreSQL refuses a message of 1 GiB, and
/// needs several times a message's size in memory.
const BYTES_MAX: usize = 16 << 20;

static UPSERT_TASKS: LazyLock<String> = LazyLock::new(|| statement(&TASKS));
static UPSERT_RUNS: LazyLock<String> = LazyLock::new(|| statement(&RUNS));
static UPSERT_ATTEMPTS: LazyLock<String> = LazyLock::new(|| statement(&ATTEMPTS));
static INSERT_AUDIT: LazyLock<String> = LazyLock::new(|| statement(&AUDIT));
static INSERT_BULK_TASKS: LazyLock<String> = LazyLock::new(|| statement(&BULK_TASKS));
static INSERT_WAITS: LazyLock<String> = LazyLock::new(|| statement(&WAITS));
static INSERT_JOURNAL: LazyLock<String> = LazyLock::new(|| statement(&JOURNAL));

fn statement(table: &TableSchema) -> String {
    let arrays = table.columns.iter().enumerate().map(|(index, column)| {
        let array = match column.kind {
            ColumnType::Text => "text[]",
            ColumnType::Number => "bigint[]",
            ColumnType::Flag => "boolean[]",
            ColumnType::Bytes => "bytea[]",
            ColumnType::Time => "timestamptz[]",
        };
        format!("${}::{array}", index + 1)
    });
    let (name, arrays) = (table.name, arrays.collect::<Vec<_>>().join(", "));
    format!("INSERT INTO {name} ({table}) SELECT * FROM unnest({arrays}) {}", table.on_conflict())
}

/// Records a gap. Its counts are the cumulative ones minus those of earlier gaps.
pub(super) async fn gap(db: &mut PgSession, gap: &HistoryGap) -> Result<()> {
    let statement = sqlx::query(AssertSqlSafe(format!(
        "INSERT INTO dtask_gaps (first, last, recorded_at, tasks, runs, executions) \
         SELECT $1::bigint, $2::bigint, $6::timestamptz, \
         greatest($3::bigint - coalesce(sum(tasks), 0)::bigint, 0), \
         greatest($4::bigint - coalesce(sum(runs), 0)::bigint, 0), \
         greatest($5::bigint - coalesce(sum(executions), 0)::bigint, 0) \
         FROM dtask_gaps WHERE first < $1::bigint AND NOT {IS_REJECTED_ROW} \
         ON CONFLICT (first) DO UPDATE SET last = excluded.last, recorded_at = excluded.recorded_at, \
         tasks = excluded.tasks, runs = excluded.runs, executions = excluded.executions",
    )))
    .bind(signed(gap.from))
    .bind(signed(gap.to))
    .bind(signed(gap.dropped.tasks))
    .bind(signed(gap.dropped.runs))
    .bind(signed(gap.dropped.attempts))
    .bind(PgTimestamp(when::now()));
    db.execute(statement).await.map(drop)
}

/// Stores a transaction's events, and deletes the oldest ones.
pub(super) async fn changes(db: &mut PgSession, changes: &ChangeEvents) -> Result<()> {
    let statement = sqlx::query(
        "WITH old AS (DELETE FROM dtask_changes WHERE last <= $4) \
         INSERT INTO dtask_changes (first, last, events) VALUES ($1, $2, $3) \
         ON CONFLICT (last) DO UPDATE SET first = excluded.first, events = excluded.events",
    )
    .bind(signed(changes.first))
    .bind(signed(changes.last))
    .bind(&changes.events[..])
    .bind(signed(changes.last.saturating_sub(KEPT)));
    db.execute(statement).await.map(drop)
}

/// A batch's tasks and attempts, divided by the statement that writes them.
pub(super) struct WritePlan<'b> {
    pub(super) batch: &'b HistoryBatch,
    upserted_tasks: Vec<&'b TaskRow>,
    copied_tasks: Vec<&'b TaskRow>,
    upserted_attempts: Vec<&'b AttemptRow>,
    copied_attempts: Vec<&'b AttemptRow>,
}

impl<'b> WritePlan<'b> {
    /// A plan that works whichever rows exist.
    pub(super) fn upserting(batch: &'b HistoryBatch) -> Self {
        Self {
            batch,
            upserted_tasks: newest_of_each_id(&batch.tasks),
            copied_tasks: Vec::new(),
            upserted_attempts: batch.attempts.iter().collect(),
            copied_attempts: Vec::new(),
        }
    }

    /// A plan that copies the new rows. It marks all rows as sent.
    pub(super) fn copying(batch: &'b HistoryBatch, new: &mut NewRows) -> Self {
        let mut plan = Self::upserting(batch);
        let may_copy = !new.is_paused();
        let is_copied = |row: &mut &TaskRow| new.tasks.take(row.view.serial) && may_copy;
        plan.copied_tasks = plan.upserted_tasks.extract_if(.., is_copied).collect();
        let is_copied = |row: &mut &AttemptRow| new.attempts.take(row.view.token.0) && may_copy;
        plan.copied_attempts = plan.upserted_attempts.extract_if(.., is_copied).collect();
        plan
    }

    pub(super) const fn copies(&self) -> bool {
        !(self.copied_tasks.is_empty() && self.copied_attempts.is_empty())
    }

    /// Writes the batch's rows.
    pub(super) async fn write(&self, db: &mut PgSession) -> Result<()> {
        let runs = Vec::from_iter(&self.batch.runs);
        let (audit_entries, in_bulk) = crate::audit::by_table(&self.batch.audit_entries);
        copy::insert(db, &TASKS, &self.copied_tasks, whole_task).await?;
        upsert(db, &TASKS, &UPSERT_TASKS, &self.upserted_tasks, whole_task).await?;
        upsert(db, &RUNS, &UPSERT_RUNS, &runs, tables::run).await?;
        copy::insert(db, &ATTEMPTS, &self.copied_attempts, tables::attempt).await?;
        upsert(db, &ATTEMPTS, &UPSERT_ATTEMPTS, &self.upserted_attempts, tables::attempt).await?;
        upsert(db, &AUDIT, &INSERT_AUDIT, &audit_entries, tables::audit_entry).await?;
        upsert(db, &BULK_TASKS, &INSERT_BULK_TASKS, &in_bulk, tables::bulk_task).await?;
        let waits = Vec::from_iter(&self.batch.waits);
        upsert(db, &WAITS, &INSERT_WAITS, &waits, crate::waits::bind).await?;
        let journal = Vec::from_iter(&self.batch.journal);
        upsert(db, &JOURNAL, &INSERT_JOURNAL, &journal, crate::durable::bind).await
    }
}

fn whole_task<'r>(row: &mut impl BindRow<'r>, task: &'r TaskRow) {
    tables::task(row, task, false);
}

/// A statement can write each key only once, but a batch can hold two incarnations of an id.
fn newest_of_each_id(rows: &[TaskRow]) -> Vec<&TaskRow> {
    let mut newest: HashMap<&str, usize> = HashMap::with_capacity(rows.len());
    let age = |row: &TaskRow| (row.view.serial, row.number);
    for (index, row) in rows.iter().enumerate() {
        let kept = newest.entry(&row.view.id).or_insert(index);
        if age(&rows[*kept]) <= age(row) {
            *kept = index;
        }
    }
    let mut kept: Vec<usize> = newest.into_values().collect();
    kept.sort_unstable();
    kept.into_iter().map(|index| &rows[index]).collect()
}

async fn upsert<'r, R>(
    db: &mut PgSession,
    table: &TableSchema,
    sql: &'static str,
    mut rows: &[&'r R],
    bind: fn(&mut ColumnArrays<'r>, &'r R),
) -> Result<()> {
    while !rows.is_empty() {
        let mut statement = ColumnArrays::of(table);
        while !statement.is_full()
            && let Some(&row) = rows.split_off_first()
        {
            bind(&mut statement, row);
            statement.end_row();
        }
        db.execute(sqlx::query_with(sql, statement.arguments()?)).await?;
    }
    Ok(())
}

/// The values of one statement, as one array per column.
struct ColumnArrays<'r> {
    columns: Vec<ColumnArray<'r>>,
    /// The column that is bound next.
    next: usize,
    rows: usize,
    bytes: usize,
}

enum ColumnArray<'r> {
    Text(Vec<Option<Cow<'r, str>>>),
    Number(Vec<Option<i64>>),
    Flag(Vec<bool>),
    Bytes(Vec<Option<&'r [u8]>>),
    Time(Vec<Option<PgTimestamp>>),
}

impl<'r> ColumnArrays<'r> {
    fn of(table: &TableSchema) -> Self {
        let columns = table.columns.iter().map(|column| match column.kind {
            ColumnType::Text => ColumnArray::Text(Vec::new()),
            ColumnType::Number => ColumnArray::Number(Vec::new()),
            ColumnType::Flag => ColumnArray::Flag(Vec::new()),
            ColumnType::Bytes => ColumnArray::Bytes(Vec::new()),
            ColumnType::Time => ColumnArray::Time(Vec::new()),
        });
        Self { columns: columns.collect(), next: 0, rows: 0, bytes: 0 }
    }

    const fn is_full(&self) -> bool {
        self.rows >= ROWS_MAX || self.bytes >= BYTES_MAX
    }

    fn end_row(&mut self) {
        assert_eq!(self.next, self.columns.len(), "a row has every column");
        (self.next, self.rows) = (0, self.rows + 1);
    }

    fn arguments(self) -> Result<PgArguments> {
        let mut arguments = PgArguments::default();
        for column in self.columns {
            match column {
                ColumnArray::Text(values) => arguments.add(values),
                ColumnArray::Number(values) => arguments.add(values),
                ColumnArray::Flag(values) => arguments.add(values),
                ColumnArray::Bytes(values) => arguments.add(values),
                ColumnArray::Time(values) => arguments.add(values),
            }
            .map_err(Error::Encode)?;
        }
        Ok(arguments)
    }

    fn column(&mut self) -> &mut ColumnArray<'r> {
        self.next += 1;
        &mut self.columns[self.next - 1]
    }

    fn any_text(&mut self, value: Cow<'r, str>) -> &mut Self {
        match self.column() {
            ColumnArray::Text(values) => values.push(Some(storable(value))),
            _ => unreachable!("rows bind columns in the table's order"),
        }
        self
    }
}

impl<'r> BindRow<'r> for ColumnArrays<'r> {
    fn text(&mut self, value: &'r str) -> &mut Self {
        self.any_text(value.into())
    }

    fn owned_text(&mut self, value: String) -> &mut Self {
        self.any_text(value.into())
    }

    fn signed(&mut self, value: i64) -> &mut Self {
        match self.column() {
            ColumnArray::Number(values) => values.push(Some(value)),
            _ => unreachable!("rows bind columns in the table's order"),
        }
        self
    }

    fn flag(&mut self, value: bool) -> &mut Self {
        match self.column() {
            ColumnArray::Flag(values) => values.push(value),
            _ => unreachable!("rows bind columns in the table's order"),
        }
        self
    }

    fn bytes(&mut self, value: &'r [u8]) -> &mut Self {
        self.bytes += value.len();
        match self.column() {
            ColumnArray::Bytes(values) => values.push(Some(value)),
            _ => unreachable!("rows bind columns in the table's order"),
        }
        self
    }

    fn time(&mut self, at: Timestamp) -> &mut Self {
        match self.column() {
            ColumnArray::Time(values) => values.push(Some(PgTimestamp(at))),
            _ => unreachable!("rows bind columns in the table's order"),
        }
        self
    }

    fn nulls(&mut self, count: usize) -> &mut Self {
        for _ in 0..count {
            match self.column() {
                ColumnArray::Text(values) => values.push(None),
                ColumnArray::Number(values) => values.push(None),
                ColumnArray::Time(values) => values.push(None),
                ColumnArray::Bytes(values) => values.push(None),
                ColumnArray::Flag(_) => unreachable!("a flag is never NULL"),
            }
        }
        self
    }
}
