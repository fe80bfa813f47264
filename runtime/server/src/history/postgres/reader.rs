//! Reads history from PostgreSQL. Each query has a timeout, after which the server is unavailable.

use std::sync::Arc;

use dtask_core::id::Token;
use sqlx::postgres::PgArguments;
use sqlx::{Error, Row as _};

use super::columns::{arguments, sqlstate};
use super::pool::Pool;
use super::url::PostgresUrl;
use crate::history::reader::{Answer, Reader, Source};
use crate::history::rows::Columns;
use crate::history::spans::Words;
use crate::history::sql::Sql;
use crate::history::{overviews, queries};
use crate::ports::{BadRunQuery, ExecutionQuery, HistoryAway, HourQuery, RunQuery, TaskQuery};

/// The SQLSTATE `untranslatable_character`.
const UNTRANSLATABLE: &str = "22P05";

pub type PostgresReader = Reader<Questions>;

/// The connection pool of a [`PostgresReader`].
#[derive(Clone, Debug)]
pub struct Questions {
    pool: Arc<Pool>,
}

impl PostgresReader {
    /// Creates a reader without connecting. Each read reports it if the database is unavailable.
    pub fn new(url: PostgresUrl) -> std::io::Result<Self> {
        for warning in url.warnings() {
            tracing::warn!("{warning}");
        }
        Self::of(|| Questions { pool: Pool::new(url) })
    }
}

/// An API query whose plan [`PostgresReader::explain`] can show.
#[derive(Clone, Debug)]
pub enum Page {
    Task(Box<str>),
    Tasks(TaskQuery),
    /// Tasks by a prefix of their id or name.
    Found(Box<str>),
    Runs(RunQuery),
    LatestRuns(Vec<Box<str>>, u32),
    /// A page of failed, cancelled or skipped runs.
    BadRuns(BadRunQuery),
    Executions(ExecutionQuery),
    Execution(Token),
    /// When an execution was opened: one step of a binary search by time.
    Opened(Token),
    Hours(HourQuery),
}

impl PostgresReader {
    /// Returns the lines of `EXPLAIN (ANALYZE, BUFFERS)` for a query.
    pub async fn explain(&self, page: Page) -> Result<Vec<String>, HistoryAway> {
        let mut question = match page {
            Page::Task(id) => queries::task(&id),
            Page::Tasks(query) => queries::task_page(&query, Questions::WORDS),
            Page::Found(prefix) => queries::found(&prefix, None, 51, Questions::WORDS),
            Page::Runs(query) => queries::runs(query),
            Page::LatestRuns(task_ids, latest) => overviews::latest_runs(&task_ids, latest),
            Page::BadRuns(query) => overviews::bad_runs(&query),
            Page::Executions(query) => queries::execution_page(&query, Questions::WORDS),
            Page::Execution(token) => queries::execution(token),
            Page::Opened(token) => queries::opened(token),
            Page::Hours(query) => overviews::hours(&query, true),
        };
        question.text.insert_str(0, "EXPLAIN (ANALYZE, BUFFERS) ");
        let line = |row: &dyn Columns| Ok(row.text("QUERY PLAN")?.unwrap_or_default().to_owned());
        self.all(question, line).await
    }
}

impl Source for Questions {
    const WORDS: Words = Words::InIndexes;

    async fn ask(&self, question: Sql) -> Answer {
        let Sql { text, values } = question;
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

    fn say(&self, error: &Error) -> String {
        self.pool.url().hide(&error.to_string())
    }
}
