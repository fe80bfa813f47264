//! Starts a scheduler node: validates its options, opens its data directory, binds its ports, and
//! runs it on its own threads.

use std::net::SocketAddr;
use std::thread::JoinHandle;

use dtask_client::clock::SystemClock;
use dtask_core::effect::Effect;
use dtask_core::id::{Incarnation, NodeId};
use dtask_core::machine::Machine;
use dtask_core::node::{Addresses, Input, Node, NodeConfig};
use dtask_core::time::Timestamp;
use tokio::sync::watch;

use super::config::{HistoryChoice, ServeConfig};
use super::error::{ServeError, opened};
use super::expiry::Expiry;
use super::join::{LostDirectory, StartRole};
use super::lifecycle::NodeParts;
use super::manual_clock::{ClockControl, ManualClock, ManualClockNode};
use super::{expiry, history, join, lifecycle, memory, replace, upgrade};
use crate::edge::authn::allowed_users::AllowedUsers;
use crate::edge::connections::ConnectionLimiter;
use crate::edge::listener::Socket;
use crate::host::event_loop::StopReason;
use crate::host::inbox::{Inbox, NodeHandle, inbox};
use crate::http::origin::AllowedHosts;
use crate::storage;
use crate::storage::{OpenedLog, RaftLogOptions};
use crate::threads::{NodeThreads, Spawners, ThreadLayout};

/// A handle to a running node.
#[derive(Debug)]
pub struct RunningNode {
    pub id: NodeId,
    /// The bound gRPC address.
    pub grpc: SocketAddr,
    /// The bound HTTP address.
    pub http: SocketAddr,
    pub(crate) handle: NodeHandle,
    /// The owner of the node takes and runs it.
    pub(crate) expiry: Option<Expiry>,
    stop: watch::Sender<bool>,
    /// Closes when the node's threads have ended.
    alive: watch::Receiver<()>,
    thread: JoinHandle<Result<(), ServeError>>,
}

/// Runs a node until `shutdown` resolves. The node then has a few seconds to transfer leadership
/// and finish its requests. Fails if the node cannot start or stops by itself. `allowed_users` has
/// the ids from `--allow-user`.
pub async fn run(
    mut config: ServeConfig,
    allowed_users: &[u32],
    lost: LostDirectory,
    shutdown: impl Future<Output = ()>,
) -> Result<(), ServeError> {
    config.check()?;
    let client = config.client()?;
    upgrade::check_peers(&config, &client).await?;
    tokio::pin!(shutdown);
    let entered = tokio::select! {
        biased;
        () = &mut shutdown => return Ok(()),
        entered = join::enter(&mut config, &client, lost) => entered?,
    };
    if let Some(limit) = memory::fit_defaults(&mut config, 1) {
        memory::log_limit(limit, &config);
    }
    let (others, configured, log) = (join::others(&config), config.id, lost.log(&config)?);
    let data = config.data.clone();
    let (handle, inbox) = inbox();
    let mut node = start_with(config, allowed_users, &log, (handle.clone(), inbox), None)?;
    let expiry = Vec::from_iter(node.expiry.take());
    let (id, own) = (node.id, node.grpc.to_string());
    let left_out = async {
        match entered {
            StartRole::Founder => join::wait_until_left_out(&client, id, own, &others, lost).await,
            StartRole::Member => std::future::pending().await,
        }
    };
    let replace = async {
        match lost {
            LostDirectory::Replace => {
                replace::remove_predecessors(&client, handle.clone(), configured).await
            }
            LostDirectory::Refuse => std::future::pending().await,
        }
    };
    tracing::info!(node = node.id.0, grpc = %node.grpc, http = %node.http, "node started");
    let stopped = tokio::select! {
        biased;
        () = node.ended() => None,
        () = left_out => Some(Err(ServeError::LeftOut)),
        error = upgrade::wait_for_old_peer(&client, handle.clone()) => Some(Err(error)),
        () = shutdown => Some(Ok(())),
        never = memory::watch(vec![handle.clone()]) => match never {},
        never = expiry::watch(expiry) => match never {},
        never = replace => match never {},
    };
    node.stop();
    node.ended().await;
    let may_replace = || {
        (entered, lost) == (StartRole::Founder, LostDirectory::Replace)
            && matches!(crate::storage::prepare_join(&data, &log), Ok(Some(_)))
    };
    let is_signalled = matches!(stopped, Some(Ok(())));
    let ended = match node.join() {
        // The peers were unreachable at the start, and have now rejected the empty directory.
        Err(ServeError::Halted(_))
            if !is_signalled
                && may_replace()
                && !join::formed(&client, &others).await.is_empty() =>
        {
            Err(ServeError::LeftOut)
        }
        ended => ended.and(stopped.unwrap_or(Ok(()))),
    };
    if matches!(ended, Err(ServeError::LeftOut)) {
        tracing::info!("the cluster was formed without this node; joining it as a new member");
    }
    ended
}

/// Starts a node. It opens the data directory before it binds the ports, so that a second copy of a
/// node reports the directory as in use.
pub fn start(config: ServeConfig) -> Result<RunningNode, ServeError> {
    Ok(start_for(config, &[], None)?.0)
}

/// Starts a single node in a new directory, with a manual clock that is set to `time`.
pub fn start_with_manual_clock(
    config: ServeConfig,
    time: Timestamp,
) -> Result<(RunningNode, ManualClock), ServeError> {
    let (node, clock) = start_for(config, &[], Some(time))?;
    Ok((node, clock.expect("a node with a time has a manual clock")))
}

/// Starts a node that also serves `allowed_users`. If there is a `time`, it gets a manual clock.
pub(crate) fn start_for(
    config: ServeConfig,
    allowed_users: &[u32],
    time: Option<Timestamp>,
) -> Result<(RunningNode, Option<ManualClock>), ServeError> {
    let (handle, inbox) = inbox();
    let (clock, clock_control) = time.map(|time| ManualClock::new(time, handle.clone())).unzip();
    let log = config.log_options();
    Ok((start_with(config, allowed_users, &log, (handle, inbox), clock_control)?, clock))
}

fn start_with(
    mut config: ServeConfig,
    allowed_users: &[u32],
    log: &RaftLogOptions,
    (handle, inbox): (NodeHandle, Inbox),
    clock_control: Option<ClockControl>,
) -> Result<RunningNode, ServeError> {
    config.check()?;
    let opened = open(&config, log, handle.clone())?;
    config.history.check_members(opened.recovered.members().nodes.len())?;
    let id = opened.recovered.node;
    let sso = config.read_sso()?;
    config.http_names.extend(sso.iter().flat_map(|it| &it.url).map(|url| url.authority().into()));
    let authenticator = super::auth::authenticator(&config)?;
    if let Some(sso) = sso {
        authenticator.sso.get_or_init(|| sso);
    }
    let (names, reached_at) = (config.names(), config.grpc_address());
    let ServeConfig { grpc, http, .. } = config;
    let (grpc_socket, grpc) = grpc.bind("--grpc")?;
    let (http_socket, http) = http.bind("--http")?;
    if authenticator.tls().is_none() && !config.insecure {
        authenticator.allowed_users.get_or_init(|| AllowedUsers::new(allowed_users, grpc));
    }
    let history = history::choose(&config.history, &config.data, handle.clone())?;
    let (stop, stopping) = watch::channel(false);
    let (alive, life) = watch::channel(());
    let own_grpc = Some(reached_at).filter(|address| !address.ends_with(":0"));
    let own_grpc = own_grpc.unwrap_or_else(|| grpc.to_string());
    let own_http = config.advertise_http.unwrap_or_else(|| http.to_string());
    let admin = authenticator.tls().and_then(|_| super::auth::admin_socket(&config.data));
    let limiter = ConnectionLimiter::new(config.connections_max, authenticator);
    let expiry = Some(Expiry::new(handle.clone(), opened.store.rotations()));
    let has_relative_history =
        matches!(&config.history, HistoryChoice::Sqlite(path) if path.is_relative());
    let parts = ThreadParts {
        id,
        data: config.data,
        addresses: Addresses { grpc: own_grpc.into(), http: own_http.into() },
        peers: config.peers,
        outbox_bytes_max: config.outbox_bytes_max,
        history_delay: config.history_delay,
        max_level: config.max_level,
        snapshot_log_bytes_min: config.snapshot_log_bytes_min,
        opened,
        handle: handle.clone(),
        inbox,
        history,
        has_default_history: matches!(config.history, HistoryChoice::Unspecified),
        has_relative_history,
        grpc: Socket { listener: grpc_socket, admin, limiter: limiter.clone() },
        http: Socket { listener: http_socket, admin: None, limiter },
        names,
        layout: config.threads,
    };
    let thread = std::thread::Builder::new().name("core".to_owned()).spawn(move || {
        let _alive = alive;
        run_thread(parts, clock_control, stopping)
    })?;
    Ok(RunningNode { id, grpc, http, handle, expiry, stop, alive: life, thread })
}

impl RunningNode {
    /// Asks the node to transfer leadership, finish its requests and stop.
    pub fn stop(&self) {
        self.stop.send_replace(true);
    }

    pub async fn ended(&mut self) {
        let _sender_dropped = self.alive.changed().await;
    }

    /// Blocks until the node's threads have ended. Fails if the node stopped by itself.
    pub fn join(self) -> Result<(), ServeError> {
        match self.thread.join() {
            Ok(result) => result,
            Err(_) => Err(ServeError::Panicked(self.id)),
        }
    }
}

fn open(
    config: &ServeConfig,
    log: &RaftLogOptions,
    node: NodeHandle,
) -> Result<OpenedLog, ServeError> {
    let tell = move |input| {
        let _stopping = node.send_blocking(input);
    };
    opened(storage::open(&config.data, log, tell))
}

/// The values that move into a node's core thread.
struct ThreadParts {
    id: NodeId,
    data: std::path::PathBuf,
    addresses: Addresses,
    peers: Vec<(NodeId, String)>,
    outbox_bytes_max: u64,
    history_delay: Option<std::time::Duration>,
    max_level: Option<u32>,
    snapshot_log_bytes_min: Option<u64>,
    opened: OpenedLog,
    handle: NodeHandle,
    inbox: Inbox,
    history: history::HistoryPorts,
    has_default_history: bool,
    has_relative_history: bool,
    grpc: Socket,
    http: Socket,
    names: AllowedHosts,
    layout: ThreadLayout,
}

fn run_thread(
    parts: ThreadParts,
    clock_control: Option<ClockControl>,
    stopping: watch::Receiver<bool>,
) -> Result<(), ServeError> {
    let (id, data) = (parts.id, parts.data.clone());
    let threads = NodeThreads::start(parts.layout)?;
    let spawners = threads.spawners();
    let ended = match clock_control {
        None => threads.run(drive(parts, spawners, |node| node, stopping)),
        Some(clock_control) => {
            let machine = |node| ManualClockNode::new(node, clock_control);
            threads.run(drive(parts, spawners, machine, stopping))
        }
    };
    match ended.ok_or(ServeError::Panicked(id))? {
        StopReason::ShutDown => Ok(()),
        StopReason::Halted(reason) => Err(ServeError::Halted(reason)),
        StopReason::DiskFailed => Err(ServeError::Disk { data }),
    }
}

async fn drive<M: Machine<Input = Input, Effect = Effect>>(
    parts: ThreadParts,
    threads: Spawners,
    machine: impl FnOnce(Node) -> M,
    shutdown: watch::Receiver<bool>,
) -> StopReason {
    let node = node_config(&parts, parts.opened.incarnation);
    let ThreadParts { id, opened, handle, inbox, history, names, .. } = parts;
    lifecycle::run_node(
        NodeParts {
            id,
            authenticator: crate::edge::listener::authenticator(&parts.grpc),
            machine: machine(Node::new(node, opened.recovered)),
            clock: SystemClock,
            disk: opened.store,
            durable: opened.durable,
            history: history.write,
            read: history.read,
            handle,
            inbox,
            grpc: parts.grpc,
            http: parts.http,
            names,
            threads,
        },
        shutdown,
    )
    .await
}

fn node_config(parts: &ThreadParts, incarnation: Incarnation) -> NodeConfig {
    let mut voters: Vec<NodeId> = parts.peers.iter().map(|(id, _)| *id).collect();
    voters.sort_unstable();
    // The seed determines election timeouts, so it must differ between nodes and restarts.
    let (seed, _) = uuid::Uuid::new_v4().as_u64_pair();
    let mut node = NodeConfig::new(parts.id, voters, incarnation, seed);
    node.addresses = parts.addresses.clone();
    node.read_destination = dtask_client::api::http::read_destination;
    node.peers = parts.peers.iter().map(|(id, at)| (*id, at.as_str().into())).collect();
    node.outbox_bytes_max = parts.outbox_bytes_max;
    node.history_pacing.delay = parts.history_delay.unwrap_or(node.history_pacing.delay);
    node.has_default_history = parts.has_default_history;
    node.has_relative_history = parts.has_relative_history;
    node.max_level = parts.max_level.unwrap_or(node.max_level);
    if let Some(bytes) = parts.snapshot_log_bytes_min {
        node.snapshot_log_bytes_min = bytes;
    }
    node
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn panic_is_reported_with_the_exit_status_for_a_restart() {
        let (alive, life) = watch::channel(());
        let (stop, _) = watch::channel(false);
        let thread = std::thread::spawn(move || {
            let _alive = alive;
            panic!("two open attempts for one run");
        });
        let address = SocketAddr::from(([127, 0, 0, 1], 1));
        let (id, grpc, http, handle) = (NodeId(7), address, address, inbox().0);
        let node = RunningNode { id, grpc, http, handle, expiry: None, stop, alive: life, thread };
        let error = node.join().expect_err("it has panicked");
        assert!(error.to_string().contains("node 7"), "{error}");
        assert_eq!(error.exit_code(), 1);
    }
}
