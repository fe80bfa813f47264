//! `--auto-replace`: a node that joined with an empty data directory removes the member that it
//! replaces, so that it can take that member's voting seat (P13.7).
//!
//! The node uses the same calls as an operator, so the leader's quorum checks apply. It keeps no
//! record of its progress: it looks for a predecessor after every start.

use std::convert::Infallible;
use std::time::Duration;

use dtask_core::ask::{Reply, Request};
use dtask_core::id::NodeId;
use dtask_proto::v1;
use dtask_proto::v1::cluster_service_client::ClusterServiceClient;
use dtask_runtime::host::inbox::NodeHandle;
use dtask_runtime::net;
use tokio::time::{sleep, timeout};

use super::join;

/// The time between attempts.
const INTERVAL: Duration = Duration::from_millis(500);
/// How long the leader may take to remove a member.
const REMOVAL_MAX: Duration = Duration::from_secs(10);

/// What to do next, according to the leader's view of the cluster.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// There is no predecessor.
    Done,
    /// The leader does not know this node's address yet, or still hears from the predecessor.
    Wait,
    /// Remove the member with this id.
    Remove(u64),
}

/// Removes this node's predecessors, and then waits until it is dropped. `configured` is the id in
/// the node's options.
pub(super) async fn remove_predecessors(node: NodeHandle, configured: NodeId) -> Infallible {
    let mut last_error = String::new();
    loop {
        sleep(INTERVAL).await;
        let Some((own, leader, cluster)) = ask_leader(&node).await else { continue };
        let id = match next_step(&cluster, own, configured) {
            Step::Done => return std::future::pending().await,
            Step::Wait => continue,
            Step::Remove(id) => id,
        };
        match remove(&leader, id).await {
            Ok(()) => tracing::warn!(
                node = own.0,
                removed = id,
                "removed the member that had this node's address, because its data directory is lost"
            ),
            Err(why) if why == last_error => {}
            Err(why) => {
                tracing::warn!(member = id, why, "cannot remove the replaced member yet; retrying");
                last_error = why;
            }
        }
    }
}

/// Returns this node's id, the leader's address and the leader's view of the cluster.
async fn ask_leader(node: &NodeHandle) -> Option<(NodeId, String, v1::Cluster)> {
    let Ok(Reply::Cluster(own)) = node.ask(Request::Cluster).await else { return None };
    let leader = own.nodes.iter().find(|member| Some(member.id) == own.leader)?;
    let (address, found) = join::look(&[leader.grpc.to_string()]).await.pop()?;
    let is_same_cluster = found.cluster_id == format!("{:016x}", own.cluster?.0);
    (is_same_cluster && found.leader == Some(found.node_id)).then_some((own.node, address, found))
}

/// A predecessor is an older member with this node's address. A founding member that was lost before
/// it announced an address is recognized by the configured id.
fn next_step(cluster: &v1::Cluster, own: NodeId, configured: NodeId) -> Step {
    let this = cluster.nodes.iter().find(|member| member.id == own.0 && !member.grpc.is_empty());
    let Some(this) = this else { return Step::Wait };
    let predecessor = cluster.nodes.iter().find(|member| {
        let unannounced = member.grpc.is_empty() && member.id == configured.0;
        member.id < own.0 && (member.grpc == this.grpc || unannounced)
    });
    match predecessor {
        None => Step::Done,
        Some(member) if member.alive == Some(false) => Step::Remove(member.id),
        Some(_) => Step::Wait,
    }
}

async fn remove(leader: &str, id: u64) -> Result<(), String> {
    let call = async {
        let channel = net::connect(leader).await?;
        ClusterServiceClient::new(channel).remove_node(v1::RemoveNodeRequest { id }).await
    };
    match timeout(REMOVAL_MAX, call).await {
        Ok(result) => result.map(drop).map_err(|status| net::said(&status).to_owned()),
        Err(_) => Err("the request timed out".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The step of node 5, which is configured as node 2, among members `(id, address, alive)`.
    fn step(members: &[(u64, &str, bool)]) -> Step {
        let member = |&(id, grpc, alive): &(u64, &str, bool)| v1::Node {
            id,
            grpc: grpc.to_owned(),
            alive: Some(alive),
            ..v1::Node::default()
        };
        let nodes = members.iter().map(member).collect();
        next_step(&v1::Cluster { nodes, ..v1::Cluster::default() }, NodeId(5), NodeId(2))
    }

    #[test]
    fn silent_older_member_with_the_same_address_is_removed() {
        assert_eq!(
            step(&[(1, "a:1", false), (4, "b:1", false), (5, "b:1", true)]),
            Step::Remove(4)
        );
        assert_eq!(step(&[(1, "", false), (2, "", false), (5, "b:1", true)]), Step::Remove(2));
    }

    #[test]
    fn member_that_responds_is_not_removed() {
        assert_eq!(step(&[(4, "b:1", true), (5, "b:1", true)]), Step::Wait);
    }

    #[test]
    fn members_at_other_addresses_and_newer_members_are_not_removed() {
        assert_eq!(step(&[(2, "a:1", false), (5, "b:1", true), (6, "b:1", false)]), Step::Done);
        assert_eq!(step(&[(1, "", false), (5, "", true)]), Step::Wait);
    }
}
