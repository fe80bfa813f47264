//! `--auto-replace`: a node that joined with an empty data directory removes the member that it
//! replaces, so that it can take that member's voting seat (P13.7).
//!
//! The node uses the same calls as an operator, so the leader's quorum checks apply. It keeps no
//! record of its progress: it looks for a predecessor after every start.

use std::convert::Infallible;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;
use std::time::Duration;

use dtask_client::{ClientConfig, net};
use dtask_core::api::{Reply, Request};
use dtask_core::id::NodeId;
use dtask_proto::v1;
use dtask_proto::v1::cluster_service_client::ClusterServiceClient;
use tokio::time::{sleep, timeout};

use super::error::ServeError;
use super::probe::probe;
use crate::host::inbox::NodeHandle;

const INTERVAL: Duration = Duration::from_millis(500);
/// How long the leader may take to remove a member.
const REMOVAL_MAX: Duration = Duration::from_secs(10);

/// The file in a replacement's data directory that holds the `--id` with which it joined.
const CONFIGURED_ID: &str = "configured-id";

/// Records which `--id` an empty directory is for. Its log will have another id, so the usual check
/// could not tell that it was later mounted into another node.
pub(super) fn claim_directory(data: &Path, configured: NodeId) -> Result<(), ServeError> {
    let (path, draft) = (data.join(CONFIGURED_ID), data.join(CONFIGURED_ID).with_extension("new"));
    let write = || {
        let mut file = File::create(&draft)?;
        writeln!(file, "{configured}")?;
        file.sync_all()?;
        fs::rename(&draft, &path)?;
        File::open(data)?.sync_all()
    };
    write().map_err(|error| ServeError::Data(format!("{}: {error}", path.display())))
}

/// Whether this node has [claimed](claim_directory) the directory. Fails if another node has.
pub(super) fn is_own_directory(data: &Path, configured: NodeId) -> Result<bool, ServeError> {
    let path = data.join(CONFIGURED_ID);
    match fs::read_to_string(&path) {
        Ok(text) if text.trim() == configured.to_string() => Ok(true),
        Ok(text) => Err(ServeError::Halted(format!(
            "{} belongs to the node with --id {:.20}, but this node has --id {configured}; use this \
             node's own directory. If you changed --id on purpose, remove {}",
            data.display(),
            text.trim(),
            path.display()
        ))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(ServeError::Data(format!("{}: {error}", path.display()))),
    }
}

/// What to do next, according to the leader's view of the cluster.
#[derive(Debug, PartialEq, Eq)]
enum ReplaceStep {
    Done,
    /// The leader does not know this node's address yet, or still hears from the predecessor.
    Wait,
    Remove(u64),
}

/// Removes this node's predecessors, and never returns. `configured` is the node's `--id`.
pub(super) async fn remove_predecessors(
    client: &ClientConfig,
    node: NodeHandle,
    configured: NodeId,
) -> Infallible {
    let mut last_error = String::new();
    loop {
        sleep(INTERVAL).await;
        let Some((own, leader, cluster)) = ask_leader(client, &node).await else { continue };
        let id = match next_step(&cluster, own, configured) {
            ReplaceStep::Done => return std::future::pending().await,
            ReplaceStep::Wait => continue,
            ReplaceStep::Remove(id) => id,
        };
        match remove(client, &leader, id).await {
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
async fn ask_leader(
    client: &ClientConfig,
    node: &NodeHandle,
) -> Option<(NodeId, String, v1::Cluster)> {
    let Ok(Reply::Cluster(own)) = node.request(Request::Cluster).await else { return None };
    let leader = own.nodes.iter().find(|member| Some(member.id) == own.leader)?;
    let (address, found) = probe(client, &[leader.grpc.to_string()]).await.pop()?;
    let is_same_cluster = found.cluster_id == format!("{:016x}", own.cluster?.0);
    (is_same_cluster && found.leader == Some(found.node_id)).then_some((own.node, address, found))
}

/// A predecessor is an older member with this node's address. A founding member that was lost before
/// it announced an address is recognized by the configured id.
fn next_step(cluster: &v1::Cluster, own: NodeId, configured: NodeId) -> ReplaceStep {
    let this = cluster.nodes.iter().find(|member| member.id == own.0 && !member.grpc.is_empty());
    let Some(this) = this else { return ReplaceStep::Wait };
    let predecessor = cluster.nodes.iter().find(|member| {
        let unannounced = member.grpc.is_empty() && member.id == configured.0;
        member.id < own.0 && (member.grpc == this.grpc || unannounced)
    });
    match predecessor {
        None => ReplaceStep::Done,
        Some(member) if member.alive == Some(false) => ReplaceStep::Remove(member.id),
        Some(_) => ReplaceStep::Wait,
    }
}

async fn remove(client: &ClientConfig, leader: &str, id: u64) -> Result<(), String> {
    let call = async {
        let channel = client.connect(leader).await?;
        ClusterServiceClient::new(channel).remove_node(v1::RemoveNodeRequest { id }).await
    };
    match timeout(REMOVAL_MAX, call).await {
        Ok(result) => result.map(drop).map_err(|status| net::status_text(&status).to_owned()),
        Err(_) => Err("the request timed out".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The step of node 5, which is configured as node 2, among members `(id, address, alive)`.
    fn step(members: &[(u64, &str, bool)]) -> ReplaceStep {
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
            ReplaceStep::Remove(4)
        );
        assert_eq!(
            step(&[(1, "", false), (2, "", false), (5, "b:1", true)]),
            ReplaceStep::Remove(2)
        );
    }

    #[test]
    fn member_that_responds_is_not_removed() {
        assert_eq!(step(&[(4, "b:1", true), (5, "b:1", true)]), ReplaceStep::Wait);
    }

    #[test]
    fn members_at_other_addresses_and_newer_members_are_not_removed() {
        assert_eq!(
            step(&[(2, "a:1", false), (5, "b:1", true), (6, "b:1", false)]),
            ReplaceStep::Done
        );
        assert_eq!(step(&[(1, "", false), (5, "", true)]), ReplaceStep::Wait);
    }
}
