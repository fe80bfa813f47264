//! Uses a history database that outlived its cluster during a restore. The backup is reconciled
//! with the database's newer rows (P14.4), and the restored cluster then takes it over (P14.7).

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use dtask_core::id::{ClusterId, RunNumber};
use dtask_core::state::outbox::{AttemptRow, JournalRow, RunRow, TaskRow};
use dtask_core::state::view::TaskView;
use dtask_core::state::{
    self, AuditAction, DurableRun, NO_ACTOR, Reconciler, State, UncommittedTail,
};
use dtask_core::time::Timestamp;

use super::claim::cluster_text;
use super::rejected::IS_RESTORE;
use super::rows::{self, Columns};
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

/// How far back token revocations are reapplied. It bounds how long a deposed leader may have been
/// frozen before it wrote its last entries.
const TAIL_MAX: Duration = Duration::from_secs(86_400);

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

    /// Reconciles a backup's state with all newer rows in the database.
    pub async fn reconcile(
        &self,
        seen: OpenedCursor,
        state: State,
        now: Timestamp,
    ) -> Result<Reconciler> {
        let (CursorPosition { epoch, through }, then) = (seen.cursor, state.at());
        let token = self.highest("id", "execution_logs").await?;
        let is_older = through < state.stored();
        let mut recall =
            Reconciler::begin(state, state::HistoryPosition { epoch, through, token }, now)?;
        let gaps = format!("dtask_gaps WHERE NOT {IS_RESTORE}");
        if self.highest("last", &gaps).await? > recall.after() {
            let gap = "the history database has a gap after the backup (see table dtask_gaps): \
                       tasks that finished during the gap will run again, as will the steps that \
                       durable runs recorded, and access tokens revoked during it are valid again";
            recall.warn(gap.to_owned());
        }
        if is_older {
            let warning = "the history database is older than the backup: tasks that finished after \
                         the backup will run again, as will the steps that durable runs recorded, \
                         and access tokens revoked after it are valid again";
            recall.warn(warning.to_owned());
        }
        self.replay_audit(&mut recall, then).await?;
        let mut cursor_id = Some(Box::default());
        while let Some(id) = cursor_id {
            let tasks;
            (tasks, cursor_id) = self.tasks(&id, recall.after()).await?;
            for row in tasks {
                let (runs, attempts) = match recall.first_run(&row.view) {
                    Some(first) => self.runs_and_attempts(&recall, &row.view, first).await?,
                    None => Default::default(),
                };
                recall.add_task(row, &runs, &attempts)?;
            }
        }
        for id in recall.wanted() {
            if let Some(row) = self.task(&id).await? {
                recall.add_lookup(&row);
            }
        }
        self.find_missing(&mut recall).await?;
        let (runs, after) = (recall.durable_runs(), recall.after());
        self.journal_rows(&runs, after, |row| recall.add_journal_row(row)).await?;
        Ok(recall)
    }

    /// Passes on the changes to these runs' journals after change `after`.
    async fn journal_rows(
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
            let changed = self.query(sql, |row| rows::number::<usize>(row, "place")).await?;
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

    /// Finds the unfinished tasks of the backup that have lost their rows.
    async fn find_missing(&self, recall: &mut Reconciler) -> Result<()> {
        loop {
            let expected = recall.take_expected(PAGE);
            if expected.is_empty() {
                return Ok(());
            }
            let mut sql = Sql::new(format!("{LABELS} WHERE id IN (NULL"));
            for id in expected.keys() {
                sql.push(", ").text(id.clone());
            }
            sql.push(")");
            let rows = self.query(sql, rows::label).await?.into_iter();
            let found: BTreeMap<_, _> = rows.map(|row| (row.id, row.incarnation)).collect();
            for (id, serial) in expected {
                if found.get(&id).is_none_or(|found| *found < serial) {
                    recall.add_missing(&id);
                }
            }
        }
    }

    /// Whether the database shows that the cluster committed something other than this log tail.
    pub async fn contradicts(&self, tail: &UncommittedTail, state: &State) -> Result<bool> {
        let acts =
            self.recent_audit(|act| tail.after().is_some_and(|after| act.change > after)).await?;
        if acts.iter().any(|act| tail.is_contradicted_by_audit(act.change, act.at)) {
            return Ok(true);
        }
        if let Some(after) = tail.after() {
            // A leader row has its log entry's time, like an audit entry. Other wait rows do not.
            let mut sql = Sql::new(format!("SELECT {WAITS} FROM dtask_waits WHERE line = "));
            sql.text(LEADER_LINE).push(" AND change > ").bind(SqlValue::Number(signed(after)));
            sql.push(format_args!(" ORDER BY change LIMIT {WINDOW}"));
            let leaders = self.query(sql, waits::decode).await?;
            if leaders.iter().any(|row| tail.is_contradicted_by_audit(row.number, row.entry.at)) {
                return Ok(true);
            }
            // So does a journal's row, and a step changes no other row.
            let (runs, mut differs) = (Vec::from_iter(state.durable_runs()), false);
            self.journal_rows(&runs, after, |row| {
                differs |= tail.is_contradicted_by_audit(row.number, row.change.at);
            })
            .await?;
            if differs {
                return Ok(true);
            }
        }
        let tokens = tail.tokens();
        for first in (tokens.start.0..tokens.end.0).step_by(WINDOW) {
            let (columns, last) = (ATTEMPTS.brief(), first + WINDOW as u64 - 1);
            let sql =
                format!("SELECT {columns} FROM execution_logs WHERE id BETWEEN {first} AND {last}");
            let rows = self.query(Sql::new(sql), rows::timed_attempt).await?;
            if rows
                .iter()
                .any(|it| tail.is_contradicted_by_attempt(it.view.token, it.view.opened_at))
            {
                return Ok(true);
            }
        }
        let mut cursor_id = Some(Box::default());
        while let Some((id, after)) = cursor_id.zip(tail.after()) {
            let tasks;
            (tasks, cursor_id) = self.tasks(&id, after).await?;
            if tasks.iter().any(|row| tail.is_contradicted_by(row, state)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Reads a task, and adds the id of its latest execution, which its row lacks.
    async fn task(&self, id: &str) -> Result<Option<TaskView>> {
        let mut task = self.query(queries::task(id), rows::task).await?.pop();
        if let Some(run) = task.as_mut().and_then(|task| task.last_run.as_mut()) {
            let latest = self.read().latest_execution(id, Some(run.run)).await?;
            run.token = latest.map(|row| row.view.token);
        }
        Ok(task)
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

    /// Reads a page of the tasks after `id` that changed since `after`, and the id to resume at.
    async fn tasks(&self, id: &str, after: u64) -> Result<(Vec<TaskRow>, Option<Box<str>>)> {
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
        Ok((tasks, next))
    }

    /// A task's runs from `first` on, and the attempts of those that may be unfinished.
    async fn runs_and_attempts(
        &self,
        recall: &Reconciler,
        task: &TaskView,
        first: RunNumber,
    ) -> Result<(Vec<RunRow>, Vec<AttemptRow>)> {
        let own = |columns: &str, table: &str, rest: String| {
            let mut sql = Sql::new(format!("SELECT {columns} FROM {table} WHERE task_id = "));
            sql.text(task.id.clone()).push(format_args!(" AND incarnation = {}", task.serial));
            sql.push(rest);
            sql
        };
        let (mut runs, mut from) = (Vec::new(), Some(u64::from(first.0)));
        while let Some(run) = from {
            let rest = format!(" AND run >= {run} ORDER BY run LIMIT {WINDOW}");
            let page = self.query(own(&RUNS.common(), "runs", rest), rows::run).await?;
            from = page.get(WINDOW - 1).map(|last| u64::from(last.view.run.0) + 1);
            runs.extend(page);
        }
        let mut attempts = Vec::new();
        for (run, count) in recall.unfinished_runs(task, &runs) {
            // Both queries avoid the years of older attempts that a schedule can have.
            let since = recall.first_token().0;
            let known = (count > 0).then(|| format!("<= {count} ORDER BY id DESC LIMIT {count}"));
            let newer = (run.0 < task.runs_count).then(|| format!("> {count} AND id >= {since}"));
            for range in known.into_iter().chain(newer) {
                let rest = format!(" AND run = {run} AND attempt {range}");
                let sql = own(&ATTEMPTS.brief(), "execution_logs", rest);
                attempts.extend(self.query(sql, rows::timed_attempt).await?);
            }
        }
        Ok((runs, attempts))
    }

    async fn replay_audit(&self, recall: &mut Reconciler, since: Timestamp) -> Result<()> {
        // A deposed leader's last entries can reuse these change numbers, and have later times.
        let after = recall.after();
        let is_new = |act: &AuditRow| act.change > after || act.at > since;
        let acts = self.recent_audit(|act| is_new(act) || act.at + TAIL_MAX > since).await?;
        let verb = |act: &AuditRow| {
            AuditAction::ALL.into_iter().find(|it| it.0 == &*act.action).map(|it| it.1)
        };
        let (news, old): (Vec<_>, Vec<_>) = acts.iter().partition(|act| is_new(act));
        // Upholds S22: a log file does not show which of its entries were committed. Revoking a
        // token again is harmless, unless its name has been reused since.
        let mut named = BTreeSet::new();
        for act in old {
            use AuditAction::{CreateToken, RevokeToken, RotateToken};
            if let Some(verb @ (CreateToken | RevokeToken | RotateToken)) = verb(act)
                && named.insert(&act.target)
                && verb != CreateToken
            {
                recall.add_audit_entry(act.at, verb, &act.target, &act.detail);
            }
        }
        for act in news.into_iter().rev() {
            if let Some(verb) = verb(act) {
                recall.add_audit_entry(act.at, verb, &act.target, &act.detail);
            }
        }
        Ok(())
    }

    /// Reads the audit entries of commands, newest first, for as long as `is_new` holds.
    async fn recent_audit(&self, is_new: impl Fn(&AuditRow) -> bool) -> Result<Vec<AuditRow>> {
        let mut query = AuditQuery { limit: WINDOW as u32, ..AuditQuery::default() };
        let is_command = |act: &AuditRow| *act.action != *RESTORE_ACT && act.bulk.is_none();
        let mut acts = Vec::new();
        loop {
            let page = self.read().audit(query.clone()).await?;
            query.after = page
                .last()
                .filter(|last| is_new(last) || !is_command(last))
                .map(|last| (last.at, last.change));
            acts.extend(page.into_iter().filter(|act| is_new(act) && is_command(act)));
            if query.after.is_none() {
                return Ok(acts);
            }
        }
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
