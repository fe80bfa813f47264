//! Refuses to run beside a peer from which this release cannot take over node by node (P15.4).
//!
//! This gives the operator a clear error. With log format 2, safety does not depend on it: a leader
//! raises the feature level only with a majority, and an old node halts at a level that it lacks.
//! Release a33e213 has no levels, and would diverge beside a node that has converted its log.

use std::time::Duration;

use dtask_client::ClientConfig;
use dtask_core::api::{Reply, Request};
use dtask_core::id::NodeId;
use dtask_core::member::LEVEL_FLOOR;
use dtask_proto::v1;

use super::config::ServeConfig;
use super::error::ServeError;
use super::probe::probe;
use super::{backup, join};
use crate::host::inbox::NodeHandle;
use crate::storage;

/// How often a node below the floor asks its peers again. Raising the level takes a few commits.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Checks the configured peers before the node changes its directory or announces its levels.
pub(super) async fn check_peers(
    config: &ServeConfig,
    client: &ClientConfig,
) -> Result<(), ServeError> {
    // The release that wrote log format 1 has no TLS.
    let plain = ClientConfig::default();
    let client = if storage::is_legacy(&config.data) { &plain } else { client };
    let mut addresses = [join::others(config), config.join.clone()].concat();
    addresses.sort();
    addresses.dedup();
    let Err(refusal) = check(config.id, &probe(client, &addresses).await) else { return Ok(()) };
    // An old node that was absent from the upgrade must not keep the others from starting.
    match backup::read_committed(&config.data) {
        Ok((_, own)) if !own.state.is_below_floor() => Ok(()),
        Ok(_) | Err(_) => Err(refusal),
    }
}

/// Resolves if an old peer starts later, while this node is still below the floor.
pub(super) async fn wait_for_old_peer(client: &ClientConfig, node: NodeHandle) -> ServeError {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let view = match node.request(Request::Cluster).await {
            Ok(Reply::Cluster(view)) if view.level >= LEVEL_FLOOR => {
                return std::future::pending().await;
            }
            // While the node replays its log, its level is an earlier one.
            Ok(Reply::Cluster(view)) if view.applied_index >= view.commit_index => view,
            Ok(_) | Err(_) => continue,
        };
        let others = view.nodes.iter().filter(|it| it.id != view.node && !it.grpc.is_empty());
        let addresses: Vec<String> = others.map(|it| it.grpc.to_string()).collect();
        if let Err(error) = check(view.node, &probe(client, &addresses).await) {
            return error;
        }
    }
}

fn check(own: NodeId, peers: &[(String, v1::Cluster)]) -> Result<(), ServeError> {
    // Once the cluster has reached the floor, it is the old node that stops.
    if peers.iter().any(|(_, peer)| peer.level >= LEVEL_FLOOR) {
        return Ok(());
    }
    let describe = |(address, peer): &(String, v1::Cluster)| {
        Some(format!("the node at {address} runs {}", old_release(own, peer)?))
    };
    let old: Vec<String> = peers.iter().filter_map(describe).collect();
    if old.is_empty() {
        return Ok(());
    }
    Err(ServeError::Halted(format!(
        "cannot upgrade node by node, which needs release 0.4.0 at feature level {LEVEL_FLOOR}: {}. \
         Stop all nodes, copy their data directories, and then start the new release on each. \
         Until then, you can start the old release on this node again",
        old.join(", and ")
    )))
}

/// Describes the release of a peer below the floor, if that peer would serve requests there.
fn old_release(own: NodeId, peer: &v1::Cluster) -> Option<String> {
    // A founder that has never started holds the level too, unless it is this node.
    let holds = |node: &v1::Node| node.level_to.map_or(node.id != own.0, |to| to < LEVEL_FLOOR);
    let is_held = peer.nodes.iter().any(holds);
    match &*peer.version {
        "" => Some("release 0.2.0 or older".to_owned()),
        "0.3.0" => Some("release 0.3.0".to_owned()),
        // A node without a leader may not have applied the newest level yet.
        "0.4.0" if is_held && peer.leader.is_some() => {
            Some(format!("release 0.4.0 at feature level {}", peer.level))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: NodeId = NodeId(3);

    /// A peer of 0.4.0 at level 1, whose founder `id` has never started.
    fn waiting_for(id: u64) -> (String, v1::Cluster) {
        let mut waiting = peer("0.4.0", 1, 4);
        waiting.1.nodes.push(v1::Node { id, ..Default::default() });
        waiting
    }

    fn peer(version: &str, level: u32, announced: u32) -> (String, v1::Cluster) {
        let nodes = vec![v1::Node { level_to: Some(announced), ..Default::default() }];
        let (version, leader) = (version.to_owned(), Some(1));
        ("a:1".to_owned(), v1::Cluster { version, level, leader, nodes, ..Default::default() })
    }

    #[test]
    fn peer_that_serves_below_the_floor_is_refused() {
        for (old, named) in [
            (peer("", 0, 0), "0.2.0 or older"),
            (peer("0.3.0", 3, 3), "release 0.3.0"),
            (peer("0.4.0", 3, 3), "0.4.0 at feature level 3"),
            (waiting_for(2), "0.4.0 at feature level 1"),
        ] {
            let error = check(OWN, &[peer("0.5.0", 3, 3), old]).expect_err(named).to_string();
            assert!(error.contains(named) && error.contains("Stop all nodes"), "{error}");
        }
    }

    #[test]
    fn peers_that_have_reached_the_floor_or_will_are_accepted() {
        let mut restarting = peer("0.4.0", 1, 3);
        restarting.1.leader = None;
        for peers in [
            vec![peer("0.4.0", 4, 4)],
            vec![peer("0.4.0", 1, 4)],
            vec![restarting],
            vec![waiting_for(OWN.0)],
            vec![peer("0.5.0", 3, 3)],
            vec![peer("0.5.0", 4, 3), peer("0.3.0", 3, 3)],
        ] {
            assert!(check(OWN, &peers).is_ok(), "{peers:?}");
        }
    }
}
