//! Runs one scheduler node from start to stop: its event loop and gRPC on the current runtime, and
//! HTTP on another. The real process and the simulator each supply a disk, a clock and sockets.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use dtask_client::clock::Clock;
use dtask_core::effect::Effect;
use dtask_core::id::NodeId;
use dtask_core::machine::Machine;
use dtask_core::node::Input;
use dtask_history::read::HistoryRead;
use tokio::sync::watch;

use crate::edge::listener::{self, Socket};
use crate::grpc::port;
use crate::host::event_loop;
use crate::host::event_loop::{HostParts, StopReason};
use crate::host::inbox::{Inbox, NodeHandle};
use crate::host::peers::Peers;
use crate::host::status::NodeStatus;
use crate::http::origin::AllowedHosts;
use crate::ports::{Disk, HistorySink};
use crate::service::Service;

/// How long a stopping node waits for its last responses to be sent.
pub(super) const FLUSH_DELAY: Duration = Duration::from_millis(100);

/// Everything that a node needs in order to run.
pub struct NodeParts<M, C, D, H> {
    pub id: NodeId,
    pub machine: M,
    pub clock: C,
    pub disk: D,
    /// The number of the latest `Persist` that the disk has made durable.
    pub durable: watch::Receiver<u64>,
    /// The history writer, which only the leader uses.
    pub history: H,
    /// The history reader, or `None` if there is no database.
    pub read: Option<Arc<dyn HistoryRead>>,
    /// `--history` was not given, which may be a mistake.
    pub history_unspecified: bool,
    /// The sending end of `inbox`.
    pub handle: NodeHandle,
    pub inbox: Inbox,
    pub grpc: Socket,
    pub http: Socket,
    pub names: AllowedHosts,
}

/// Serves until `shutdown` becomes true, the node halts, or its disk fails.
pub async fn run_node<M, C, D, H>(
    parts: NodeParts<M, C, D, H>,
    shutdown: watch::Receiver<bool>,
) -> io::Result<StopReason>
where
    M: Machine<Input = Input, Effect = Effect>,
    C: Clock,
    D: Disk,
    H: HistorySink,
{
    let NodeParts { id, machine, clock, disk, durable, mut history, read, .. } = parts;
    let (handle, inbox) = (parts.handle, parts.inbox);
    let status = Arc::new(NodeStatus::with_authenticator(listener::authenticator(&parts.grpc), id));
    let reporter = status.clone();
    history.report_to(Box::new(move |trouble| reporter.troubles().report_now(trouble)));
    let streams = listener::proxy_permits(&parts.grpc);
    let service = || {
        let service = Service::new(handle.clone(), status.clone(), read.clone());
        Arc::new(service.with_streams(streams.clone()))
    };
    let http = serve_http(parts.http, parts.names, service())?;
    let server = tokio::spawn(port::serve(parts.grpc, service()));
    #[cfg(not(madsim))]
    tokio::spawn(super::monitor::watch(handle.clone(), status.clone(), parts.history_unspecified));
    let ended = event_loop::run(HostParts {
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
    tokio::time::sleep(FLUSH_DELAY).await;
    server.abort();
    drop(http);
    Ok(ended)
}

/// Serves HTTP on its own thread until the returned sender is dropped.
#[cfg(not(madsim))]
fn serve_http(
    socket: Socket,
    names: AllowedHosts,
    service: Arc<Service>,
) -> io::Result<watch::Sender<bool>> {
    let (stop, stopping) = watch::channel(false);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    std::thread::Builder::new().name("http".to_owned()).spawn(move || {
        runtime.block_on(until_stopped(socket, names, service, stopping));
        runtime.shutdown_timeout(FLUSH_DELAY);
    })?;
    Ok(stop)
}

/// Serves HTTP in a task, because the simulator has one thread.
#[cfg(madsim)]
fn serve_http(
    socket: Socket,
    names: AllowedHosts,
    service: Arc<Service>,
) -> io::Result<watch::Sender<bool>> {
    let (stop, stopping) = watch::channel(false);
    tokio::spawn(until_stopped(socket, names, service, stopping));
    Ok(stop)
}

async fn until_stopped(
    socket: Socket,
    names: AllowedHosts,
    service: Arc<Service>,
    stopping: watch::Receiver<bool>,
) {
    let served = listener::serve_http(socket, crate::http::router(service, names), stopping).await;
    // Give the last responses time to be sent, but do not wait for open event streams.
    tokio::time::sleep(FLUSH_DELAY).await;
    if let Err(error) = served {
        tracing::error!(%error, "the HTTP server failed");
    }
}
