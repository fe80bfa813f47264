//! Membership changes and leadership transfer (P13).

use dtask_client::address;
use dtask_client::api::ApiError;
use dtask_core::api::{MembershipRequest, Reply, Request};
use dtask_core::id::{Incarnation, NodeId};
use dtask_core::member::{FeatureLevels, NodeInfo};
use dtask_proto::v1;
use dtask_proto::v1::cluster_service_client::ClusterServiceClient;
use dtask_proto::v1::peer_service_client::PeerServiceClient;

use crate::service::{Api, NotServed, unexpected_reply};

impl Api {
    /// Adds a node with an empty data directory to the cluster.
    pub async fn join(&self, request: v1::JoinRequest) -> Result<v1::JoinResponse, ApiError> {
        let joined = self.add_member(&request).await;
        let forward = |channel| async move {
            PeerServiceClient::new(channel).join(self.forwarded_request(request)).await
        };
        self.or_forward_over(joined, forward).await
    }

    /// Removes a node. The response means that it can be shut down.
    pub async fn remove_node(
        &self,
        request: v1::RemoveNodeRequest,
    ) -> Result<v1::Cluster, ApiError> {
        let change = MembershipRequest::Remove { node: NodeId(request.id) };
        let removed = self.change_members(Request::Members(change)).await;
        let forward = |channel| async move {
            ClusterServiceClient::new(channel).remove_node(self.forwarded_request(request)).await
        };
        self.local_cluster_after(self.or_forward_over(removed, forward).await).await
    }

    pub async fn set_seats(&self, request: v1::SetSeatsRequest) -> Result<v1::Cluster, ApiError> {
        let change = MembershipRequest::Seats { count: request.seats };
        let set = self.change_members(Request::Members(change)).await;
        let forward = |channel| async move {
            ClusterServiceClient::new(channel).set_seats(self.forwarded_request(request)).await
        };
        self.local_cluster_after(self.or_forward_over(set, forward).await).await
    }

    pub async fn transfer_leader(
        &self,
        request: v1::TransferLeaderRequest,
    ) -> Result<v1::Cluster, ApiError> {
        let to = request.id.map(NodeId);
        let transferred = self.change_members(Request::Transfer { to }).await;
        let forward = |channel| async move {
            ClusterServiceClient::new(channel)
                .transfer_leader(self.forwarded_request(request))
                .await
        };
        self.local_cluster_after(self.or_forward_over(transferred, forward).await).await
    }

    async fn change_members(&self, request: Request) -> Result<v1::Cluster, NotServed> {
        match self.ask(request).await? {
            Reply::Applied { .. } => Ok(self.cluster().await?),
            reply => Err(unexpected_reply(&reply).into()),
        }
    }

    async fn add_member(&self, request: &v1::JoinRequest) -> Result<v1::JoinResponse, NotServed> {
        let v1::JoinRequest { incarnation, grpc, http, level_from, level_to, was: previous_id } =
            request;
        if !address::is_valid(grpc) {
            let detail =
                format!("`{grpc}` is not an address at which other nodes can reach this node");
            return Err(ApiError::invalid("grpc", detail, "use HOST:PORT").into());
        }
        let levels = FeatureLevels { min: *level_from, max: *level_to };
        let (grpc, http) = (grpc.as_str().into(), http.as_str().into());
        let member = Box::new(NodeInfo { grpc, http, levels });
        let (incarnation, previous_id) = (Incarnation(*incarnation), NodeId(*previous_id));
        let change = MembershipRequest::Join { incarnation, previous_id, member };
        match self.ask(Request::Members(change)).await? {
            Reply::Joined(joined) => {
                let founder = |(id, life): (NodeId, Incarnation)| v1::PeerFounder {
                    id: id.0,
                    incarnation: life.0,
                };
                let node = |(id, grpc): (NodeId, Box<str>)| v1::PeerAddress {
                    id: id.0,
                    grpc: grpc.into(),
                };
                Ok(v1::JoinResponse {
                    id: joined.id.0,
                    cluster_id: joined.cluster.0,
                    founders: joined.founders.into_iter().map(founder).collect(),
                    nodes: joined.nodes.into_iter().map(node).collect(),
                })
            }
            reply => Err(unexpected_reply(&reply).into()),
        }
    }
}
