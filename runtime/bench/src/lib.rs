//! `dtask bench`: a load generator that uses only the public API, as users do.
//!
//! It submits tasks in a closed loop or at a fixed rate, waits until their completion is committed
//! and stored in history, and reports rates, latencies and resource usage. With `--local N` it
//! first starts N nodes and the workers as separate processes. docs/operations/benchmarking.md
//! defines each figure.

mod accounting;
mod config;
mod failover;
mod figures;
mod idle_workers;
mod leader;
mod load;
mod local;
mod monitor;
mod percentiles;
mod postgres;
mod side_runtime;
mod submit;
mod usage;
mod workload;

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use dtask_client::credentials::node::CredentialSource;

use accounting::ResourceUsage;
pub use config::{BenchConfig, LocalConfig};
pub use figures::BenchResults;
use figures::{IdleWorkerResults, PhaseTimes};
use idle_workers::IdleWorkers;
pub use idle_workers::with_bench_handler;
use leader::{LeaderConnection, finished_attempts};
use local::LocalCluster;
use monitor::LeaderMonitor;
use postgres::PostgresHistory;
use submit::Submitter;
pub use workload::LABEL_SETS_MAX;

/// The type of the benchmark's tasks: workers run it in-process with `--noop bench`.
pub const KIND: &str = "bench";

/// How long the cluster may make no progress, beyond the duration of a task.
const STALL_MAX: Duration = Duration::from_secs(120);

/// Checks the options of a local cluster that depend on each other.
pub fn check_options(options: &LocalConfig) -> Result<()> {
    options.check()
}

/// Runs a benchmark. `warn` shows a line to the user while it runs.
///
/// The future is boxed so that it is compiled with this crate's optimization level.
pub fn run(
    config: BenchConfig,
    warn: fn(&str),
) -> futures_util::future::LocalBoxFuture<'static, Result<BenchResults>> {
    Box::pin(async move {
        ensure!(config.clients > 0 && config.batch > 0, "--clients and --batch must be at least 1");
        match config.local.clone() {
            Some(local) => measure_local(config, &local, warn).await,
            None => {
                let mut bench = Benchmark::connect(config, warn).await?;
                let (load, times) = bench.apply_load().await?;
                bench.results(&load, times).await
            }
        }
    })
}

/// Starts a cluster, prepares what waits beside the load, and measures the load and its cost.
async fn measure_local(
    mut config: BenchConfig,
    options: &LocalConfig,
    warn: fn(&str),
) -> Result<BenchResults> {
    options.check()?;
    let database = PostgresHistory::find(options.history.as_deref()).await?;
    let mut local = LocalCluster::start(options)?;
    config.servers = local.servers();
    if let Some(key) = local.key.clone() {
        let secured = config.client.with_credentials_from(&CredentialSource::Key(key));
        config.client = secured.map_err(anyhow::Error::msg)?;
    }
    let mut bench = local
        .unless_a_process_exits(async {
            let mut bench = Benchmark::connect(config, warn).await?;
            bench.leader.wait_for_workers(|count| count >= options.workers).await?;
            Ok(bench)
        })
        .await?;
    if let Some(database) = &database {
        database.wait_for_tables(&bench.leader.status().await?.cluster_id).await?;
    }
    bench.submit_unrunnable(options).await?;
    let idle = match options.idle_workers {
        0 => None,
        _ => {
            bench.monitor.take();
            let begin = Instant::now();
            let idle = IdleWorkers::connect(&bench.config, options, &mut bench.leader).await?;
            Some((idle, begin.elapsed(), bench.monitor.take()))
        }
    };

    let leader = local.node_name(&bench.leader.address().await?);
    // The database is queried outside the period in which its CPU time is counted.
    let storage = match &database {
        Some(database) => Some((database, database.storage().await?)),
        None => None,
    };
    let database_process = database.as_ref().and_then(PostgresHistory::main_process);
    let before = ResourceUsage::read(&local, database_process);
    let (load, times) = bench.apply_load().await?;
    let used = ResourceUsage::read(&local, database_process).since(&before);

    let mut results = bench.results(&load, times).await?;
    results.add_usage(&used, leader.as_deref(), bench.config.waiting);
    if let Some((database, before)) = &storage {
        results.postgres = Some(database.results(before, used.database_cpu, load.accepted).await?);
    }
    if let Some((idle, connect_time, connecting)) = idle {
        bench.monitor.take();
        idle.disconnect(options, &mut bench.leader).await?;
        let disconnecting = bench.monitor.take();
        results.idle_workers = Some(IdleWorkerResults {
            count: options.idle_workers,
            connect_s: connect_time.as_secs_f64(),
            connect_heartbeat_gap_ms: connecting.heartbeat_gap_ms(),
            disconnect_heartbeat_gap_ms: disconnecting.heartbeat_gap_ms(),
        });
    }
    if options.failover {
        let leader = bench.leader.address().await?;
        let gap = failover::gap_ms(&mut local, &bench.config.client, &leader).await?;
        results.failover_gap_ms = Some(gap);
    }
    Ok(results)
}

/// The connections to the cluster that is measured.
struct Benchmark {
    config: BenchConfig,
    leader: LeaderConnection,
    monitor: LeaderMonitor,
    submitter: Submitter,
    /// False if the cluster runs with `--history none`.
    has_history: bool,
}

impl Benchmark {
    async fn connect(config: BenchConfig, warn: fn(&str)) -> Result<Self> {
        let mut leader = LeaderConnection::new(&config.client, &config.servers)?;
        let has_history = leader.has_history().await?;
        let (address, _, view) = leader.confirm().await?;
        let monitor = LeaderMonitor::start(leader.disconnected(), address, view.term)?;
        let submitter = Submitter::connect(&config, monitor.leader_address(), warn).await?;
        Ok(Self { config, leader, monitor, submitter, has_history })
    }

    /// Submits the tasks that no worker can run, and waits until history has them.
    async fn submit_unrunnable(&mut self, options: &LocalConfig) -> Result<()> {
        for batch in workload::unrunnable_batches(options) {
            let unknown = self.submitter.send(0, batch.len(), |index| batch[index].clone()).await?;
            ensure!(unknown.is_empty(), "the leader changed while the benchmark was being set up");
        }
        if self.has_history {
            self.leader.wait_until(STALL_MAX, |view| view.history_lag == 0).await?;
        }
        Ok(())
    }

    /// Submits the measured tasks, and waits until they are completed and stored.
    async fn apply_load(&mut self) -> Result<(load::Load, PhaseTimes)> {
        let duration = self.config.local.as_ref().map(|local| local.duration);
        let stall_max = STALL_MAX + duration.unwrap_or_default();
        let before = self.leader.status().await?;
        self.monitor.take();
        let begin = Instant::now();
        let load = load::submit(&self.config, &self.submitter, self.has_history).await?;
        let submitted = begin.elapsed();

        let finished =
            finished_attempts(&before) + if self.config.waiting { 0 } else { load.accepted };
        if !self.config.waiting {
            // After an election there can be more attempts than accepted tasks, because a task
            // with an unknown outcome may run.
            let is_complete = |view: &dtask_proto::v1::Cluster| {
                finished_attempts(view) >= finished
                    && (view.term == before.term
                        || view.executions_running <= before.executions_running)
            };
            self.leader.wait_until(stall_max, is_complete).await?;
        }
        let completed = begin.elapsed();
        if self.has_history {
            // A new leader has an empty backlog until it has applied the log.
            let is_stored = |view: &dtask_proto::v1::Cluster| {
                view.history_lag == 0 && finished_attempts(view) >= finished
            };
            self.leader.wait_until(stall_max, is_stored).await?;
        }
        let stored = self.has_history.then(|| begin.elapsed());
        Ok((load, PhaseTimes { submitted, completed, stored, leader: self.monitor.take() }))
    }

    async fn results(&mut self, load: &load::Load, times: PhaseTimes) -> Result<BenchResults> {
        let mut results = BenchResults::new(&self.config, load, times);
        if !self.config.waiting {
            results.start_ms = load::start_latency(&mut self.leader, load).await?;
        }
        Ok(results)
    }
}
