//! A database that has outlived its cluster: read for what the backup lacks (P14.4), then handed to the
//! cluster that begins with both (P14.7).

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use dtask_core::id::{ClusterId, RunNumber};
use dtask_core::state::outbox::{AttemptRow, RunRow, TaskRow};
use dtask_core::state::view::TaskView;
use dtask_core::state::{self, Recall, State, Tail, Verb};
use dtask_core::time::Timestamp;

use super::claim::cluster_text;
use super::queries::{self, signed};
use super::rows::{self, Columns};
use super::sql::{Sql, Value};
use super::tables::{ATTEMPTS, RUNS, TASKS};
use super::writer::{Cursor, Writer as _};
use super::{PostgresReader, PostgresUrl, PostgresWriter, SqliteReader, SqliteWriter};
use crate::ports::{ActQuery, ActedRow, HistoryRead};

/// Rows of one answer: each may weigh a megabyte.
const PAGE: usize = 256;
/// Rows of `tasks` that one question looks at. No index has change numbers, and an answer must come in
/// seconds however old most rows are.
const WINDOW: usize = 4_096;

/// How long a leader may have been frozen before it wrote its last entries, as far as tokens are concerned.
const TAIL_MAX: Duration = Duration::from_secs(86_400);

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// Both ends of such a database.
#[derive(Debug)]
pub struct Survivor(Ends);

#[derive(Debug)]
enum Ends {
    Sqlite(SqliteReader, Box<SqliteWriter>),
    Postgres(PostgresReader, Box<PostgresWriter>),
}

/// The cursor row as it stood when the reading began.
#[derive(Clone, Copy, Debug)]
pub struct Seen {
    /// Whose it is.
    pub cluster: ClusterId,
    cursor: Cursor,
}

impl Survivor {
    /// In a file.
    ///
    /// # Errors
    /// The operating system refuses a thread.
    pub fn sqlite(path: &Path) -> std::io::Result<Self> {
        let writer = Box::new(SqliteWriter::new(path.to_owned()));
        Ok(Self(Ends::Sqlite(SqliteReader::new(path)?, writer)))
    }

    /// On a server.
    ///
    /// # Errors
    /// The operating system refuses a thread.
    pub fn postgres(url: &PostgresUrl) -> std::io::Result<Self> {
        let writer = Box::new(PostgresWriter::new(url.clone()));
        Ok(Self(Ends::Postgres(PostgresReader::new(url.clone())?, writer)))
    }

    /// Opens it for a backup of `cluster` that names the database `epoch`. The epoch outlives restores,
    /// so an older backup of the same line will do.
    ///
    /// # Errors
    /// It cannot be read, is empty, or is a stranger's.
    pub async fn open(&mut self, cluster: ClusterId, epoch: u64) -> Result<Seen> {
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
            Ends::Sqlite(_, writer) => writer.open(found).await?,
            Ends::Postgres(_, writer) => writer.open(found).await?,
        };
        Ok(Seen { cluster: found, cursor })
    }

    /// Tells the state of a backup all rows that are newer.
    ///
    /// # Errors
    /// They cannot be read, or make no state.
    pub async fn recall(&self, seen: Seen, state: State, now: Timestamp) -> Result<Recall> {
        let (Cursor { epoch, through }, then) = (seen.cursor, state.at());
        let token = self.highest("id", "execution_logs").await?;
        let is_older = through < state.stored();
        let mut recall = Recall::begin(state, state::Survivor { epoch, through, token }, now)?;
        if self.highest("last", "dtask_gaps").await? > recall.after() {
            let gap = "the history database has a gap after the backup (see table dtask_gaps): \
                       tasks that finished during the gap will run again, and access tokens \
                       revoked during it are valid again";
            recall.doubt(gap.to_owned());
        }
        if is_older {
            let doubt = "the history database is older than the backup: tasks that finished after \
                         the backup will run again, and access tokens revoked after it are valid \
                         again";
            recall.doubt(doubt.to_owned());
        }
        self.acts(&mut recall, then).await?;
        let mut behind = Some(Box::default());
        while let Some(id) = behind {
            let tasks;
            (tasks, behind) = self.tasks(&id, recall.after()).await?;
            for row in tasks {
                let (runs, attempts) = match recall.first_run(&row.view) {
                    Some(first) => self.life(&row.view, first).await?,
                    None => Default::default(),
                };
                recall.task(row, &runs, &attempts)?;
            }
        }
        for id in recall.wanted() {
            recall.look(&id, self.task(&id).await?.as_ref());
        }
        Ok(recall)
    }

    /// Whether the cluster has agreed on something else than the tail of a log.
    ///
    /// # Errors
    /// Rows cannot be read.
    pub async fn belies(&self, tail: &Tail, state: &State) -> Result<bool> {
        let acts =
            self.last_acts(|act| tail.after().is_some_and(|after| act.change > after)).await?;
        if acts.iter().any(|act| tail.is_belied_by_act(act.change, act.at)) {
            return Ok(true);
        }
        let mut behind = Some(Box::default());
        while let Some((id, after)) = behind.zip(tail.after()) {
            let tasks;
            (tasks, behind) = self.tasks(&id, after).await?;
            if tasks.iter().any(|row| tail.is_belied_by(row, state)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// A task with the id of its latest execution, which its row lacks.
    async fn task(&self, id: &str) -> Result<Option<TaskView>> {
        let mut task = self.ask(queries::task(id), rows::task).await?.pop();
        if let Some(run) = task.as_mut().and_then(|task| task.last_run.as_mut()) {
            let latest = self.read().latest_execution(id, Some(run.run)).await?;
            run.token = latest.map(|row| row.view.token);
        }
        Ok(task)
    }

    /// Makes it the database of `heir`, if nothing was written since it was opened. Every batch names its
    /// cluster in its compare-and-set (P9.2), so none of the old one is stored from here on.
    ///
    /// # Errors
    /// Something was, or it cannot be written.
    pub async fn hand_over(&mut self, seen: Seen, heir: ClusterId) -> Result<()> {
        let Cursor { epoch, through } = seen.cursor;
        let sql = format!(
            "UPDATE dtask_cursor SET cluster_id = '{}' \
             WHERE cluster_id = '{}' AND epoch = {epoch} AND through = {through}",
            cluster_text(heir),
            cluster_text(seen.cluster),
        );
        let changed = match &self.0 {
            Ends::Sqlite(_, writer) => writer.execute(&sql)?,
            Ends::Postgres(_, writer) => writer.execute(sql).await?,
        };
        if changed {
            Ok(())
        } else {
            Err("the old cluster is still writing to this database; stop that cluster first".into())
        }
    }

    /// Rows behind an id that are newer than the change `after`, and behind which id it goes on.
    async fn tasks(&self, id: &str, after: u64) -> Result<(Vec<TaskRow>, Option<Box<str>>)> {
        let mut end = Sql::new("SELECT id, incarnation, name, type, queue FROM tasks WHERE id > ");
        end.text(id).push(format_args!(" ORDER BY id LIMIT 1 OFFSET {WINDOW}"));
        let end = self.ask(end, rows::label).await?.pop().map(|label| label.id);
        let mut page = Sql::new(format!("SELECT {TASKS} FROM tasks WHERE id > "));
        page.text(id).push(" AND change > ").bind(Value::Number(signed(after)));
        if let Some(end) = &end {
            page.push(" AND id <= ").text(end.clone());
        }
        page.push(format_args!(" ORDER BY id LIMIT {PAGE}"));
        let task = |row: &dyn Columns| {
            let number = row.number("change")?.unwrap_or_default().unsigned_abs();
            Ok(TaskRow { number, deleted: row.flag("deleted")?, view: rows::task(row)? })
        };
        let tasks = self.ask(page, task).await?;
        let next = tasks.get(PAGE - 1).map(|last| last.view.id.clone()).or(end);
        Ok((tasks, next))
    }

    /// A task's runs from `first` on, and the attempts of those that may be unfinished.
    async fn life(
        &self,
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
            let page = self.ask(own(&RUNS.common(), "runs", rest), rows::run).await?;
            from = page.get(WINDOW - 1).map(|last| u64::from(last.view.run.0) + 1);
            runs.extend(page);
        }
        let all = runs.iter().map(|row| &row.view).chain(&task.last_run);
        let begun = all.filter(|run| run.attempts > 0 && !run.status.is_terminal());
        let begun: std::collections::BTreeMap<_, _> =
            begun.map(|it| (it.run, it.attempts)).collect();
        let mut attempts = Vec::new();
        for (run, count) in begun {
            // From the newest: a schedule may have years of older ones.
            let rest = format!(" AND run = {run} ORDER BY id DESC LIMIT {count}");
            let sql = own(&ATTEMPTS.brief(), "execution_logs", rest);
            attempts.extend(self.ask(sql, rows::attempt_brief).await?);
        }
        Ok((runs, attempts))
    }

    async fn acts(&self, recall: &mut Recall, since: Timestamp) -> Result<()> {
        // A deposed leader's last entries have given the same numbers to other changes, and may be the later.
        let after = recall.after();
        let is_news = |act: &ActedRow| act.change > after || act.at > since;
        let acts = self.last_acts(|act| is_news(act) || act.at + TAIL_MAX > since).await?;
        let verb =
            |act: &ActedRow| Verb::ALL.into_iter().find(|it| it.0 == &*act.act).map(|it| it.1);
        let (news, old): (Vec<_>, Vec<_>) = acts.iter().partition(|act| is_news(act));
        // Upholds S22: a file does not tell which of its entries were agreed. To take a token back once more does
        // no harm, unless another was given its name since.
        let mut named = BTreeSet::new();
        for act in old {
            let verb = verb(act).filter(|it| matches!(it, Verb::CreateToken | Verb::RevokeToken));
            if verb.is_some() && named.insert(&act.target) && verb == Some(Verb::RevokeToken) {
                recall.act(Verb::RevokeToken, &act.target, &act.detail);
            }
        }
        for act in news.into_iter().rev() {
            if let Some(verb) = verb(act) {
                recall.act(verb, &act.target, &act.detail);
            }
        }
        Ok(())
    }

    /// The newest first, as long as they are news.
    async fn last_acts(&self, is_news: impl Fn(&ActedRow) -> bool) -> Result<Vec<ActedRow>> {
        let mut query = ActQuery { limit: WINDOW as u32, ..ActQuery::default() };
        let mut acts = Vec::new();
        loop {
            let page = self.read().acts(query.clone()).await?;
            query.after =
                page.last().filter(|last| is_news(last)).map(|last| (last.at, last.change));
            acts.extend(page.into_iter().filter(&is_news));
            if query.after.is_none() {
                return Ok(acts);
            }
        }
    }

    async fn highest(&self, column: &str, table: &str) -> Result<u64> {
        let sql = Sql::new(format!("SELECT max({column}) AS highest FROM {table}"));
        let highest = self.ask(sql, |row| row.number("highest")).await?.pop().flatten();
        Ok(highest.map_or(0, i64::unsigned_abs))
    }

    async fn ask<T: Send + 'static>(
        &self,
        question: Sql,
        decode: fn(&dyn Columns) -> sqlx::Result<T>,
    ) -> Result<Vec<T>> {
        let rows = match &self.0 {
            Ends::Sqlite(reader, _) => reader.all(question, decode),
            Ends::Postgres(reader, _) => reader.all(question, decode),
        };
        Ok(rows.await?)
    }

    fn read(&self) -> &dyn HistoryRead {
        match &self.0 {
            Ends::Sqlite(reader, _) => reader,
            Ends::Postgres(reader, _) => reader,
        }
    }
}
