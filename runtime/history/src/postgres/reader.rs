//! Reads history from PostgreSQL. Each query has a timeout, after which the server is unavailable.

use std::sync::Arc;

use dtask_core::id::{RunNumber, Token};
use dtask_core::state::AuditAction;
use sqlx::postgres::PgArguments;
use sqlx::{Error, Row as _};

use super::columns::{arguments, sqlstate};
use super::pool::Pool;
use super::url::PostgresUrl;
use crate::columns::Columns;
use crate::read::{
    BadRunQuery, ExecutionQuery, HistoryUnavailable, RunQuery, StatsQuery, TaskQuery, TimeWindow,
};
use crate::reader::{HistoryReader, QueryResult, ReadBackend};
use crate::spans::FilterStrategy;
use crate::sql::Sql;
use crate::{overviews, queries, timeline};

/// The SQLSTATE code for `untranslatable_character`.
const UNTRANSLATABLE: &str = "22P05";

pub type PostgresReader = HistoryReader<PostgresBackend>;

/// The connection pool of a [`PostgresReader`].
#[derive(Clone, Debug)]
pub struct PostgresBackend {
    pool: Arc<Pool>,
}

impl PostgresReader {
    /// Does not connect yet. Each read fails while the database is unavailable.
    pub fn new(url: PostgresUrl) -> std::io::Result<Self> {
        for warning in url.warnings() {
            tracing::warn!("{warning}");
        }
        Self::of(|| PostgresBackend { pool: Pool::new(url) })
    }
}

/// An API query whose plan `PostgresReader::explain` can show.
#[derive(Clone, Debug)]
pub enum ExplainQuery {
    Task(Box<str>),
    Tasks(TaskQuery),
    /// Tasks by a prefix of their id or name.
    Found(Box<str>),
    Runs(RunQuery),
    LatestRuns(Vec<Box<str>>, u32),
    BadRuns(BadRunQuery),
    Executions(ExecutionQuery),
    Execution(Token),
    /// When an execution was opened: one step of a binary search by time.
    Opened(Token),
    Hours(StatsQuery),
    /// The wait rows of a line.
    Waits(Box<str>, TimeWindow),
    /// The audit entries of a target with one action.
    AuditAround(Box<str>, AuditAction, TimeWindow),
    /// The attempts of a run, by task id, incarnation, run and latest attempt.
    RunAttempts(Box<str>, u64, RunNumber, Token),
}

impl PostgresReader {
    /// Returns the lines of `EXPLAIN (ANALYZE, BUFFERS)` for a query.
    pub async fn explain(&self, page: ExplainQuery) -> Result<Vec<String>, HistoryUnavailable> {
        let mut statement = match page {
            ExplainQuery::Task(id) => queries::task(&id),
            ExplainQuery::Tasks(query) => {
                queries::task_page(&query, PostgresBackend::FILTER_STRATEGY)
            }
            ExplainQuery::Found(prefix) => {
                queries::search_by_prefix(&prefix, None, 51, PostgresBackend::FILTER_STRATEGY)
            }
            ExplainQuery::Runs(query) => queries::runs(query),
            ExplainQuery::LatestRuns(task_ids, latest) => overviews::latest_runs(&task_ids, latest),
            ExplainQuery::BadRuns(query) => overviews::bad_runs(&query),
            ExplainQuery::Executions(query) => {
                queries::execution_page(&query, PostgresBackend::FILTER_STRATEGY)
            }
            ExplainQuery::Execution(token) => queries::execution(token),
            ExplainQuery::Opened(token) => queries::opened(token),
            ExplainQuery::Hours(query) => overviews::hours(&query),
            ExplainQuery::Waits(line, window) => timeline::waits(&line, window),
            ExplainQuery::AuditAround(target, action, window) => {
                timeline::audit(&target, &[action], window, PostgresBackend::FILTER_STRATEGY)
            }
            ExplainQuery::RunAttempts(id, incarnation, run, latest) => timeline::run_attempts(
                timeline::RunKey { task_id: &id, incarnation, run },
                Some(latest),
                200,
                &crate::tables::ATTEMPTS.brief(),
            ),
        };
        statement.text.insert_str(0, "EXPLAIN (ANALYZE, BUFFERS) ");
        let line = |row: &dyn Columns| Ok(row.text("QUERY PLAN")?.unwrap_or_default().to_owned());
        self.all(statement, line).await
    }
}

impl ReadBackend for PostgresBackend {
    const FILTER_STRATEGY: FilterStrategy = FilterStrategy::Indexes;

    async fn query(&self, statement: Sql) -> QueryResult {
        let Sql { text, values, time_limit: _ } = statement;
        match self.pool.fetch(text, arguments(values)?).await {
            Ok(rows) => Ok(rows.into_iter().map(|row| Box::new(row) as _).collect()),
            // No row can match a text that the database's encoding cannot hold.
            Err(error) if sqlstate(&error).as_deref() == Some(UNTRANSLATABLE) => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    async fn through(&self) -> sqlx::Result<i64> {
        let rows = self.pool.fetch(queries::THROUGH.to_owned(), PgArguments::default()).await?;
        rows.first().ok_or(Error::RowNotFound)?.try_get(0)
    }

    fn describe_error(&self, error: &Error) -> String {
        self.pool.url().hide(&error.to_string())
    }
}
