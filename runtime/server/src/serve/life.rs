//! One life of a scheduler node on the runtime at hand: its loop and the network on this runtime,
//! HTTP on another. The process gives it files and bound sockets, a simulator its own.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use dtask_client::clock::Clock;
use dtask_core::effect::Effect;
use dtask_core::id::NodeId;
use dtask_core::machine::Machine;
use dtask_core::node::Input;
use tokio::sync::watch;

use crate::edge::listener::{self, Socket};
use crate::grpc::port;
use crate::host::inbox::{Inbox, NodeHandle};
use crate::host::peers::Peers;
use crate::host::status::NodeStatus;
use crate::host::turns;
use crate::host::turns::{Ended, HostParts};
use crate::http::origin::Names;
use crate::ports::{Disk, History, HistoryRead};
use crate::service::Service;

/// How long answers that are already written may take to leave a node that stops.
pub(super) const LAST_WORDS: Duration = Duration::from_millis(100);

/// What one life is made of.
pub struct Life<M, C, D, H> {
    /// The node's id.
    pub id: NodeId,
    /// The node.
    pub machine: M,
    /// Both clocks.
    pub clock: C,
    /// Log and snapshots, opened.
    pub disk: D,
    /// The newest durable `Persist`, as the disk reports it.
    pub durable: watch::Receiver<u64>,
    /// The history database, for the leader.
    pub history: H,
    /// The history database, for every node; `None` when there is nothing to read.
    pub read: Option<Arc<dyn HistoryRead>>,
    /// It has none, and nobody said so: that may be a mistake.
    pub history_unsaid: bool,
    /// The way into the node.
    pub handle: NodeHandle,
    /// What arrives there.
    pub inbox: Inbox,
    /// For gRPC.
    pub grpc: Socket,
    /// For HTTP.
    pub http: Socket,
    /// What callers call this node over HTTP.
    pub names: Names,
}

/// Serves until `shutdown` becomes true, the node halts, or its disk fails.
///
/// # Errors
/// The operating system refuses a runtime or a thread.
pub async fn live<M, C, D, H>(
    life: Life<M, C, D, H>,
    shutdown: watch::Receiver<bool>,
) -> io::Result<Ended>
where
    M: Machine<Input = Input, Effect = Effect>,
    C: Clock,
    D: Disk,
    H: History,
{
    let Life { id, machine, clock, disk, durable, mut history, read, .. } = life;
    let (handle, inbox) = (life.handle, life.inbox);
    let status = Arc::new(NodeStatus::behind(listener::authenticator(&life.grpc), id));
    let reporter = status.clone();
    history.report_to(Box::new(move |trouble| reporter.troubles().tell(trouble)));
    let streams = listener::proxy_permits(&life.grpc);
    let service = || {
        let service = Service::new(handle.clone(), status.clone(), read.clone());
        Arc::new(service.with_streams(streams.clone()))
    };
    let http = serve_http(life.http, life.names, service())?;
    let server = tokio::spawn(port::serve(life.grpc, service()));
    #[cfg(not(madsim))]
    tokio::spawn(super::watch::watch(handle.clone(), status.clone(), life.history_unsaid));
    let ended = turns::run(HostParts {
        node: machine,
        clock,
        disk,
        durable,
        history,
        peers: Peers::new(handle.clone(), status.clone()),
        inbox,
        status: status.clone(),
        shutdown,
    })
    .await;
    // The host has answered what it could; the answers still have to leave.
    tokio::time::sleep(LAST_WORDS).await;
    server.abort();
    drop(http);
    Ok(ended)
}

/// HTTP on a thread of its own; it ends when the returned sender is dropped.
#[cfg(not(madsim))]
fn serve_http(
    socket: Socket,
    names: Names,
    service: Arc<Service>,
) -> io::Result<watch::Sender<bool>> {
    let (stop, stopping) = watch::channel(false);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    std::thread::Builder::new().name("http".to_owned()).spawn(move || {
        runtime.block_on(until_stopped(socket, names, service, stopping));
        runtime.shutdown_timeout(LAST_WORDS);
    })?;
    Ok(stop)
}

/// The simulator has one thread.
#[cfg(madsim)]
fn serve_http(
    socket: Socket,
    names: Names,
    service: Arc<Service>,
) -> io::Result<watch::Sender<bool>> {
    let (stop, stopping) = watch::channel(false);
    tokio::spawn(until_stopped(socket, names, service, stopping));
    Ok(stop)
}

async fn until_stopped(
    socket: Socket,
    names: Names,
    service: Arc<Service>,
    stopping: watch::Receiver<bool>,
) {
    let served = listener::serve_http(socket, crate::http::router(service, names), stopping).await;
    // What was answered still has to leave; open event streams do not keep a node that stops.
    tokio::time::sleep(LAST_WORDS).await;
    if let Err(error) = served {
        tracing::error!(%error, "the HTTP server failed");
    }
}
