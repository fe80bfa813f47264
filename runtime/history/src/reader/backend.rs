//! The interface through which the reader runs queries on SQLite or PostgreSQL.

use std::fmt;
use std::time::Duration;

use crate::columns::Columns;
use crate::spans::FilterStrategy;
use crate::sql::Sql;

pub(crate) type RowSet = Vec<Box<dyn Columns + Send>>;
pub(crate) type QueryResult = sqlx::Result<RowSet>;
pub(crate) type QueryResults = sqlx::Result<Vec<RowSet>>;

/// The database-specific part of a [`super::HistoryReader`].
pub trait ReadBackend: fmt::Debug + Clone + Send + Sync + 'static {
    const FILTER_STRATEGY: FilterStrategy;
    /// How long a query waits at its gate. While the database is unavailable, each query ahead of it
    /// can take seconds.
    const GATE_WAIT_MAX: Duration = Duration::from_secs(3);

    fn query(&self, statement: Sql) -> impl Future<Output = QueryResult> + Send;

    fn query_each(&self, queries: Vec<Sql>) -> impl Future<Output = QueryResults> + Send {
        async move {
            let mut tables = Vec::with_capacity(queries.len());
            for query in queries {
                tables.push(self.query(query).await?);
            }
            Ok(tables)
        }
    }

    /// The number of the last stored change.
    fn through(&self) -> impl Future<Output = sqlx::Result<i64>> + Send;

    /// Formats an error for users, without secrets.
    fn describe_error(&self, error: &sqlx::Error) -> String;
}
