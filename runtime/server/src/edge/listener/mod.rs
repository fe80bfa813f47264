//! Serves gRPC and HTTP on real sockets, behind TLS, authentication and connection limits.
//!
//! Under madsim, `simulated.rs` replaces this module and provides the same items.

mod distribute;
mod drain;
mod grpc;
mod health;
mod http;
mod placement;

use std::sync::Arc;

use tokio::sync::Semaphore;

pub(crate) use self::grpc::{grpc_context, grpc_router, request_releaser, serve_grpc};
pub(crate) use self::http::{admit_http, compress, serve_http};
use super::authn::Authenticator;
use super::connections::ConnectionLimiter;

/// One port of a node. It is bound early, so that a port in use is reported before anything starts.
#[derive(Debug)]
pub struct Socket {
    pub listener: std::net::TcpListener,
    /// The admin socket. Only the gRPC port of a secured node has one.
    pub admin: Option<std::os::unix::net::UnixListener>,
    /// The connection limiter, which all ports of a node share.
    pub limiter: Arc<ConnectionLimiter>,
}

pub fn authenticator(socket: &Socket) -> Arc<Authenticator> {
    socket.limiter.authenticator().clone()
}

/// Permits for the connections that the node opens to proxy streams from the leader.
pub fn proxy_permits(socket: &Socket) -> Arc<Semaphore> {
    socket.limiter.proxy_permits()
}
