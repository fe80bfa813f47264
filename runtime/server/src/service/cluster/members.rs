//! Membership changes and leadership transfer (P13).

use dtask_client::address;
use dtask_client::api::ApiError;
use dtask_core::api::{Joined, MembershipRequest, Request};
use dtask_core::id::{Incarnation, NodeId};
use dtask_core::member::{FeatureLevels, NodeInfo};
use dtask_proto::v1;

use crate::service::replies::Applied;
use crate::service::{Api, NotServed, op};

impl Api {
    /// Removes a node. The response means that it can be shut down.
    pub(in crate::service) async fn remove_node(
        &self,
        request: v1::RemoveNodeRequest,
    ) -> Result<v1::Cluster, ApiError> {
        let change = MembershipRequest::Remove { node: NodeId(request.id) };
        let removed = self.change_members(Request::Members(change)).await;
        self.local_cluster_after(self.or_forward::<op::RemoveNode>(removed, request).await).await
    }

    pub(in crate::service) async fn set_seats(
        &self,
        request: v1::SetSeatsRequest,
    ) -> Result<v1::Cluster, ApiError> {
        let change = MembershipRequest::Seats { count: request.seats };
        let set = self.change_members(Request::Members(change)).await;
        self.local_cluster_after(self.or_forward::<op::SetSeats>(set, request).await).await
    }

    pub(in crate::service) async fn transfer_leader(
        &self,
        request: v1::TransferLeaderRequest,
    ) -> Result<v1::Cluster, ApiError> {
        let to = request.id.map(NodeId);
        let here = self.change_members(Request::Transfer { to }).await;
        self.local_cluster_after(self.or_forward::<op::TransferLeader>(here, request).await).await
    }

    async fn change_members(&self, request: Request) -> Result<v1::Cluster, NotServed> {
        self.ask::<Applied>(request).await?;
        Ok(self.cluster().await?)
    }

    /// Adds a node with an empty data directory to the cluster.
    pub(in crate::service) async fn join(
        &self,
        request: &v1::JoinRequest,
    ) -> Result<v1::JoinResponse, NotServed> {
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
        let joined: Box<Joined> = self.ask(Request::Members(change)).await?;
        let founder =
            |(id, life): (NodeId, Incarnation)| v1::PeerFounder { id: id.0, incarnation: life.0 };
        let node = |(id, grpc): (NodeId, Box<str>)| v1::PeerAddress { id: id.0, grpc: grpc.into() };
        Ok(v1::JoinResponse {
            id: joined.id.0,
            cluster_id: joined.cluster.0,
            founders: joined.founders.into_iter().map(founder).collect(),
            nodes: joined.nodes.into_iter().map(node).collect(),
        })
    }
}
