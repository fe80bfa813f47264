//! Identifies the server process behind a connection and reads the size of the history, for the
//! benchmark's accounting.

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

/// The space that a cluster's history takes on its server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StorageUsage {
    /// The cluster that owns the tables, in hexadecimal.
    pub cluster_id: String,
    /// The size of all tables in the history's schema, with their indexes.
    pub disk_bytes: i64,
    /// The position in the write-ahead log, which all databases of the server share.
    pub wal_bytes: i64,
}

/// Returns `None` until a leader has created the tables and claimed them.
pub async fn inspect_storage(url: &PostgresUrl) -> anyhow::Result<Option<StorageUsage>> {
    const USAGE: &str = "SELECT cluster_id, \
        (SELECT sum(pg_total_relation_size(oid))::bigint FROM pg_class WHERE relkind = 'r' \
         AND relnamespace = (SELECT relnamespace FROM pg_class WHERE oid = 'dtask_cursor'::regclass)), \
        (pg_current_wal_insert_lsn() - '0/0')::bigint FROM dtask_cursor";
    let query = async {
        let mut connection =
            Connector::new(url.clone(), ConnectionPurpose::Write).connect().await?;
        let mut rows =
            connection.rows("SELECT 1 WHERE to_regclass('dtask_cursor') IS NOT NULL").await?;
        if !rows.is_empty() {
            rows = connection.rows(USAGE).await?;
        }
        connection.close().await?;
        let Some(row) = rows.first() else { return Ok(None) };
        Ok::<_, sqlx::Error>(Some(StorageUsage {
            cluster_id: row.try_get(0)?,
            disk_bytes: row.try_get(1)?,
            wal_bytes: row.try_get(2)?,
        }))
    };
    query.await.map_err(|error| anyhow::anyhow!("{url}: {}", url.hide(&error.to_string())))
}
