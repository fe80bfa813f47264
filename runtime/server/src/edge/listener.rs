//! The bound ports of a node.

use std::sync::Arc;

use dtask_client::api::Fault;
use tokio::sync::Semaphore;

use super::auth::{Door, RequestContext};

/// Where a node listens: bound already, so that a taken port is told before anything starts.
#[cfg(not(madsim))]
#[derive(Debug)]
pub struct Socket {
    /// The port.
    pub listener: std::net::TcpListener,
    /// The admin socket, beside the gRPC port of a closed node.
    pub admin: Option<std::os::unix::net::UnixListener>,
    /// All of a node's connections share one room, whatever port they come to.
    pub room: Arc<crate::edge::connections::Room>,
}

/// Where a node listens: simulated sockets are bound by whoever accepts.
#[cfg(madsim)]
pub type Socket = std::net::SocketAddr;

/// The door of whoever listens there.
pub fn door(socket: &Socket) -> Arc<Door> {
    #[cfg(not(madsim))]
    return socket.room.door().clone();
    #[cfg(madsim)]
    {
        let _ = socket;
        Door::open()
    }
}

/// Places for the connections that a node makes for its callers' streams.
pub fn outgoing(socket: &Socket) -> Arc<Semaphore> {
    #[cfg(not(madsim))]
    return socket.room.outgoing();
    #[cfg(madsim)]
    {
        // Simulated connections are no open files.
        let _ = socket;
        Arc::new(Semaphore::new(Semaphore::MAX_PERMITS))
    }
}

/// The context that the edge has attached to a gRPC request.
#[cfg(not(madsim))]
pub(crate) fn grpc_context<T>(request: &tonic::Request<T>) -> Result<RequestContext, Fault> {
    let call = request.extensions().get::<Arc<super::connections::Call>>();
    call.map(|call| call.context().clone()).ok_or_else(super::auth::unauthenticated)
}

#[cfg(madsim)]
pub(crate) fn grpc_context<T>(_: &tonic::Request<T>) -> Result<RequestContext, Fault> {
    Ok(RequestContext::anonymous())
}
