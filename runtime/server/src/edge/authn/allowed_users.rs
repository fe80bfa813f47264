//! Restricts a node without a cluster key to some users of its machine (P11.10). Such a node
//! listens only on loopback, so the kernel knows the user of every client.

use std::net::SocketAddr;

use dtask_client::api::{ApiError, Reason};
use dtask_client::platform::users::PeerUsers;
use tokio::net::TcpStream;
use tonic::Code;

#[derive(Debug)]
pub(crate) struct AllowedUsers {
    ids: Vec<u32>,
    peers: PeerUsers,
}

impl AllowedUsers {
    /// Allows root, this process's user and `others` to use the node that listens at `listening`.
    pub(crate) fn new(others: &[u32], listening: SocketAddr) -> Self {
        let ids = [&[0, rustix::process::geteuid().as_raw()], others].concat();
        Self { ids, peers: PeerUsers::new(listening) }
    }

    /// The error for every request of this connection, unless an allowed user has opened it.
    pub(crate) async fn refusal(&self, stream: &TcpStream) -> Option<ApiError> {
        let detail = match self.peers.of(stream).await {
            Ok(id) if self.ids.contains(&id) => return None,
            Ok(id) => format!(
                "this node has no cluster key and does not serve the user with id {id}; connect as \
                 the node's user, or start the node with --allow-user {id}"
            ),
            Err(error) => format!(
                "this node has no cluster key, so it serves only its own user, root and those in \
                 --allow-user, but it cannot identify this client: {error}; connect as the node's \
                 user, or start the node with --cluster-key FILE, or with --insecure to serve \
                 every user"
            ),
        };
        Some(ApiError::new(Code::PermissionDenied, Reason::Forbidden, detail))
    }
}
