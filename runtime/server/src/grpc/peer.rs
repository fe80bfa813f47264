//! The gRPC `PeerService`, which receives Raft messages from other nodes and passes them to the
//! event loop. `dtask-core` checks the sender's cluster id and incarnation (P4.1).

use std::sync::Arc;

use bytes::Bytes;
use dtask_core::consensus::EnvelopeBody;
use dtask_core::limits;
use dtask_core::node::Input;
use dtask_core::wire::peer;
use dtask_proto::v1;
use dtask_proto::v1::peer_service_server::PeerService;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::{Request, Response, Status, Streaming};

use crate::host::inbox::NodeHandle;
use crate::service::{Service, op};

#[derive(Clone)]
pub struct PeerGrpc {
    service: Arc<Service>,
    node: NodeHandle,
    /// One permit for each byte of snapshot data that may be waiting to be written to disk.
    snapshot_budget: Arc<Semaphore>,
}

/// A snapshot piece that releases its permits when the last reference to its bytes is dropped,
/// because they were written to disk or discarded.
struct BudgetedBytes {
    data: Bytes,
    _permits: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for BudgetedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

#[tonic::async_trait]
impl PeerService for PeerGrpc {
    async fn append_entries(
        &self,
        request: Request<Streaming<v1::PeerEnvelope>>,
    ) -> Result<Response<v1::PeerStreamEnd>, Status> {
        self.receive(request).await
    }

    async fn vote(
        &self,
        request: Request<Streaming<v1::PeerEnvelope>>,
    ) -> Result<Response<v1::PeerStreamEnd>, Status> {
        self.receive(request).await
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<v1::PeerEnvelope>>,
    ) -> Result<Response<v1::PeerStreamEnd>, Status> {
        self.receive(request).await
    }

    async fn join(
        &self,
        request: Request<v1::JoinRequest>,
    ) -> Result<Response<v1::JoinResponse>, Status> {
        super::serve::<op::Join>(&self.service, request).await
    }

    async fn create_session(
        &self,
        request: Request<v1::CreateSessionRequest>,
    ) -> Result<Response<v1::CreateTokenResponse>, Status> {
        super::serve::<op::CreateSession>(&self.service, request).await
    }

    async fn end_session(
        &self,
        request: Request<v1::EndSessionRequest>,
    ) -> Result<Response<v1::EndSessionResponse>, Status> {
        super::serve::<op::EndSession>(&self.service, request).await
    }
}

impl PeerGrpc {
    pub fn new(service: Arc<Service>) -> Self {
        let node = service.node().clone();
        Self {
            service,
            node,
            snapshot_budget: Arc::new(Semaphore::new(limits::SNAPSHOT_AHEAD_BYTES_MAX)),
        }
    }

    /// Waits until enough earlier snapshot data has been written. This stalls the stream, so the
    /// sender reads its file no faster than this node writes.
    async fn reserve(&self, data: Bytes) -> Bytes {
        let size = data.len().min(limits::SNAPSHOT_AHEAD_BYTES_MAX) as u32;
        match self.snapshot_budget.clone().acquire_many_owned(size).await {
            Ok(_permits) => Bytes::from_owner(BudgetedBytes { data, _permits }),
            // The semaphore is never closed.
            Err(_) => data,
        }
    }

    /// Feeds a stream to the node. The inbox provides backpressure, as does the disk for snapshots.
    async fn receive(
        &self,
        request: Request<Streaming<v1::PeerEnvelope>>,
    ) -> Result<Response<v1::PeerStreamEnd>, Status> {
        let (mut envelopes, mut counted) = (request.into_inner(), None);
        while let Some(message) = envelopes.message().await? {
            let mut envelope = peer::decode_envelope(message)
                .map_err(|error| Status::invalid_argument(error.to_string()))?;
            counted.get_or_insert_with(|| self.service.status().streams().open(envelope.from.0));
            if let EnvelopeBody::Snapshot(piece) = &mut envelope.body {
                piece.data = self.reserve(std::mem::take(&mut piece.data)).await;
            }
            let sent = self.node.send(Input::Peer(Box::new(envelope))).await;
            sent.map_err(|_| Status::unavailable("the node is shutting down"))?;
        }
        Ok(Response::new(v1::PeerStreamEnd {}))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;
    use crate::host::inbox::inbox;
    use crate::host::status::NodeStatus;
    use dtask_core::id::NodeId;

    #[test]
    fn snapshot_pieces_are_accepted_only_as_fast_as_they_are_released() {
        let (node, _inbox) = inbox();
        let service = Service::new(node, Arc::new(NodeStatus::new(NodeId(1))), None);
        let edge = PeerGrpc::new(Arc::new(service));
        let piece = Bytes::from(vec![7; limits::SNAPSHOT_CHUNK_BYTES]);
        let hold = || edge.reserve(piece.clone()).now_or_never();
        let mut held: Vec<Bytes> = std::iter::from_fn(hold).collect();
        assert_eq!(held.len(), limits::SNAPSHOT_AHEAD_BYTES_MAX / limits::SNAPSHOT_CHUNK_BYTES);
        // A slice of the last piece is still waiting to be written.
        let last = held.pop().map(|data| data.slice(1..));
        assert!(hold().is_none());
        drop(last);
        assert_eq!(hold(), Some(piece.clone()));
    }
}
