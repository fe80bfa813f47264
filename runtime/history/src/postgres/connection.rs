//! A connection that leaves no state in its session, so that any pooler can share the session.
//!
//! Settings apply to one transaction at a time. Statements are named only if there is no pooler.

use std::time::Duration;

use sqlx::postgres::{PgArguments, PgConnection, PgCopyIn, PgRow};
use sqlx::query::Query;
use sqlx::{AssertSqlSafe, Connection as _, Error, Executor as _, Postgres, Result};

use super::relay::SocketRelay;

type Statement<'q> = Query<'q, Postgres, PgArguments>;

#[derive(Debug)]
pub(crate) struct PgSession {
    inner: PgConnection,
    relay: SocketRelay,
    /// Statements may stay prepared on the server.
    pub(super) keeps_statements: bool,
    /// The statements that start each transaction.
    pub(super) settings: String,
}

impl PgSession {
    pub(super) const fn new(inner: PgConnection, relay: SocketRelay) -> Self {
        Self { inner, relay, keeps_statements: false, settings: String::new() }
    }

    /// Starts a transaction. The caller must end it or drop the connection.
    pub(super) async fn begin(&mut self) -> Result<()> {
        self.run(format!("BEGIN; {}", self.settings)).await.map(drop)
    }

    /// Runs SQL without parameters, and returns the number of affected rows.
    pub(super) async fn run(&mut self, sql: impl Into<String>) -> Result<u64> {
        let done = self.inner.execute(sqlx::raw_sql(AssertSqlSafe(sql.into()))).await?;
        Ok(done.rows_affected())
    }

    /// Values arrive as text. Use [`Self::fetch`] for types whose text depends on a server setting,
    /// such as `bytea`, times and floats.
    pub(crate) async fn rows(&mut self, sql: impl Into<String>) -> Result<Vec<PgRow>> {
        self.inner.fetch_all(sqlx::raw_sql(AssertSqlSafe(sql.into()))).await
    }

    /// `sql` as a transaction of its own, with the settings, for [`Self::run`] or [`Self::rows`].
    /// The statements of one message form an implicit transaction.
    pub(super) fn alone(&self, sql: &str) -> String {
        format!("{}; {sql}", self.settings)
    }

    /// The first row of a query that runs as a transaction of its own.
    pub(super) async fn first(&mut self, sql: &str) -> Result<Option<PgRow>> {
        Ok(self.rows(self.alone(sql)).await?.into_iter().next())
    }

    /// The row of a query that runs as a transaction of its own and always returns one.
    pub(super) async fn one(&mut self, sql: &str) -> Result<PgRow> {
        self.first(sql).await?.ok_or(Error::RowNotFound)
    }

    /// Executes a statement and returns the number of affected rows. This takes 2 round trips, so a
    /// transaction must be open: a pooler could otherwise change the session in between.
    pub(super) async fn execute(&mut self, statement: Statement<'_>) -> Result<u64> {
        let done = self.inner.execute(statement.persistent(self.keeps_statements)).await?;
        Ok(done.rows_affected())
    }

    /// As [`Self::execute`], for a statement that is not worth keeping.
    pub(super) async fn execute_once(&mut self, statement: Statement<'_>) -> Result<u64> {
        Ok(self.inner.execute(statement.persistent(false)).await?.rows_affected())
    }

    /// As [`Self::execute`], but returns the rows.
    pub(super) async fn fetch(&mut self, statement: Statement<'_>) -> Result<Vec<PgRow>> {
        self.inner.fetch_all(statement.persistent(self.keeps_statements)).await
    }

    /// Starts a `COPY … FROM STDIN`. The caller must finish it or drop the connection.
    pub(super) async fn copy_in(&mut self, sql: &str) -> Result<PgCopyIn<&mut PgConnection>> {
        self.inner.copy_in_raw(sql).await
    }

    /// Ends the session cleanly, so that the server logs no error.
    pub(crate) async fn close(self) -> Result<()> {
        self.inner.close().await?;
        self.relay.finish().await;
        Ok(())
    }
}

/// The settings that limit a transaction. A server that cannot answer in time is unavailable, and
/// ends the transaction by itself. An error must not end the session, whatever the server's default.
pub(super) fn limits(timeout: Duration) -> String {
    let millis = timeout.as_millis();
    format!(
        "SET LOCAL statement_timeout = {millis}; SET LOCAL lock_timeout = {millis}; \
         SET LOCAL idle_in_transaction_session_timeout = {millis}; SET LOCAL jit = off; \
         SET LOCAL exit_on_error = off"
    )
}

pub(super) async fn with_timeout<T>(
    max: Duration,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    tokio::time::timeout(max, work).await.unwrap_or_else(|_| {
        let detail = format!("no response within {} s", max.as_secs());
        Err(Error::Io(std::io::Error::new(std::io::ErrorKind::TimedOut, detail)))
    })
}
