//! Finds the local PostgreSQL server behind a URL, so that the benchmark can count its CPU time.

use anyhow::{Context as _, Result};
use sqlx::Row as _;

use super::usage;
use crate::history::PostgresUrl;
use crate::history::postgres::{ConnectionPurpose, Connector};

/// The id of the server's main process, or `None` unless it is a local PostgreSQL server.
pub(crate) async fn main_process(url: &str) -> Result<Option<u32>> {
    if !PostgresUrl::has_scheme(url) {
        return Ok(None);
    }
    let url: PostgresUrl = url.parse()?;
    let asked = async {
        let mut connection =
            Connector::new(url.clone(), ConnectionPurpose::Write).connect().await?;
        let rows = connection.rows("SELECT pg_backend_pid()").await?;
        let pid: i32 = rows.first().ok_or(sqlx::Error::RowNotFound)?.try_get(0)?;
        // The connection's process is a child of the main one, and exits with the connection.
        let parent = usage::parent(pid.unsigned_abs());
        connection.close().await?;
        Ok::<_, sqlx::Error>(parent)
    };
    let parent = asked.await;
    let parent = parent.map_err(|error| anyhow::anyhow!("{url}: {}", url.hide(&error.to_string())));
    // If the server runs on another machine, the id belongs to an unrelated process or to none.
    let parent = parent.context("cannot query the history database")?;
    Ok(parent.filter(|first| usage::name(*first).is_some_and(|name| name == "postgres")))
}
