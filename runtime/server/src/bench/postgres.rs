//! Finds the local PostgreSQL server behind a URL, so that the benchmark can count its CPU time.

use anyhow::{Context as _, Result};
use dtask_history::PostgresUrl;
use dtask_history::postgres::inspect_process;

use super::usage;

/// The id of the server's main process, or `None` unless it is a local PostgreSQL server.
pub(crate) async fn main_process(url: &str) -> Result<Option<u32>> {
    if !PostgresUrl::has_scheme(url) {
        return Ok(None);
    }
    let url: PostgresUrl = url.parse()?;
    // The connection's process is a child of the main one, and exits with the connection.
    let parent = inspect_process(&url, usage::parent).await;
    // If the server runs on another machine, the id belongs to an unrelated process or to none.
    let parent = parent.context("cannot query the history database")?;
    Ok(parent.filter(|first| usage::name(*first).is_some_and(|name| name == "postgres")))
}
