//! The writer's statements: a single-row upsert for each table, prepared once and executed for each
//! row. This avoids building and copying the value lists of multi-row statements.

use std::sync::LazyLock;

use dtask_client::api::when;
use dtask_core::state::outbox::{
    AttemptRow, AuditRow, HistoryGap, JournalRow, RunRow, TaskRow, WaitRow,
};
use rusqlite::Connection;

use super::row::RowBinder;
use crate::changes::KEPT;
use crate::read::ChangeEvents;
use crate::rejected::IS_REJECTED_ROW;
use crate::sql::signed;
use crate::tables::{
    self, ATTEMPTS, AUDIT, BULK_TASKS, BindRow as _, ColumnSchema, JOURNAL, RUNS, TASKS,
    TableSchema, WAITS,
};

static UPSERT_TASK: LazyLock<String> = LazyLock::new(|| statement(&TASKS, |_| true));
static UPSERT_PLAIN_TASK: LazyLock<String> = LazyLock::new(|| statement(&TASKS, |it| !it.rare));
static UPSERT_RUN: LazyLock<String> = LazyLock::new(|| statement(&RUNS, |_| true));
static UPSERT_ATTEMPT: LazyLock<String> = LazyLock::new(|| statement(&ATTEMPTS, |_| true));
static INSERT_AUDIT: LazyLock<String> = LazyLock::new(|| statement(&AUDIT, |_| true));
static INSERT_BULK_TASK: LazyLock<String> = LazyLock::new(|| statement(&BULK_TASKS, |_| true));
static INSERT_WAIT: LazyLock<String> = LazyLock::new(|| statement(&WAITS, |_| true));
static INSERT_JOURNAL: LazyLock<String> = LazyLock::new(|| statement(&JOURNAL, |_| true));

/// Builds an upsert that binds only the `given` columns. The others are NULL in `excluded`.
fn statement(table: &TableSchema, given: fn(&ColumnSchema) -> bool) -> String {
    let places: Vec<_> = table.columns.iter().filter(|it| given(it)).map(|_| "?").collect();
    let (name, columns, places) = (table.name, table.names(given), places.join(", "));
    format!("INSERT INTO {name} ({columns}) VALUES ({places}) {}", table.on_conflict())
}

/// Records a gap. The drop counts are cumulative, so earlier gaps are subtracted.
pub(super) fn gap(db: &Connection, gap: &HistoryGap) -> rusqlite::Result<()> {
    let sql = format!(
        "INSERT OR REPLACE INTO dtask_gaps (first, last, recorded_at, tasks, runs, executions) \
         SELECT ?1, ?2, ?6, max(?3 - ifnull(sum(tasks), 0), 0), \
         max(?4 - ifnull(sum(runs), 0), 0), max(?5 - ifnull(sum(executions), 0), 0) \
         FROM dtask_gaps WHERE first < ?1 AND NOT {IS_REJECTED_ROW}"
    );
    let mut row = RowBinder::new(db, &sql)?;
    row.number(gap.from).number(gap.to);
    row.number(gap.dropped.tasks).number(gap.dropped.runs).number(gap.dropped.attempts);
    row.time(when::now()).store()
}

/// Records a transaction's change events and deletes the oldest ones.
pub(super) fn changes(db: &Connection, changes: &ChangeEvents) -> rusqlite::Result<()> {
    let (first, last) = (signed(changes.first), signed(changes.last));
    db.prepare_cached(
        "INSERT OR REPLACE INTO dtask_changes (first, last, events) VALUES (?1, ?2, ?3)",
    )?
    .execute(rusqlite::params![first, last, &changes.events[..]])?;
    let old = signed(changes.last.saturating_sub(KEPT));
    db.prepare_cached("DELETE FROM dtask_changes WHERE last <= ?1")?.execute([old])?;
    Ok(())
}

pub(super) fn tasks(db: &Connection, rows: &[TaskRow]) -> rusqlite::Result<()> {
    let mut plain = RowBinder::new(db, &UPSERT_PLAIN_TASK)?;
    let mut any = RowBinder::new(db, &UPSERT_TASK)?;
    for task in rows {
        let is_plain = tables::is_plain(task);
        let row = if is_plain { &mut plain } else { &mut any };
        tables::task(row, task, is_plain);
        row.store()?;
    }
    Ok(())
}

pub(super) fn runs(db: &Connection, rows: &[RunRow]) -> rusqlite::Result<()> {
    upsert(db, &UPSERT_RUN, rows, tables::run)
}

/// Inserts audit entries, ignoring duplicates.
pub(super) fn audit_entries(db: &Connection, rows: &[AuditRow]) -> rusqlite::Result<()> {
    if rows.is_empty() {
        return Ok(());
    }
    let (own, in_bulk) = crate::audit::by_table(rows);
    upsert(db, &INSERT_AUDIT, own, tables::audit_entry)?;
    upsert(db, &INSERT_BULK_TASK, in_bulk, tables::bulk_task)
}

/// Inserts wait rows, ignoring duplicates.
pub(super) fn waits(db: &Connection, rows: &[WaitRow]) -> rusqlite::Result<()> {
    if rows.is_empty() {
        return Ok(());
    }
    upsert(db, &INSERT_WAIT, rows, crate::waits::bind)
}

/// Inserts changes to journals, ignoring duplicates.
pub(super) fn journal(db: &Connection, rows: &[JournalRow]) -> rusqlite::Result<()> {
    if rows.is_empty() {
        return Ok(());
    }
    upsert(db, &INSERT_JOURNAL, rows, crate::durable::bind)
}

pub(super) fn attempts(db: &Connection, rows: &[AttemptRow]) -> rusqlite::Result<()> {
    upsert(db, &UPSERT_ATTEMPT, rows, tables::attempt)
}

fn upsert<'r, 'db, R: 'r>(
    db: &'db Connection,
    sql: &str,
    rows: impl IntoIterator<Item = &'r R>,
    bind: fn(&mut RowBinder<'db>, &'r R),
) -> rusqlite::Result<()> {
    let mut row = RowBinder::new(db, sql)?;
    for each in rows {
        bind(&mut row, each);
        row.store()?;
    }
    Ok(())
}
