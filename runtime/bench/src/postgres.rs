//! Measures what the benchmark's history costs on a PostgreSQL server.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use dtask_history::PostgresUrl;
use dtask_history::postgres::{StorageUsage, inspect_process, inspect_storage};

use crate::figures::{PostgresResults, micros_per_task, per_task};
use crate::leader::OUTAGE_MAX;
use crate::usage;

#[derive(Debug)]
pub(super) struct PostgresHistory {
    url: PostgresUrl,
    main_process: Option<u32>,
}

impl PostgresHistory {
    /// Connects to the server. Returns `None` if `history` is not a PostgreSQL URL.
    pub(super) async fn find(history: Option<&str>) -> Result<Option<Self>> {
        let Some(url) = history.filter(|url| PostgresUrl::has_scheme(url)) else { return Ok(None) };
        let url: PostgresUrl = url.parse()?;
        // The connection's process is a child of the main one, and exits with the connection.
        let parent = inspect_process(&url, usage::parent).await;
        // If the server runs on another machine, the id belongs to an unrelated process or to none.
        let parent = parent.context("cannot query the history database")?;
        let main_process =
            parent.filter(|pid| usage::name(*pid).is_some_and(|it| it == "postgres"));
        Ok(Some(Self { url, main_process }))
    }

    /// The id of the server's main process, if it runs on this machine.
    pub(super) const fn main_process(&self) -> Option<u32> {
        self.main_process
    }

    /// Waits until the cluster has created its tables. Fails if another cluster owns them.
    pub(super) async fn wait_for_tables(&self, cluster_id: &str) -> Result<()> {
        let deadline = Instant::now() + OUTAGE_MAX;
        loop {
            if let Some(StorageUsage { cluster_id: owner, .. }) = inspect_storage(&self.url).await?
            {
                ensure!(
                    owner == cluster_id,
                    "{} holds the history of another cluster ({owner}); use an empty database",
                    self.url
                );
                return Ok(());
            }
            ensure!(
                Instant::now() < deadline,
                "the leader did not create its tables in {} within {OUTAGE_MAX:?}",
                self.url
            );
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    pub(super) async fn storage(&self) -> Result<StorageUsage> {
        inspect_storage(&self.url).await?.context("the history tables no longer exist")
    }

    /// The cost of each of `tasks` tasks since `before`, given the server's CPU time for all.
    pub(super) async fn results(
        &self,
        before: &StorageUsage,
        cpu: Option<Duration>,
        tasks: u64,
    ) -> Result<PostgresResults> {
        let after = self.storage().await?;
        Ok(PostgresResults {
            cpu_us_per_task: cpu.map(|time| micros_per_task(time, tasks)),
            disk_bytes_per_task: per_task((after.disk_bytes - before.disk_bytes) as f64, tasks),
            wal_bytes_per_task: per_task((after.wal_bytes - before.wal_bytes) as f64, tasks),
        })
    }
}
