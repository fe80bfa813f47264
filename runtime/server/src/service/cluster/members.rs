//! Membership changes and leadership transfer (P13).

use dtask_client::address;
use dtask_client::api::Fault;
use dtask_core::ask::{MemberWish, Reply, Request};
use dtask_core::id::{Incarnation, NodeId};
use dtask_core::member::{Levels, Member};
use dtask_proto::v1;
use dtask_proto::v1::cluster_service_client::ClusterServiceClient;
use dtask_proto::v1::peer_service_client::PeerServiceClient;

use crate::service::{Api, No, odd};

impl Api {
    /// Adds a node with an empty data directory to the cluster.
    pub async fn join(&self, request: v1::JoinRequest) -> Result<v1::JoinResponse, Fault> {
        let joined = self.let_in(&request).await;
        let forward = |channel| async move {
            PeerServiceClient::new(channel).join(self.signed(request)).await
        };
        self.or_leader_over(joined, forward).await
    }

    /// Removes a node. The response means that it can be shut down.
    pub async fn remove_node(&self, request: v1::RemoveNodeRequest) -> Result<v1::Cluster, Fault> {
        let wish = MemberWish::Remove { node: NodeId(request.id) };
        let removed = self.change_members(Request::Members(wish)).await;
        let forward = |channel| async move {
            ClusterServiceClient::new(channel).remove_node(self.signed(request)).await
        };
        self.shown_here(self.or_leader_over(removed, forward).await).await
    }

    /// Sets the number of voting nodes.
    pub async fn set_seats(&self, request: v1::SetSeatsRequest) -> Result<v1::Cluster, Fault> {
        let wish = MemberWish::Seats { count: request.seats };
        let set = self.change_members(Request::Members(wish)).await;
        let forward = |channel| async move {
            ClusterServiceClient::new(channel).set_seats(self.signed(request)).await
        };
        self.shown_here(self.or_leader_over(set, forward).await).await
    }

    pub async fn transfer_leader(
        &self,
        request: v1::TransferLeaderRequest,
    ) -> Result<v1::Cluster, Fault> {
        let to = request.id.map(NodeId);
        let transferred = self.change_members(Request::Transfer { to }).await;
        let forward = |channel| async move {
            ClusterServiceClient::new(channel).transfer_leader(self.signed(request)).await
        };
        self.shown_here(self.or_leader_over(transferred, forward).await).await
    }

    async fn change_members(&self, request: Request) -> Result<v1::Cluster, No> {
        match self.put(request).await? {
            Reply::Applied { .. } => Ok(self.cluster().await?),
            reply => Err(odd(&reply).into()),
        }
    }

    async fn let_in(&self, request: &v1::JoinRequest) -> Result<v1::JoinResponse, No> {
        let v1::JoinRequest { incarnation, grpc, http, level_from, level_to, was } = request;
        if !address::is_one(grpc) {
            let detail =
                format!("`{grpc}` is not an address at which other nodes can reach this node");
            return Err(Fault::invalid("grpc", detail, "use HOST:PORT").into());
        }
        let levels = Levels { from: *level_from, to: *level_to };
        let (grpc, http) = (grpc.as_str().into(), http.as_str().into());
        let member = Box::new(Member { grpc, http, levels });
        let (incarnation, was) = (Incarnation(*incarnation), NodeId(*was));
        let wish = MemberWish::Join { incarnation, was, member };
        match self.put(Request::Members(wish)).await? {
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
            reply => Err(odd(&reply).into()),
        }
    }
}
