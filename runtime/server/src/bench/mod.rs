//! `dtask bench`: a load generator that uses only the public API, as users do.
//!
//! It submits no-op tasks in a closed loop or at a fixed rate, waits until their completion is
//! committed and stored in history, and prints rates, latencies and the CPU time of each process.
//! With `--local N` it first starts N nodes and the workers as separate processes.

mod figures;
mod load;
mod local;
mod percentiles;
mod postgres;
mod usage;

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use dtask_client::credentials::node::CredentialSource;
use dtask_client::net::{Channel, ClientConfig};
use dtask_proto::v1::cluster_service_client::ClusterServiceClient;
use dtask_proto::v1::{Cluster, GetClusterRequest};
use tonic::transport::Endpoint;

pub use figures::BenchResults;

#[derive(Clone, Debug)]
pub struct BenchConfig {
    /// The `host:port` of the nodes to submit to. Ignored with `local`.
    pub servers: Vec<String>,
    /// The credentials and the namespace. With `closed`, the local cluster adds its key.
    pub client: ClientConfig,
    pub tasks: u64,
    /// The number of concurrent requests.
    pub clients: usize,
    /// The number of tasks in each request.
    pub batch: usize,
    /// Tasks per second. With `None`, each client submits again as soon as it has a response.
    pub rate: Option<u64>,
    pub payload_bytes: usize,
    /// Starts this many nodes, and the workers, in a temporary directory.
    pub local: Option<usize>,
    /// Worker processes with `local`.
    pub workers: usize,
    /// Slots of each worker with `local`.
    pub slots: u32,
    /// The history database with `local`. The default is an SQLite file.
    pub history: Option<String>,
    /// Makes tasks due in an hour, so that none runs and their memory use can be measured.
    pub waiting: bool,
    /// Kills the leader at the end and measures the gap. Requires at least 3 `local` nodes.
    pub failover: bool,
    /// Secures the local cluster with a cluster key.
    pub closed: bool,
}

/// The type of the benchmark's tasks: workers run it in-process with `--noop bench`.
pub const KIND: &str = "bench";

/// How long to wait for completion and for history after the last submit.
const DRAIN: Duration = Duration::from_secs(120);

/// The future is boxed so that it is compiled with this crate's optimization level.
pub fn run(
    config: BenchConfig,
) -> futures_util::future::LocalBoxFuture<'static, Result<BenchResults>> {
    Box::pin(measure(config))
}

async fn measure(mut config: BenchConfig) -> Result<BenchResults> {
    let mut local = match config.local {
        Some(nodes) => {
            let workers = (config.workers, config.slots);
            Some(
                local::LocalCluster::start(
                    nodes,
                    workers,
                    config.history.as_deref(),
                    config.closed,
                )
                .await?,
            )
        }
        None => None,
    };
    if let Some(key) = local.as_ref().and_then(|local| local.key.clone()) {
        let secured = config.client.with_credentials_from(&CredentialSource::Key(key));
        config.client = secured.map_err(anyhow::Error::msg)?;
    }
    let client = &config.client;
    let servers =
        local.as_ref().map_or_else(|| config.servers.clone(), local::LocalCluster::servers);
    let leader = leader(client, &servers, Duration::from_secs(30)).await?;
    if let Some(local) = &local {
        local.wait_for_workers(client, &leader).await?;
    }
    let mut status = ClusterServiceClient::new(connect(client, &leader).await?);
    let before = cluster(&mut status).await?;
    let memory_before = local.as_ref().map(local::LocalCluster::memory).unwrap_or_default();
    let cpu_before = local.as_ref().map(local::LocalCluster::cpu_times).unwrap_or_default();
    let own_cpu = || usage::cpu_time(std::process::id()).ok();
    let own_before = own_cpu();

    let begin = Instant::now();
    let load = load::submit(&config, &leader).await?;
    let submitted = begin.elapsed();
    let done = before.executions_opened - before.executions_running + load.accepted;
    if !config.waiting {
        until(&mut status, |c| c.executions_opened - c.executions_running >= done).await?;
    }
    let completed = begin.elapsed();
    until(&mut status, |c| c.history_lag == 0).await?;
    let stored = begin.elapsed();

    let mut figures = BenchResults::new(&config, &load, submitted, completed, stored);
    if !config.waiting {
        figures.start_ms = load::start_latency(client, &leader, &load).await?;
    }
    if let Some(local) = &mut local {
        if let Some(own) = own_cpu().zip(own_before).map(|(now, before)| now - before) {
            figures.cpu_us_per_task = local.cpu_per_task(&cpu_before, own, load.accepted, &leader);
        }
        if config.waiting {
            figures.memory_bytes_per_task = local.memory_per_task(&memory_before, load.accepted);
        }
        if config.failover {
            figures.failover_gap_ms = Some(local.failover_gap(client, &leader).await?);
        }
    }
    Ok(figures)
}

/// Waits for a leader, and returns its `host:port`.
async fn leader(client: &ClientConfig, servers: &[String], within: Duration) -> Result<String> {
    ensure!(!servers.is_empty(), "no server address was given; pass --server or --local");
    let deadline = Instant::now() + within;
    loop {
        for server in servers {
            let Ok(channel) = connect(client, server).await else { continue };
            let Ok(view) = cluster(&mut ClusterServiceClient::new(channel)).await else { continue };
            let found = view.nodes.iter().find(|node| Some(node.id) == view.leader);
            if let Some(node) = found.filter(|node| !node.grpc.is_empty()) {
                return Ok(node.grpc.clone());
            }
        }
        ensure!(
            Instant::now() < deadline,
            "no leader found at {} within {within:?}",
            servers.join(",")
        );
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn cluster(client: &mut ClusterServiceClient<Channel>) -> Result<Cluster> {
    Ok(client.get_cluster(GetClusterRequest {}).await?.into_inner())
}

async fn until(
    client: &mut ClusterServiceClient<Channel>,
    reached: impl Fn(&Cluster) -> bool,
) -> Result<()> {
    let deadline = Instant::now() + DRAIN;
    loop {
        let view = cluster(client).await?;
        if reached(&view) {
            return Ok(());
        }
        ensure!(
            Instant::now() < deadline,
            "the benchmark did not finish within {DRAIN:?}: {} attempts started, {} still running, \
             {} changes in the history backlog",
            view.executions_opened,
            view.executions_running,
            view.history_lag
        );
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// Connects with HTTP/2 windows that are large enough for a whole batch.
async fn connect(client: &ClientConfig, server: &str) -> Result<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{server}"))?
        .connect_timeout(Duration::from_secs(2))
        .initial_stream_window_size(8 << 20)
        .initial_connection_window_size(16 << 20);
    client.dial(endpoint, None).await.with_context(|| format!("cannot reach {server}"))
}
