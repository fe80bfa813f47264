//! The long-lived connections of nodes and workers, and the meaning of their addresses and errors.

use std::error::Error;
use std::io;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tonic::transport::Endpoint;
use tonic::{Code, Status};

use super::activity::Activity;
use super::settings::{KEEP_ALIVE_AFTER, Traffic, WINDOW_BYTES};
use super::transport::{Channel, ClientConfig};
use crate::cause::cause;

/// The prefix of an address that is the path of an admin socket.
pub const SOCKET_PREFIX: &str = "unix://";

/// Returns the path in an admin socket's address, or `None` for any other address.
pub fn socket_path_of(address: &str) -> Option<&str> {
    address.strip_prefix(SOCKET_PREFIX)
}

impl ClientConfig {
    /// Connects to `host:port`. The connection fails when the node goes silent. The name is
    /// resolved on each call, because a machine may come back with another IP address.
    pub fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Result<Channel, Status>> {
        self.connect_with(address, Activity::default())
    }

    /// Like [`ClientConfig::connect`], and reports to `activity` when bulk data moves.
    pub fn connect_with<'a>(
        &'a self,
        address: &'a str,
        activity: Activity,
    ) -> BoxFuture<'a, Result<Channel, Status>> {
        self.open(address, activity, Traffic::Other)
    }

    /// Like [`ClientConfig::connect_with`], and announces that the connection is for Raft.
    pub fn connect_peer<'a>(
        &'a self,
        address: &'a str,
        activity: Activity,
    ) -> BoxFuture<'a, Result<Channel, Status>> {
        self.open(address, activity, Traffic::Raft)
    }

    fn open<'a>(
        &'a self,
        address: &'a str,
        activity: Activity,
        traffic: Traffic,
    ) -> BoxFuture<'a, Result<Channel, Status>> {
        // Unboxed, each caller's future would hold the handshake's state and compile HTTP/2 again.
        Box::pin(async move {
            let invalid =
                |error| Status::invalid_argument(format!("invalid address {address:?}: {error}"));
            let endpoint = Endpoint::from_shared(format!("http://{address}"))
                .map_err(invalid)?
                .initial_stream_window_size(WINDOW_BYTES)
                .initial_connection_window_size(WINDOW_BYTES)
                .http2_keep_alive_interval(KEEP_ALIVE_AFTER)
                .keep_alive_while_idle(true);
            let channel = self.dial_monitored(endpoint, activity, traffic).await;
            channel.map_err(|error| {
                let mut status = Status::unavailable(cause(&error));
                status.set_source(Arc::new(error));
                status
            })
        })
    }
}

/// Whether connecting failed because nothing listens at the address.
pub fn was_refused(status: &Status) -> bool {
    std::iter::successors(status.source(), |&error| error.source())
        .filter_map(|error| error.downcast_ref::<io::Error>())
        .any(|error| error.kind() == io::ErrorKind::ConnectionRefused)
}

/// Returns the message of a status, or an explanation if the node requires authentication.
pub fn status_text(status: &Status) -> &str {
    if requires_authentication(status) {
        "the node requires authentication; pass --access FILE or --cluster-key FILE"
    } else {
        status.message()
    }
}

/// Whether a secured node has rejected a connection without TLS. It can do that only with an HTTP/2
/// error code, so the status has no details.
pub fn requires_authentication(status: &Status) -> bool {
    status.code() == Code::PermissionDenied && status.details().is_empty()
}
