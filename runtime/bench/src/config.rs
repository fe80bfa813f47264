//! The options of a benchmark.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use dtask_client::ClientConfig;
use dtask_core::limits;

#[derive(Clone, Debug)]
pub struct BenchConfig {
    /// The `host:port` of the nodes to submit to. Ignored with `local`.
    pub servers: Vec<String>,
    /// The credentials and the namespace. A secured local cluster adds its key.
    pub client: ClientConfig,
    pub tasks: u64,
    /// The number of concurrent requests.
    pub clients: usize,
    /// The number of tasks in each request.
    pub batch: usize,
    /// Tasks per second. With `None`, each client submits again as soon as it has a response.
    pub rate: Option<u64>,
    pub payload_bytes: usize,
    /// Uses random ids (UUIDv4) instead of ids in time order (UUIDv7).
    pub random_ids: bool,
    /// The number of queues over which the tasks are spread.
    pub queues: u64,
    /// Makes tasks due in an hour, so that none runs and their memory use can be measured.
    pub waiting: bool,
    /// Makes all tasks due at one instant, this long after the load begins.
    pub due_in: Option<Duration>,
    /// Starts a temporary cluster and measures that.
    pub local: Option<LocalConfig>,
}

/// A temporary cluster, and the parts of the load that depend on its workers.
#[derive(Clone, Debug)]
pub struct LocalConfig {
    pub nodes: usize,
    /// The binary that the nodes run. The default is this process's, which the workers always run.
    pub node_binary: Option<PathBuf>,
    /// The history database. The default is an SQLite file.
    pub history: Option<String>,
    /// Secures the cluster with a cluster key.
    pub closed: bool,
    /// The number of worker processes.
    pub workers: usize,
    /// The slots of each worker process.
    pub slots: u32,
    /// The number of additional workers with 1 slot, which run in this process.
    pub idle_workers: usize,
    /// How long each task takes.
    pub duration: Duration,
    /// The number of different sets of labels that the tasks require and the workers have.
    pub label_sets: u64,
    /// The number of tasks that wait beside the load, each for a label that no worker has.
    pub unmatched_label_sets: u64,
    /// The number of queues that each hold one task of a type that no worker handles.
    pub unserved_queues: u64,
    /// Kills the leader at the end and measures the gap.
    pub failover: bool,
}

impl LocalConfig {
    pub(super) fn check(&self) -> Result<()> {
        let nodes = self.nodes;
        ensure!((1..=7).contains(&nodes), "--local must be 1 to 7 scheduler nodes, not {nodes}");
        ensure!(
            nodes >= 3 || !self.failover,
            "measuring failover requires at least 3 nodes; pass --local 3"
        );
        let (workers, limit) = (self.workers + self.idle_workers, limits::WORKERS_MAX);
        ensure!(
            workers <= limit,
            "--workers and --idle-workers add up to {workers}, but a cluster accepts {limit} workers"
        );
        Ok(())
    }
}
