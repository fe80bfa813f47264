//! The history reader for both databases. Any node can use it, and it runs on its own threads.

mod audit_log;
mod backend;
mod expired;
mod run;
mod schema;

use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use dtask_core::api::{StoredId, TaskFilter};
use dtask_core::id::{ClusterId, RunNumber, Token};
use dtask_core::spec::role;
use dtask_core::state::outbox::{self, AttemptRow, JournalRow, RunRow, WaitRow};
use dtask_core::state::view::{TaskStatus, TaskView};
use dtask_core::state::{AuditAction, Retention};
use dtask_core::time::Timestamp;
use futures_util::future::BoxFuture;
use tokio::runtime::Runtime;
use tokio::sync::oneshot;

pub(super) use backend::{QueryResult, QueryResults, ReadBackend, RowSet};

use self::run::Schema;
use self::schema::SchemaCheck;
use super::columns::{Columns, number};
use super::spans::FilterStrategy;
use super::sql::Sql;
use super::tables::ATTEMPTS;
use super::{
    audit, claim, durable, erase, lookups, losses, overviews, postgres, queries, rows, stored_ids,
    timeline, waits,
};
use crate::read::{
    AuditQuery, AuditRow, BadRunQuery, ChangeEvents, ExecutionQuery, ExpiredTasks, HistoryRead,
    HistoryTask, JournalChildQuery, JournalQuery, QueryFuture, QueryGate, RejectedQuery,
    RejectedRow, ResentId, RunQuery, SearchPosition, StatsQuery, StatsRow, TaskQuery, TaskSummary,
    TimeWindow, WaitCount,
};

const COVERS_POLL: Duration = Duration::from_millis(10);
/// The longest interval for polling the cursor. The backoff keeps waiting readers from loading a
/// database that is behind.
const COVERS_POLL_MAX: Duration = Duration::from_millis(100);

/// Runs and decodes the API's queries on one history database.
pub struct HistoryReader<S> {
    source: S,
    shared: Arc<ReaderShared>,
    schema: Arc<SchemaCheck>,
    gate: Option<QueryGate>,
}

impl<S: fmt::Debug> fmt::Debug for HistoryReader<S> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("HistoryReader")
            .field("source", &self.source)
            .finish_non_exhaustive()
    }
}

/// The part of a reader that its gated copies share.
#[derive(Debug)]
struct ReaderShared {
    /// Owns the timers and connections, whichever runtime calls the reader. It is shut down in the
    /// background, because a runtime cannot be dropped inside another.
    runtime: Option<Runtime>,
}

impl<S: ReadBackend> HistoryReader<S> {
    /// Creates a reader, calling `source` inside the reader's own runtime.
    pub(super) fn of(source: impl FnOnce() -> S) -> std::io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("history-read")
            .enable_all()
            .build()?;
        let source = {
            let _inside = runtime.enter();
            source()
        };
        let shared = Arc::new(ReaderShared { runtime: Some(runtime) });
        Ok(Self { source, shared, schema: Arc::default(), gate: None })
    }
}

impl Drop for ReaderShared {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl<S: ReadBackend> HistoryRead for HistoryReader<S> {
    fn with_gate(&self, gate: QueryGate) -> Option<Arc<dyn HistoryRead>> {
        let (source, shared) = (self.source.clone(), self.shared.clone());
        Some(Arc::new(Self { source, shared, schema: self.schema.clone(), gate: Some(gate) }))
    }

    fn covers(&self, number: u64, within: Duration) -> BoxFuture<'_, bool> {
        let source = self.source.clone();
        let (sender, covered) = oneshot::channel();
        self.on_own_threads(Box::pin(async move {
            let wait = tokio::time::timeout(within, async {
                let mut pause = COVERS_POLL;
                loop {
                    // Errors are retried, because the database may appear within the time limit.
                    let through = source.through().await;
                    if through.is_ok_and(|through| through.unsigned_abs() >= number) {
                        return;
                    }
                    tokio::time::sleep(pause).await;
                    pause = (pause + pause / 10).min(COVERS_POLL_MAX);
                }
            });
            let _gone = sender.send(wait.await.is_ok());
        }));
        Box::pin(async move { covered.await.unwrap_or(false) })
    }

    fn claim(&self) -> QueryFuture<'_, Option<(ClusterId, u64)>> {
        let claim = |row: &dyn Columns| -> sqlx::Result<_> {
            let cluster = row.text("cluster_id")?.and_then(claim::read_cluster);
            Ok(cluster.zip(row.number("epoch")?.map(i64::unsigned_abs)))
        };
        // A restore must know whose database this is before it migrates it.
        self.several_on(Schema::Any, vec![queries::claim()], move |tables| {
            tables.iter().flatten().next().map_or(Ok(None), |row| claim(&**row))
        })
    }

    fn task<'a>(&'a self, id: &'a str) -> QueryFuture<'a, Option<TaskView>> {
        self.first(queries::task(id), rows::task)
    }

    fn deleted_task<'a>(&'a self, id: &'a str) -> QueryFuture<'a, Option<TaskView>> {
        self.first(queries::deleted_task(id), rows::task)
    }

    fn stored_task<'a>(
        &'a self,
        id: &'a str,
        with_execution: bool,
    ) -> QueryFuture<'a, HistoryTask> {
        Box::pin(async move {
            let of_task = RejectedQuery::OfTask { id: id.into(), run: None };
            let wanted = [
                Some(Sql::new(queries::THROUGH)),
                Some(losses::losses(&of_task)),
                Some(queries::task(id)),
                with_execution.then(|| queries::latest_execution(id, None)),
            ];
            let decode = move |tables: Vec<RowSet>| -> sqlx::Result<HistoryTask> {
                let mut tables = tables.into_iter();
                let mut next = || tables.next().unwrap_or_default();
                let through = next().first().map(|row| row.number("through")).transpose()?;
                let losses = next();
                let losses = losses.iter().map(|row| rows::loss(&**row));
                Ok(HistoryTask {
                    through: through.flatten().map(i64::unsigned_abs),
                    rejected: losses.collect::<sqlx::Result<_>>()?,
                    task: next().first().map(|row| rows::task(&**row)).transpose()?,
                    execution: next().first().map(|row| rows::attempt(&**row)).transpose()?,
                })
            };
            self.several(wanted.into_iter().flatten().collect(), decode).await
        })
    }

    fn stored_ids(&self, ids: Vec<ResentId>) -> QueryFuture<'_, Vec<StoredId>> {
        let queries = ids.chunks(stored_ids::IDS_AT_ONCE).map(stored_ids::query).collect();
        self.several(queries, move |tables| {
            let rows = tables.iter().flatten().map(|row| stored_ids::decode(&**row));
            let stored = rows.collect::<sqlx::Result<Vec<_>>>()?;
            // A database without a cursor returns nothing.
            if stored.len() == ids.len() { Ok(stored) } else { Err(sqlx::Error::RowNotFound) }
        })
    }

    fn is_before_gap<'a>(&'a self, id: &'a str) -> QueryFuture<'a, bool> {
        Box::pin(async move {
            let gap = queries::gap_after(id);
            Ok(self.first(gap, |row| row.number("first")).await?.is_some())
        })
    }

    fn rejected_rows(&self, query: RejectedQuery) -> QueryFuture<'_, Vec<RejectedRow>> {
        self.all(losses::losses(&query), rows::loss)
    }

    fn status_counts(&self, queue: &str) -> QueryFuture<'_, Vec<(TaskStatus, u64)>> {
        self.all(queries::status_counts(queue, S::FILTER_STRATEGY), rows::status_count)
    }

    fn count_tasks(&self, filter: TaskFilter) -> QueryFuture<'_, Vec<(TaskStatus, u64)>> {
        self.all(queries::task_counts(filter, S::FILTER_STRATEGY), rows::status_count)
    }

    fn small_tasks(&self, ids: Vec<Box<str>>, through: u64) -> QueryFuture<'_, Vec<TaskView>> {
        self.all(lookups::small_tasks(&ids, through, S::FILTER_STRATEGY), rows::task)
    }

    fn latest_attempts(&self, task_ids: Vec<Box<str>>) -> QueryFuture<'_, Vec<AttemptRow>> {
        let query = lookups::latest_attempts(&task_ids, S::FILTER_STRATEGY);
        self.all(query, rows::attempt_brief)
    }

    fn tasks(&self, query: TaskQuery) -> QueryFuture<'_, Vec<TaskView>> {
        self.all(queries::task_page(&query, S::FILTER_STRATEGY), rows::task_brief)
    }

    fn search<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<SearchPosition>,
        limit: u32,
    ) -> QueryFuture<'a, Vec<(Box<str>, TaskView)>> {
        self.all(
            queries::search_by_prefix(prefix, after.as_ref(), limit, S::FILTER_STRATEGY),
            rows::search_hit,
        )
    }

    fn runs(&self, query: RunQuery) -> QueryFuture<'_, Vec<RunRow>> {
        self.all(queries::runs(query), rows::moved_run)
    }

    fn run<'a>(
        &'a self,
        task_id: &'a str,
        incarnation: u64,
        run: RunNumber,
    ) -> QueryFuture<'a, Option<RunRow>> {
        let query = queries::run(task_id, incarnation, run);
        self.first(query, rows::run_with_payload)
    }

    fn latest_runs(&self, task_ids: Vec<Box<str>>, latest: u32) -> QueryFuture<'_, Vec<RunRow>> {
        let query = overviews::latest_runs(&task_ids, latest);
        self.all(query, rows::moved_run)
    }

    fn bad_runs(&self, query: BadRunQuery) -> QueryFuture<'_, Vec<RunRow>> {
        self.all(overviews::bad_runs(&query), rows::moved_run)
    }

    fn labels(&self, task_ids: Vec<Box<str>>) -> QueryFuture<'_, Vec<TaskSummary>> {
        if task_ids.is_empty() {
            return Box::pin(async { Ok(Vec::new()) });
        }
        self.all(lookups::labels(&task_ids), rows::label)
    }

    fn latest_incarnation(&self, task_id: &str) -> QueryFuture<'_, Option<u64>> {
        self.first(lookups::latest_incarnation(task_id), |row| number(row, "incarnation"))
    }

    fn audit(&self, query: AuditQuery) -> QueryFuture<'_, Vec<AuditRow>> {
        Box::pin(async move {
            let pages = vec![audit::page(&query), audit::bulk_page(&query)];
            let mut rows = self.all_of(pages, rows::audit_entry).await?;
            rows.sort_by_key(|row| std::cmp::Reverse((row.at, row.change)));
            rows.truncate(query.limit as usize);
            Ok(rows)
        })
    }

    fn bulk_count(&self, id: u64, act: &str) -> QueryFuture<'_, Option<u64>> {
        self.first(audit::bulk_count(id, act), |row| number(row, "count"))
    }

    fn count_expired(
        &self,
        now: Timestamp,
        retention: Retention,
        after: String,
    ) -> QueryFuture<'_, Option<ExpiredTasks>> {
        match S::FILTER_STRATEGY {
            FilterStrategy::Indexes => {
                Box::pin(self.expired_tasks::<postgres::Dialect>(now, retention, after))
            }
            FilterStrategy::Spans => {
                Box::pin(self.expired_tasks::<rusqlite::Connection>(now, retention, after))
            }
        }
    }

    fn count_expired_audit(&self, before: Timestamp) -> QueryFuture<'_, u64> {
        let query = match S::FILTER_STRATEGY {
            FilterStrategy::Indexes => audit::count_expired::<postgres::Dialect>(before),
            FilterStrategy::Spans => audit::count_expired::<rusqlite::Connection>(before),
        };
        let count = self.first(query, |row| number(row, "count"));
        Box::pin(async move { Ok(count.await?.unwrap_or(0)) })
    }

    fn erasures(&self) -> QueryFuture<'_, (u64, u64)> {
        let counts = |row: &dyn Columns| Ok((number(row, "pending")?, number(row, "due")?));
        let counts = self.first(erase::count(), counts);
        Box::pin(async move { Ok(counts.await?.unwrap_or_default()) })
    }

    fn audit_around(
        &self,
        target: &str,
        actions: &[AuditAction],
        window: TimeWindow,
    ) -> QueryFuture<'_, Vec<outbox::AuditRow>> {
        let (target, actions) = (target.to_owned(), actions.to_vec());
        Box::pin(async move { self.read_audit_around(&target, &actions, window).await })
    }

    fn audited_since(&self) -> QueryFuture<'_, Option<Timestamp>> {
        Box::pin(self.read_audited_since())
    }

    fn waits(&self, line: &str, window: TimeWindow) -> QueryFuture<'_, Vec<WaitRow>> {
        let query = timeline::waits(line, window);
        Box::pin(async move {
            let rows = self.all(query, waits::decode).await?;
            Ok(timeline::in_order(rows, window, |row| (row.entry.at, row.number)))
        })
    }

    fn journal(&self, query: JournalQuery) -> QueryFuture<'_, Vec<JournalRow>> {
        let page = durable::page(&query);
        self.all(page, move |row| durable::decode(row, query.with_values))
    }

    fn journal_waits(&self, query: JournalQuery) -> QueryFuture<'_, Vec<JournalRow>> {
        self.all(durable::waits(&query), |row| durable::decode(row, false))
    }

    fn journal_child(&self, query: JournalChildQuery) -> QueryFuture<'_, Vec<JournalRow>> {
        Box::pin(
            async move { self.all(durable::child(&query), |row| durable::decode(row, true)).await },
        )
    }

    fn journal_creation(&self, id: String, at: Timestamp) -> QueryFuture<'_, Vec<JournalRow>> {
        Box::pin(async move {
            let root = role::root_of(&id);
            let (first, last) = (format!("{root}~"), format!("{root}~~"));
            for parents in [root..=root, &*first..=&*last] {
                let mut rows = self
                    .all(durable::creations(parents, at), |row| durable::decode(row, true))
                    .await?;
                rows.retain(|row| row.change.value == id.as_bytes());
                if !rows.is_empty() {
                    return Ok(rows);
                }
            }
            Ok(Vec::new())
        })
    }

    fn journal_has_gap(&self, query: JournalQuery, created_at: Timestamp) -> QueryFuture<'_, bool> {
        let gap = durable::gap(&query, created_at);
        Box::pin(async move { Ok(self.first(gap, |_| Ok(())).await?.is_some()) })
    }

    fn run_attempts(
        &self,
        task_id: &str,
        incarnation: u64,
        run: RunNumber,
        latest: Option<Token>,
        limit: u32,
    ) -> QueryFuture<'_, Vec<AttemptRow>> {
        let task_id = task_id.to_owned();
        Box::pin(async move {
            let run = timeline::RunKey { task_id: &task_id, incarnation, run };
            let query = timeline::run_attempts(run, latest, limit, &ATTEMPTS.brief());
            let mut attempts = self.all(query, rows::timed_attempt).await?;
            attempts.reverse();
            Ok(attempts)
        })
    }

    fn gaps(&self, limit: u32) -> QueryFuture<'_, Vec<RangeInclusive<u64>>> {
        let gap = |row: &dyn Columns| Ok(number(row, "first")?..=number(row, "last")?);
        self.all(timeline::gaps(limit), gap)
    }

    fn stats(&self, query: StatsQuery) -> QueryFuture<'_, Vec<StatsRow>> {
        self.all(overviews::hours(&query), move |row| rows::hour(row, &query))
    }

    fn wait_counts(&self, query: StatsQuery) -> QueryFuture<'_, Vec<WaitCount>> {
        self.all(overviews::wait_counts(&query), move |row| rows::wait_count(row, &query))
    }

    fn executions(&self, query: ExecutionQuery) -> QueryFuture<'_, Vec<AttemptRow>> {
        let page = queries::execution_page(&query, S::FILTER_STRATEGY);
        self.all(page, rows::attempt_brief)
    }

    fn page_end(&self, query: ExecutionQuery) -> QueryFuture<'_, Option<Token>> {
        self.first(queries::page_end(&query, S::FILTER_STRATEGY), rows::token)
    }

    fn opened(&self, from: Token) -> QueryFuture<'_, Option<(Token, Timestamp)>> {
        self.first(queries::opened(from), rows::opened)
    }

    fn latest_execution<'a>(
        &'a self,
        task_id: &'a str,
        run: Option<RunNumber>,
    ) -> QueryFuture<'a, Option<AttemptRow>> {
        let query = queries::latest_execution(task_id, run);
        self.first(query, rows::attempt)
    }

    fn execution(&self, token: Token) -> QueryFuture<'_, Option<AttemptRow>> {
        self.first(queries::execution(token), rows::attempt)
    }

    fn changes(&self, after: u64) -> QueryFuture<'_, Option<ChangeEvents>> {
        self.first(queries::changes(after), rows::changes)
    }
}
