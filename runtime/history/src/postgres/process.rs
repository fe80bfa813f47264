//! Identifies the server process behind a connection, for the benchmark's CPU accounting.

use sqlx::Row as _;

use super::connector::{ConnectionPurpose, Connector};
use super::url::PostgresUrl;

/// Connects, and calls `inspect` with the id of the connection's server process while it runs.
pub async fn inspect_process<T>(url: &PostgresUrl, inspect: fn(u32) -> T) -> anyhow::Result<T> {
    let query = async {
        let mut connection =
            Connector::new(url.clone(), ConnectionPurpose::Write).connect().await?;
        let rows = connection.rows("SELECT pg_backend_pid()").await?;
        let pid: i32 = rows.first().ok_or(sqlx::Error::RowNotFound)?.try_get(0)?;
        let found = inspect(pid.unsigned_abs());
        connection.close().await?;
        Ok::<_, sqlx::Error>(found)
    };
    query.await.map_err(|error| anyhow::anyhow!("{url}: {}", url.hide(&error.to_string())))
}
