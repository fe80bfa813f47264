//! Uses a history database that outlived its cluster during a restore. It serves the rows that
//! `core` adds to the backup (P14.4), and the restored cluster then takes it over (P14.7).

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;

use dtask_core::id::{ClusterId, RunNumber, Token};
use dtask_core::state::outbox::{AttemptRow, JournalRow, RunRow, TaskRow, WaitRow};
use dtask_core::state::view::TaskView;
use dtask_core::state::{
    AttemptRange, AuditAction, AuditedChange, ChangedTasks, DurableRun, HistoryPosition, NO_ACTOR,
    RestoreSource,
};
use dtask_core::time::Timestamp;

use super::claim::cluster_text;
use super::columns::{self, Columns};
use super::rejected::IS_RESTORE;
use super::rows;
use super::sql::{Sql, SqlValue, signed};
use super::tables::{ATTEMPTS, RUNS, TASKS, WAITS};
use super::writer::{CursorPosition, HistoryWriter as _};
use super::{PostgresReader, PostgresUrl, PostgresWriter, SqliteReader, SqliteWriter};
use super::{queries, waits};
use crate::read::{AuditQuery, AuditRow, HistoryRead, JournalQuery, LEADER_LINE, RESTORE_ACT};

/// Rows per query. Each can be a megabyte.
const PAGE: usize = 256;
/// Rows of `tasks` that one query scans. Change numbers have no index, and a query must finish
/// within seconds even if few rows are new.
const WINDOW: usize = 4_096;
/// Selects the columns that [`rows::label`] decodes.
const LABELS: &str = "SELECT id, incarnation, name, type, queue FROM tasks";

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// A reader and a writer for the history database of a lost cluster.
#[derive(Debug)]
pub struct SurvivingHistory(RestoreBackend);

#[derive(Debug)]
enum RestoreBackend {
    Sqlite(SqliteReader, Box<SqliteWriter>),
    Postgres(PostgresReader, Box<PostgresWriter>),
}

/// The cursor row as it was when the restore opened the database.
#[derive(Clone, Copy, Debug)]
pub struct OpenedCursor {
    /// The cluster that owns the database.
    pub cluster: ClusterId,
    cursor: CursorPosition,
}

impl SurvivingHistory {
    pub fn sqlite(path: &Path) -> std::io::Result<Self> {
        let writer = Box::new(SqliteWriter::new(path.to_owned()));
        Ok(Self(RestoreBackend::Sqlite(SqliteReader::new(path)?, writer)))
    }

    pub fn postgres(url: &PostgresUrl) -> std::io::Result<Self> {
        let writer = Box::new(PostgresWriter::new(url.clone()));
        Ok(Self(RestoreBackend::Postgres(PostgresReader::new(url.clone())?, writer)))
    }

    /// Opens the database for a backup of `cluster` that recorded the database's `epoch`. The epoch
    /// survives restores, so a backup from before an earlier restore also matches. Fails if the
    /// database is empty or belongs to an unrelated cluster.
    pub async fn open(&mut self, cluster: ClusterId, epoch: u64) -> Result<OpenedCursor> {
        let remedy = "pass the history database that the original cluster used, or restore with \
                      --history none";
        let claim = self.read().claim().await.map_err(|error| format!("{error}; {remedy}"))?;
        let (found, its_epoch) = claim.ok_or_else(|| format!("the database is empty; {remedy}"))?;
        if found != cluster && its_epoch != epoch {
            let (found, ours) = (cluster_text(found), cluster_text(cluster));
            return Err(format!(
                "the database belongs to cluster {found}, but the backup is from cluster {ours}; \
                 {remedy}"
            )
            .into());
        }
        let cursor = match &mut self.0 {
            RestoreBackend::Sqlite(_, writer) => writer.open(found).await?,
            RestoreBackend::Postgres(_, writer) => writer.open(found).await?,
        };
        Ok(OpenedCursor { cluster: found, cursor })
    }

    /// How far the database had got when it was opened.
    pub async fn position(&self, seen: OpenedCursor) -> Result<HistoryPosition> {
        let CursorPosition { epoch, through } = seen.cursor;
        Ok(HistoryPosition { epoch, through, token: self.highest("id", "execution_logs").await? })
    }

    /// Transfers the database to the restored cluster, unless it was written to since it was
    /// opened. This fences the old cluster, whose id is in each batch's compare-and-set (P9.2).
    pub async fn transfer(&mut self, seen: OpenedCursor, successor: ClusterId) -> Result<()> {
        let CursorPosition { epoch, through } = seen.cursor;
        let sql = format!(
            "UPDATE dtask_cursor SET cluster_id = '{}' \
             WHERE cluster_id = '{}' AND epoch = {epoch} AND through = {through}",
            cluster_text(successor),
            cluster_text(seen.cluster),
        );
        if self.execute(sql).await? {
            Ok(())
        } else {
            Err("the old cluster is still writing to this database; stop that cluster first".into())
        }
    }

    /// Records a restore at time `at`: the change number `gap` stands for the changes that it lost,
    /// and an audit entry with that number has its `note`.
    pub async fn record_restore(&self, gap: u64, at: Timestamp, note: &str) -> Result<()> {
        let at = match &self.0 {
            RestoreBackend::Sqlite(..) => at.as_micros().to_string(),
            RestoreBackend::Postgres(..) => format!("'{at}'"),
        };
        let note = note.replace('\'', "''");
        // The audit entry comes first, because the gap is an ordinary one without it.
        let rows = [
            format!(
                "dtask_audit (at, change, actor, act, target, detail) \
                 VALUES ({at}, {gap}, '{NO_ACTOR}', '{RESTORE_ACT}', '', '{note}')"
            ),
            format!(
                "dtask_gaps (first, last, tasks, runs, executions) VALUES ({gap}, {gap}, 0, 0, 0)"
            ),
        ];
        for row in rows {
            self.execute(format!("INSERT INTO {row} ON CONFLICT DO NOTHING")).await?;
        }
        Ok(())
    }

    /// Runs a statement, and returns whether it changed a row.
    async fn execute(&self, sql: String) -> Result<bool> {
        Ok(match &self.0 {
            RestoreBackend::Sqlite(_, writer) => writer.execute(&sql)?,
            RestoreBackend::Postgres(_, writer) => writer.execute(sql).await?,
        })
    }

    async fn highest(&self, column: &str, table: &str) -> Result<u64> {
        let sql = Sql::new(format!("SELECT max({column}) AS highest FROM {table}"));
        let highest = self.query(sql, |row| row.number("highest")).await?.pop().flatten();
        Ok(highest.map_or(0, i64::unsigned_abs))
    }

    async fn query<T: Send + 'static>(
        &self,
        statement: Sql,
        decode: fn(&dyn Columns) -> sqlx::Result<T>,
    ) -> Result<Vec<T>> {
        let rows = match &self.0 {
            RestoreBackend::Sqlite(reader, _) => reader.all(statement, decode),
            RestoreBackend::Postgres(reader, _) => reader.all(statement, decode),
        };
        Ok(rows.await?)
    }

    fn read(&self) -> &dyn HistoryRead {
        match &self.0 {
            RestoreBackend::Sqlite(reader, _) => reader,
            RestoreBackend::Postgres(reader, _) => reader,
        }
    }
}

impl RestoreSource for SurvivingHistory {
    type Error = Box<dyn std::error::Error>;

    async fn last_gap(&self) -> Result<u64> {
        self.highest("last", &format!("dtask_gaps WHERE NOT {IS_RESTORE}")).await
    }

    async fn audit(&self, after: u64, since: Timestamp) -> Result<Vec<AuditedChange>> {
        let mut query = AuditQuery { limit: WINDOW as u32, ..AuditQuery::default() };
        let is_new = |row: &AuditRow| row.change > after || row.at > since;
        let is_command = |row: &AuditRow| *row.action != *RESTORE_ACT && row.bulk.is_none();
        let mut changes = Vec::new();
        loop {
            let page = self.read().audit(query.clone()).await?;
            query.after = page
                .last()
                .filter(|last| is_new(last) || !is_command(last))
                .map(|last| (last.at, last.change));
            for row in page.into_iter().filter(|row| is_new(row) && is_command(row)) {
                let AuditRow { change: number, at, action, target, detail, .. } = row;
                let action =
                    AuditAction::ALL.into_iter().find(|it| it.0 == &*action).map(|it| it.1);
                changes.push(AuditedChange { number, at, action, target, detail });
            }
            if query.after.is_none() {
                changes.reverse();
                return Ok(changes);
            }
        }
    }

    async fn leaders(&self, after: u64) -> Result<Vec<WaitRow>> {
        let mut sql = Sql::new(format!("SELECT {WAITS} FROM dtask_waits WHERE line = "));
        sql.text(LEADER_LINE).push(" AND change > ").bind(SqlValue::Number(signed(after)));
        sql.push(format_args!(" ORDER BY change LIMIT {WINDOW}"));
        self.query(sql, waits::decode).await
    }

    async fn tasks(&self, id: &str, after: u64) -> Result<ChangedTasks> {
        let mut end = Sql::new(format!("{LABELS} WHERE id > "));
        end.text(id).push(format_args!(" ORDER BY id LIMIT 1 OFFSET {WINDOW}"));
        let end = self.query(end, rows::label).await?.pop().map(|label| label.id);
        let mut page = Sql::new(format!("SELECT {TASKS} FROM tasks WHERE id > "));
        page.text(id).push(" AND change > ").bind(SqlValue::Number(signed(after)));
        if let Some(end) = &end {
            page.push(" AND id <= ").text(end.clone());
        }
        page.push(format_args!(" ORDER BY id LIMIT {PAGE}"));
        let task = |row: &dyn Columns| {
            let number = row.number("change")?.unwrap_or_default().unsigned_abs();
            Ok(TaskRow { number, deleted: row.flag("deleted")?, view: rows::task(row)? })
        };
        let tasks = self.query(page, task).await?;
        let next = tasks.get(PAGE - 1).map(|last| last.view.id.clone()).or(end);
        Ok(ChangedTasks { rows: tasks, next })
    }

    async fn task(&self, id: &str) -> Result<Option<TaskView>> {
        let mut task = self.query(queries::task(id), rows::task).await?.pop();
        if let Some(run) = task.as_mut().and_then(|task| task.last_run.as_mut()) {
            let latest = self.read().latest_execution(id, Some(run.run)).await?;
            run.token = latest.map(|row| row.view.token);
        }
        Ok(task)
    }

    async fn incarnations(&self, ids: &[&str]) -> Result<BTreeMap<Box<str>, u64>> {
        let mut sql = Sql::new(format!("{LABELS} WHERE id IN (NULL"));
        for id in ids {
            sql.push(", ").text(*id);
        }
        sql.push(")");
        let rows = self.query(sql, rows::label).await?;
        Ok(rows.into_iter().map(|row| (row.id, row.incarnation)).collect())
    }

    async fn runs(&self, task: &TaskView, first: RunNumber) -> Result<Vec<RunRow>> {
        let (mut runs, mut from) = (Vec::new(), Some(u64::from(first.0)));
        while let Some(run) = from {
            let mut sql = rows_of(task, &(RUNS.common() + ", moved_from"), "runs");
            sql.push(format_args!(" AND run >= {run} ORDER BY run LIMIT {WINDOW}"));
            let page = self.query(sql, rows::moved_run).await?;
            from = page.get(WINDOW - 1).map(|last| u64::from(last.view.run.0) + 1);
            runs.extend(page);
        }
        Ok(runs)
    }

    async fn attempts(
        &self,
        task: &TaskView,
        run: RunNumber,
        range: AttemptRange,
    ) -> Result<Vec<AttemptRow>> {
        let range = match range {
            AttemptRange::Through(last) => format!("<= {last} ORDER BY id DESC LIMIT {last}"),
            AttemptRange::After { attempt, first_token } => {
                format!("> {attempt} AND id >= {}", first_token.0)
            }
        };
        let mut sql = rows_of(task, &ATTEMPTS.brief(), "execution_logs");
        sql.push(format_args!(" AND run = {run} AND attempt {range}"));
        self.query(sql, rows::timed_attempt).await
    }

    async fn attempts_by_token(&self, tokens: Range<Token>) -> Result<Vec<AttemptRow>> {
        let (columns, first, end) = (ATTEMPTS.brief(), tokens.start.0, tokens.end.0);
        let sql =
            format!("SELECT {columns} FROM execution_logs WHERE id >= {first} AND id < {end}");
        self.query(Sql::new(sql), rows::timed_attempt).await
    }

    async fn journals(
        &self,
        runs: &[DurableRun],
        after: u64,
        mut each: impl FnMut(&JournalRow),
    ) -> Result<()> {
        for page in runs.chunks(PAGE) {
            // Most runs sleep and have no such row, so one query rules out many of them.
            let mut sql = Sql::new("SELECT CAST(column1 AS bigint) AS place FROM (VALUES ");
            for (place, DurableRun { task_id, incarnation, run }) in page.iter().enumerate() {
                sql.push(if place == 0 { "(" } else { ", (" }).push(place).push(", ");
                sql.text(task_id.clone()).push(format_args!(", {incarnation}, {run})"));
            }
            sql.push(format_args!(
                ") wanted WHERE (SELECT change FROM dtask_journal WHERE task_id = column2 AND \
                 incarnation = column3 AND run = column4 AND change > {after} LIMIT 1) > 0"
            ));
            let changed = self.query(sql, |row| columns::number::<usize>(row, "place")).await?;
            for run in changed.into_iter().filter_map(|place| page.get(place)) {
                let DurableRun { task_id, incarnation, run } = run.clone();
                let (limit, with_values) = (WINDOW as u32, true);
                let first = JournalQuery { task_id, incarnation, run, after, limit, with_values };
                let mut from = Some(after);
                while let Some(after) = from {
                    let rows = self.read().journal(JournalQuery { after, ..first.clone() }).await?;
                    rows.iter().for_each(&mut each);
                    from = rows.last().map(|last| last.number);
                }
            }
        }
        Ok(())
    }
}

/// Starts a query for the rows of one incarnation of a task.
fn rows_of(task: &TaskView, columns: &str, table: &str) -> Sql {
    let mut sql = Sql::new(format!("SELECT {columns} FROM {table} WHERE task_id = "));
    sql.text(task.id.clone()).push(format_args!(" AND incarnation = {}", task.serial));
    sql
}
