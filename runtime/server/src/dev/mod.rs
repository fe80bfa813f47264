//! `dtask dev`: scheduler nodes, workers and a history database in one local process.
//!
//! The nodes are the same as those of `dtask serve`. Each has its own threads, directory and ports,
//! and they communicate over loopback gRPC.

mod clock;
mod directory;
mod ports;
mod welcome;

use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use dtask_client::ClientConfig;
use dtask_core::id::NodeId;
use dtask_core::limits;
use dtask_core::time::Timestamp;
use dtask_worker;
use dtask_worker::{Handlers, WorkConfig};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::serve::config::ThreadLayout;
use crate::serve::config::{HistoryChoice, Listen, ServeConfig, connection_limit};
use crate::serve::manual_clock::ManualClock;
use crate::serve::node::RunningNode;
use crate::serve::probe::probe;
use crate::serve::{ServeError, expiry, memory, node};

#[derive(Clone, Debug)]
pub struct DevConfig {
    pub nodes: u32,
    pub workers: u32,
    /// The directory for all nodes' data and the history database.
    pub dir: PathBuf,
    /// The size limit of each node's kept log, in bytes.
    pub keep_log_bytes: u64,
    /// The gRPC address of the first node.
    pub grpc: String,
    /// The HTTP address of the first node.
    pub http: String,
    /// Additional allowed HTTP host names.
    pub http_names: Vec<String>,
    /// Deletes the data of an earlier `dtask dev` first.
    pub fresh: bool,
    /// Starts a manual clock at this time, which lines on stdin advance.
    pub clock: Option<Timestamp>,
    /// The URLs that `http` tasks may call. If there are none, that type does not run.
    pub allow_http: Vec<dtask_worker::UrlPrefix>,
    pub secrets: dtask_worker::Secrets,
    pub grace: dtask_worker::Grace,
    /// Serves every user, and allows other addresses than loopback.
    pub insecure: bool,
    /// The ids of the users to serve besides this process's user and root.
    pub allowed_users: Vec<u32>,
    /// The program name to use in the printed example commands.
    pub program: String,
    /// The binary to run as the workers' watchdog, usually this one. Without it, commands are
    /// stopped only if this process shuts down cleanly.
    pub watchdog: Option<PathBuf>,
}

/// Attempts that each worker runs at once.
const SLOTS: u32 = 16;
/// The file descriptors of one running handler: its pipes and its process.
const FILES_OF_HANDLER: usize = 4;
/// How long running attempts get to finish at shutdown before they are requeued.
const DRAIN: Duration = Duration::from_secs(3);

/// Runs until `shutdown` resolves, then drains the workers and stops the nodes within seconds.
/// Fails if a node cannot start or stops by itself.
pub async fn run(config: DevConfig, shutdown: impl Future<Output = ()>) -> Result<(), ServeError> {
    let new = directory::prepare(&config.dir, config.nodes, config.fresh)?;
    if config.clock.is_some() && config.nodes > 1 {
        return Err(ServeError::Data("--clock requires a single node; omit --nodes".to_owned()));
    }
    let (mut nodes, clock) = start_nodes(&config)?;
    let servers: Vec<String> = nodes.iter().map(|node| node.grpc.to_string()).collect();
    let (stop, stopping) = watch::channel(false);
    let mut workers = start_workers(&config, &servers, &stopping);
    let addresses = addresses(&config, &nodes);
    let handles = nodes.iter().map(|node| node.handle.clone()).collect();
    let mut expiries: Vec<_> = nodes.iter_mut().filter_map(|node| node.expiry.take()).collect();
    let ended = {
        let life = async {
            // Programs start to submit as soon as they have read the addresses.
            if new {
                wait_for_leader(&servers).await;
            }
            print_line(&addresses);
            match &clock {
                Some(clock) => {
                    clock::wait_for_workers(&servers[0], config.workers).await;
                    clock::run_commands(clock, &mut expiries[0]).await;
                }
                None => tokio::select! {
                    biased;
                    never = welcome_and_wait(&config, &servers, new) => match never {},
                    never = expiry::watch(expiries) => match never {},
                },
            }
        };
        tokio::pin!(life, shutdown);
        tokio::select! {
            biased;
            () = &mut shutdown => None,
            at = first_stopped(&mut nodes) => Some(at),
            () = &mut life => None,
            never = memory::watch(handles) => match never {},
        }
    };
    print_line(
        "\nStopping. Running attempts have 3 seconds to finish; press Ctrl-C again to exit now.",
    );
    stop.send_replace(true);
    while workers.join_next().await.is_some() {}
    stop_nodes(nodes).await?;
    match ended {
        None => Ok(()),
        Some(at) => Err(ServeError::Halted(format!("node {} stopped unexpectedly", at + 1))),
    }
}

/// Waits until a cluster on this machine has a leader, and so serves requests.
pub async fn wait_for_leader(servers: &[String]) {
    let has_leader = async || {
        let answers = probe(&ClientConfig::default(), servers).await;
        answers.iter().any(|(_, cluster)| cluster.leader.is_some())
    };
    let elected = async {
        while !has_leader().await {
            tokio::time::sleep(welcome::RETRY).await;
        }
    };
    if tokio::time::timeout(welcome::TIMEOUT, elected).await.is_err() {
        tracing::warn!("the cluster has no leader yet");
    }
}

/// Runs the welcome task in a new directory, prints example commands, and never returns.
async fn welcome_and_wait(
    config: &DevConfig,
    servers: &[String],
    new: bool,
) -> std::convert::Infallible {
    if new {
        print_line(&welcome::run_welcome_task(servers, config.workers > 0).await);
    }
    print_line(&commands(config, servers));
    std::future::pending().await
}

fn start_nodes(config: &DevConfig) -> Result<(Vec<RunningNode>, Option<ManualClock>), ServeError> {
    let handlers = config.workers as usize * SLOTS as usize * FILES_OF_HANDLER;
    let connections_max = connection_limit(config.nodes as usize, handlers)?;
    let grpc = ports::bind("--grpc", &config.grpc, config.nodes)?;
    let http = ports::bind("--http", &config.http, config.nodes)?;
    let mut peers = Vec::new();
    for (id, socket) in (1..).zip(&grpc) {
        peers.push((NodeId(id), socket.local_addr()?.to_string()));
    }
    let sockets = grpc.into_iter().zip(http);
    let mut clock = None;
    let mut start = |mut node| {
        memory::fit_defaults(&mut node, config.nodes);
        let running;
        (running, clock) = node::start_for(node, &config.allowed_users, config.clock)?;
        Ok::<_, ServeError>(running)
    };
    // The file is beside the data directories, so a new one is never an accident of the path.
    let history = std::path::absolute(config.dir.join("history.db"))?;
    let nodes = (1..).zip(sockets).map(|(id, (grpc, http))| {
        start(ServeConfig {
            id: NodeId(id),
            data: config.dir.join(format!("node{id}")),
            keep_log_bytes: config.keep_log_bytes,
            peers: peers.clone(),
            join: Vec::new(),
            grpc: Listen::Bound(grpc),
            http: Listen::Bound(http),
            advertise_grpc: None,
            advertise_http: None,
            http_names: config.http_names.clone(),
            connections_max,
            threads: ThreadLayout::SMALLEST,
            history: HistoryChoice::Sqlite(history.clone()),
            outbox_bytes_max: limits::OUTBOX_BYTES_MAX,
            history_delay: None,
            max_level: None,
            credentials: None,
            own_certificate: None,
            sso: None,
            insecure: config.insecure,
            snapshot_log_bytes_min: None,
        })
    });
    Ok((nodes.collect::<Result<_, _>>()?, clock))
}

/// Starts the workers on the current runtime. Handlers are child processes and need no threads.
fn start_workers(
    config: &DevConfig,
    servers: &[String],
    stopping: &watch::Receiver<bool>,
) -> JoinSet<()> {
    let mut workers = JoinSet::new();
    for number in 1..=config.workers {
        let handlers = match guarded_handlers(config) {
            Ok(handlers) => handlers,
            Err(error) => {
                tracing::error!(%error, "cannot start the workers: handler setup failed");
                return workers;
            }
        };
        let work = WorkConfig {
            name: format!("dev-{number}"),
            instance: dtask_worker::random_instance(),
            servers: servers.to_vec(),
            client: Default::default(),
            slots: SLOTS,
            queues: Vec::new(),
            labels: Vec::new(),
            drain_timeout: DRAIN,
            // The nodes are in this process, so a longer lease would have no outage to bridge.
            lease: limits::LEASE_TTL_MIN.max(config.grace.lease_min()),
            handlers,
        };
        let mut stopping = stopping.clone();
        workers.spawn(async move {
            let life = dtask_worker::run(work, async move {
                let _or_dropped = stopping.wait_for(|stop| *stop).await;
            });
            if let Err(error) = life.await {
                tracing::error!(number, %error, "a worker stopped unexpectedly");
            }
        });
    }
    workers
}

fn guarded_handlers(config: &DevConfig) -> std::io::Result<Handlers> {
    let handlers = Handlers::new().grace(config.grace).secrets(config.secrets.clone());
    let mut handlers = match &config.watchdog {
        Some(program) => handlers.watchdog(program, None)?,
        None => handlers,
    };
    if !config.allow_http.is_empty() {
        let requests = dtask_worker::HttpSettings::allowing(config.allow_http.clone());
        handlers = handlers.http(requests).map_err(std::io::Error::other)?;
    }
    handlers.exec().map_err(std::io::Error::other)
}

/// Resolves with the index of the first node that stops.
async fn first_stopped(nodes: &mut [RunningNode]) -> usize {
    let ends = nodes.iter_mut().map(|node| Box::pin(node.ended()));
    let ((), at, _) = futures_util::future::select_all(ends).await;
    at
}

async fn stop_nodes(nodes: Vec<RunningNode>) -> Result<(), ServeError> {
    for node in &nodes {
        node.stop();
    }
    for mut node in nodes {
        node.ended().await;
        node.join()?;
    }
    Ok(())
}

fn addresses(config: &DevConfig, nodes: &[RunningNode]) -> String {
    let mut lines = Vec::new();
    let count =
        |number: u32, word: &str| format!("{number} {word}{}", if number == 1 { "" } else { "s" });
    if let Some(node) = nodes.first() {
        lines.push(format!("Web UI: http://{}", node.http));
    }
    lines.push(format!(
        "DTask is running {} and {}, with data in {}",
        count(config.nodes, "scheduler node"),
        count(config.workers, "worker"),
        config.dir.display()
    ));
    for node in nodes {
        lines.push(format!("  node {}  HTTP http://{}  gRPC {}", node.id, node.http, node.grpc));
    }
    lines.push(format!("  history  {}", config.dir.join("history.db").display()));
    lines.join("\n")
}

/// Example commands that work as printed.
fn commands(config: &DevConfig, servers: &[String]) -> String {
    let program = &config.program;
    let server = match servers {
        [only] if only == "127.0.0.1:7100" => String::new(),
        all => format!(" --server {}", all.join(",")),
    };
    format!(
        "\nTry these in another terminal:\n  {program} run{server} -- echo hello\n  \
         {program} submit{server} --every 10s --id tick -- date\n  \
         {program} task list{server}\n\
         Press Ctrl-C to stop. Your tasks are kept for the next start.\n"
    )
}

/// Prints a line, and ignores a closed pipe.
fn print_line(text: &str) {
    let mut out = std::io::stdout();
    let _reader_left = writeln!(out, "{text}").and_then(|()| out.flush());
}
