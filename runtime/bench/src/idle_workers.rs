//! Runs many small workers in the benchmark's process, each with its own connection and pings.
//!
//! They can run the benchmark's tasks, so the dispatcher must consider them. With 1 slot each, they
//! get a task only when the worker processes are nearly full.

use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use dtask_worker::{HandlerError, Handlers, WorkConfig};

use crate::leader::LeaderConnection;
use crate::side_runtime::SideRuntime;
use crate::{BenchConfig, KIND, LocalConfig, workload};

/// The name of the thread that runs the workers.
pub(super) const THREAD: &str = "idle-workers";
/// A type that no task has. Workers with the same types and queues take turns, so without it these
/// would get as many tasks as a worker process.
const OWN_KIND: &str = "bench-idle";
/// The number of workers that connect at once. One thread must complete their handshakes within a
/// worker's connect timeout.
const WAVE: usize = 250;
/// The file descriptors that a node and this process need for purposes other than idle workers.
const RESERVED_FILES: usize = 256;
/// The default of `dtask work`.
const LEASE: Duration = Duration::from_secs(90);

/// Registers a handler for `kind` that succeeds after `duration` without doing anything.
pub fn with_bench_handler(
    handlers: Handlers,
    kind: &str,
    duration: Duration,
) -> Result<Handlers, HandlerError> {
    if duration.is_zero() {
        return handlers.noop(kind);
    }
    handlers.function(kind, move |_| async move {
        tokio::time::sleep(duration).await;
        Ok(Bytes::new())
    })
}

#[derive(Debug)]
pub(super) struct IdleWorkers(SideRuntime);

impl IdleWorkers {
    /// Starts the workers, and waits until all have a session.
    pub(super) async fn connect(
        config: &BenchConfig,
        options: &LocalConfig,
        leader: &mut LeaderConnection,
    ) -> Result<Self> {
        let count = options.idle_workers;
        // A node uses only 60% of its file descriptors for incoming connections.
        let (files, needed) = (dtask_client::open_files::raise(), count * 5 / 3 + RESERVED_FILES);
        ensure!(
            files >= needed,
            "--idle-workers {count} needs an open file limit of {needed}, but it is {files}; raise \
             it with `ulimit -n`"
        );
        let runtime = SideRuntime::start(THREAD)?;
        let labels = workload::worker_labels(options.label_sets);
        let address = leader.address().await?;
        let mut servers = config.servers.clone();
        servers.sort_by_key(|server| *server != address);
        for number in 1..=count {
            let worker = WorkConfig {
                name: format!("idle{number}"),
                instance: dtask_worker::random_instance(),
                servers: servers.clone(),
                client: config.client.clone(),
                slots: 1,
                queues: Vec::new(),
                labels: labels.clone(),
                drain_timeout: Duration::ZERO,
                lease: LEASE,
                handlers: with_bench_handler(Handlers::new(), KIND, options.duration)?
                    .noop(OWN_KIND)?,
            };
            runtime.spawn(async move {
                if let Err(error) = dtask_worker::run(worker, std::future::pending()).await {
                    eprintln!("idle worker {number} has stopped: {error}");
                }
            });
            if number % WAVE == 0 || number == count {
                leader.wait_for_workers(|connected| connected >= options.workers + number).await?;
            }
        }
        Ok(Self(runtime))
    }

    /// Closes all connections at once, and waits until the leader has noticed.
    pub(super) async fn disconnect(
        self,
        options: &LocalConfig,
        leader: &mut LeaderConnection,
    ) -> Result<()> {
        drop(self.0);
        leader.wait_for_workers(|connected| connected <= options.workers).await
    }
}
