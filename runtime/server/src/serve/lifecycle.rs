//! Runs one scheduler node from start to stop: its event loop on the current runtime, and its
//! network on the given threads. The real process and the simulator each supply a disk, a clock,
//! sockets and threads.

use std::sync::Arc;
use std::time::Duration;

use dtask_client::clock::Clock;
use dtask_core::api::{Reply, Request};
use dtask_core::effect::Effect;
use dtask_core::id::NodeId;
use dtask_core::machine::Machine;
use dtask_core::node::Input;
use dtask_history::read::HistoryRead;
use tokio::sync::watch;

use crate::edge::authn::Authenticator;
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
use crate::threads::{Spawners, batched};

/// How long a stopping node waits for its last responses to be sent.
const FLUSH_DELAY: Duration = Duration::from_millis(100);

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
    /// The sending end of `inbox`.
    pub handle: NodeHandle,
    pub inbox: Inbox,
    /// The one that the sockets use.
    pub authenticator: Arc<Authenticator>,
    pub grpc: Socket,
    pub http: Socket,
    pub names: AllowedHosts,
    pub threads: Spawners,
}

/// Serves until `shutdown` becomes true, the node halts, or its disk fails.
pub async fn run_node<M, C, D, H>(
    parts: NodeParts<M, C, D, H>,
    shutdown: watch::Receiver<bool>,
) -> StopReason
where
    M: Machine<Input = Input, Effect = Effect>,
    C: Clock,
    D: Disk,
    H: HistorySink,
{
    let NodeParts { id, machine, clock, disk, durable, mut history, read, .. } = parts;
    let (handle, inbox) = (parts.handle, parts.inbox);
    let node = handle.clone();
    parts.authenticator.attach(Box::new(move || {
        let node = node.clone();
        Box::pin(async move {
            matches!(node.request(Request::Barrier).await, Ok(Reply::Applied { .. }))
        })
    }));
    let status = Arc::new(NodeStatus::with_authenticator(parts.authenticator, id));
    let reporter = status.clone();
    history.report_to(Box::new(move |trouble| reporter.troubles().report_now(trouble)));
    let streams = listener::proxy_permits(&parts.grpc);
    let service = || {
        let service = Service::new(handle.clone(), status.clone(), read.clone());
        Arc::new(service.with_streams(streams.clone()))
    };
    let (threads, io) = (&parts.threads, parts.threads.first_io());
    let router = crate::http::router(service(), parts.names);
    let http = io.spawn_essential(serve_http(parts.http, router, threads.clone()));
    let grpc = io.spawn_essential(port::serve(parts.grpc, service(), service(), threads.clone()));
    #[cfg(not(madsim))]
    io.spawn(super::monitor::watch(handle.clone(), status.clone()));
    #[cfg(not(madsim))]
    io.spawn(super::history::report_epoch(handle.clone(), read.clone()));
    let ended = batched(event_loop::run(HostParts {
        node: machine,
        clock,
        disk,
        durable,
        history,
        peers: Peers::new(handle.clone(), status.clone(), threads.peers.clone()),
        inbox,
        status: status.clone(),
        shutdown,
    }))
    .await;
    // Give the last responses time to be sent, but do not wait for open streams.
    tokio::time::sleep(FLUSH_DELAY).await;
    grpc.abort();
    http.abort();
    ended
}

async fn serve_http(socket: Socket, router: axum::Router, threads: Spawners) {
    if let Err(error) = listener::serve_http(socket, router, &threads).await {
        tracing::error!(%error, "the HTTP server failed");
    }
}
