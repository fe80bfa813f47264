//! `dtask dev`: scheduler nodes, workers and history in one process on this machine.
//!
//! The nodes are real: each has its thread, its directory and its ports, and they talk over
//! loopback gRPC. Nothing here knows more of a node than `dtask serve` does.

mod directory;
mod ports;
mod skips;
mod welcome;

use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use dtask_core::id::NodeId;
use dtask_core::limits;
use dtask_core::time::Timestamp;
use dtask_worker;
use dtask_worker::{Handlers, WorkConfig};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::serve::config::{HistoryChoice, Listen, ServeConfig, ServeError, connections};
use crate::serve::node;
use crate::serve::node::Running;
use crate::serve::skipping::Calendar;

/// What `dtask dev` is told.
#[derive(Clone, Debug)]
pub struct DevConfig {
    /// Scheduler nodes.
    pub nodes: u32,
    /// Workers.
    pub workers: u32,
    /// Where everything is kept.
    pub dir: PathBuf,
    /// gRPC address of the first node.
    pub grpc: DevAddress,
    /// HTTP address of the first node.
    pub http: DevAddress,
    /// Further names by which browsers and callers reach its HTTP.
    pub http_names: Vec<String>,
    /// Throw away what an earlier `dtask dev` left.
    pub fresh: bool,
    /// The calendar stands at this moment, and moves by lines on stdin.
    pub clock: Option<Timestamp>,
    /// Where tasks of type `http` may go; without any, the workers do not run them.
    pub allow_http: Vec<dtask_worker::UrlPrefix>,
    /// The secrets that tasks may use.
    pub secrets: dtask_worker::Secrets,
    /// How long commands and their child processes have to exit.
    pub grace: dtask_worker::Grace,
    /// Listening beyond this machine is allowed.
    pub insecure: bool,
    /// How the program is called in the commands that are printed.
    pub program: String,
    /// The binary that watches the workers' processes (this process's own, if it
    /// intercepts it); `None`: they end with this process's word only.
    pub watchdog: Option<PathBuf>,
}

/// An address, and whether the next free port does when it is taken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DevAddress {
    /// `host:port`.
    pub address: String,
    /// Nobody asked for this very port.
    pub movable: bool,
}

/// Attempts that each worker runs at once.
const SLOTS: u32 = 16;
/// Open files of a running handler: its pipes, and its process.
const FILES_OF_HANDLER: usize = 4;
/// How long running attempts may take at the end before they are handed back.
const DRAIN: Duration = Duration::from_secs(3);

/// Runs until `shutdown` resolves, then drains workers and stops nodes, within seconds.
///
/// # Errors
/// Why it did not start, or why a node ended by itself.
pub async fn run(config: DevConfig, shutdown: impl Future<Output = ()>) -> Result<(), ServeError> {
    let new = directory::prepare(&config.dir, config.nodes, config.fresh)?;
    if config.clock.is_some() && (!new || config.nodes > 1) {
        let remedy =
            "--clock requires a single node and a new directory; pass --fresh and omit --nodes";
        return Err(ServeError::Data(remedy.to_owned()));
    }
    let (mut nodes, calendar) = start_nodes(&config)?;
    let servers: Vec<String> = nodes.iter().map(|node| node.grpc.to_string()).collect();
    let (stop, stopping) = watch::channel(false);
    let mut workers = start_workers(&config, &servers, &stopping);
    say_where(&config, &nodes);
    let ended = {
        let life = async {
            match &calendar {
                Some(calendar) => skips::obey(calendar).await,
                None => match live(&config, &servers, new).await {},
            }
        };
        tokio::pin!(life, shutdown);
        tokio::select! {
            biased;
            () = &mut shutdown => None,
            at = first_end(&mut nodes) => Some(at),
            () = &mut life => None,
        }
    };
    say("\nStopping. Running attempts have 3 seconds to finish; press Ctrl-C again to exit now.");
    stop.send_replace(true);
    while workers.join_next().await.is_some() {}
    stop_nodes(nodes).await?;
    match ended {
        None => Ok(()),
        Some(at) => Err(ServeError::Halted(format!("node {} stopped unexpectedly", at + 1))),
    }
}

/// Greets a new directory, shows what to try, and waits.
async fn live(config: &DevConfig, servers: &[String], new: bool) -> std::convert::Infallible {
    if new {
        say(&welcome::greet(servers, config.workers > 0).await);
    }
    say(&commands(config, servers));
    std::future::pending().await
}

fn start_nodes(config: &DevConfig) -> Result<(Vec<Running>, Option<Calendar>), ServeError> {
    let handlers = config.workers as usize * SLOTS as usize * FILES_OF_HANDLER;
    let connections_max = connections(config.nodes as usize, handlers)?;
    let grpc = ports::bind("--grpc", &config.grpc, config.nodes)?;
    let http = ports::bind("--http", &config.http, config.nodes)?;
    let mut peers = Vec::new();
    for (id, socket) in (1..).zip(&grpc) {
        peers.push((NodeId(id), socket.local_addr()?.to_string()));
    }
    let sockets = grpc.into_iter().zip(http);
    let mut calendar = None;
    let mut start = |node| {
        let Some(moment) = config.clock else { return node::start(node) };
        let (running, moved) = node::start_skipping(node, moment)?;
        calendar = Some(moved);
        Ok(running)
    };
    let nodes = (1..).zip(sockets).map(|(id, (grpc, http))| {
        start(ServeConfig {
            id: NodeId(id),
            data: config.dir.join(format!("node{id}")),
            peers: peers.clone(),
            join: Vec::new(),
            grpc: Listen::Bound(grpc),
            http: Listen::Bound(http),
            advertise_grpc: None,
            advertise_http: None,
            http_names: config.http_names.clone(),
            connections_max,
            history: HistoryChoice::Sqlite(config.dir.join("history.db")),
            outbox_bytes_max: limits::OUTBOX_BYTES_MAX,
            max_level: None,
            proof: None,
            own_certificate: None,
            insecure: config.insecure,
            snapshot_log_bytes_min: None,
        })
    });
    Ok((nodes.collect::<Result<_, _>>()?, calendar))
}

/// Workers on this runtime: handlers are processes, so the loops have little to do.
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
            // The schedulers are in the same process: a longer lease outlives nothing.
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
        let requests = dtask_worker::Requests::to(config.allow_http.clone());
        handlers = handlers.http(requests).map_err(std::io::Error::other)?;
    }
    handlers.exec().map_err(std::io::Error::other)
}

/// Resolves when a node ends by itself, with its place.
async fn first_end(nodes: &mut [Running]) -> usize {
    let ends = nodes.iter_mut().map(|node| Box::pin(node.ended()));
    let ((), at, _) = futures_util::future::select_all(ends).await;
    at
}

async fn stop_nodes(nodes: Vec<Running>) -> Result<(), ServeError> {
    for node in &nodes {
        node.stop();
    }
    for mut node in nodes {
        node.ended().await;
        node.join()?;
    }
    Ok(())
}

/// First of all where people look.
fn say_where(config: &DevConfig, nodes: &[Running]) {
    let count =
        |number: u32, word: &str| format!("{number} {word}{}", if number == 1 { "" } else { "s" });
    if let Some(node) = nodes.first() {
        say(&format!("Web UI: http://{}", node.http));
    }
    say(&format!(
        "DTask is running {} and {}, with data in {}",
        count(config.nodes, "scheduler node"),
        count(config.workers, "worker"),
        config.dir.display()
    ));
    for node in nodes {
        say(&format!("  node {}  HTTP http://{}  gRPC {}", node.id, node.http, node.grpc));
    }
    for (word, wished, got) in [
        ("HTTP", &config.http, nodes.first().map(|node| node.http)),
        ("gRPC", &config.grpc, nodes.first().map(|node| node.grpc)),
    ] {
        let Some(got) = got.map(|address| address.to_string()) else { continue };
        if wished.movable && wished.address != got {
            say(&format!("  {} is in use, so {word} is listening on {got}", wished.address));
        }
    }
    say(&format!("  history  {}", config.dir.join("history.db").display()));
}

/// Three commands that work as printed.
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

/// A line for people; a closed pipe is their way of not reading it.
fn say(text: &str) {
    let mut out = std::io::stdout();
    let _reader_left = writeln!(out, "{text}").and_then(|()| out.flush());
}
