//! Checks once per second for troubles that no request would reveal, such as an expiring
//! certificate or a lagging member.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use dtask_core::api::{ClusterView, Reply, Request};
use dtask_core::spec::quotas::format_size;

use crate::edge::sso::Sso;
use crate::host::inbox::NodeHandle;
use crate::host::memory;
use crate::host::status::NodeStatus;

/// A member is lagging if it lacks entries that were committed this many checks ago.
const LAG_CHECKS: usize = 30;
/// The checks after a start within which a node has heard of its peers' history databases.
const HISTORY_CHECKS: u32 = 5;

/// Runs the checks until the node stops.
pub(super) async fn watch(node: NodeHandle, status: Arc<NodeStatus>) {
    // A provider that hangs must not delay the other checks. Dropping the set stops its task.
    let mut providers = tokio::task::JoinSet::new();
    providers.spawn(watch_providers(status.clone()));
    let (mut commits, mut without_history) = (VecDeque::new(), 0);
    while let Ok(Reply::Cluster(cluster)) = node.request(Request::Cluster).await {
        let certificates = status.authenticator().tls().into_iter().flat_map(|tls| tls.troubles());
        let others =
            lagging_members(&cluster, &mut commits).into_iter().chain(reached_limits(&cluster));
        let others = others.chain(forgotten_ids(&cluster));
        without_history = if cluster.lacks_history { without_history + 1 } else { 0 };
        let history = (without_history > HISTORY_CHECKS).then(|| missing_history(&cluster));
        let unusable = status.authenticator().sso.get().map(Sso::troubles).unwrap_or_default();
        let memory = memory::shortage().map(|it| it.to_string());
        for trouble in certificates.chain(history).chain(others).chain(memory).chain(unusable) {
            status.troubles().report(&trouble);
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

async fn watch_providers(status: Arc<NodeStatus>) {
    if let Some(sso) = status.authenticator().sso.get() {
        sso.watch().await;
    }
}

fn missing_history(cluster: &ClusterView) -> String {
    format!(
        "node {} runs with --history none, but no majority of the voters does, so it cannot read \
         finished tasks; give all nodes the same --history",
        cluster.node
    )
}

/// Warns of limits that reject new tasks, because skipped fire times could go unnoticed.
fn reached_limits(cluster: &ClusterView) -> impl Iterator<Item = String> {
    let leads = cluster.leader == Some(cluster.node);
    let tasks = (cluster.live_tasks >= cluster.live_tasks_max).then(|| {
        format!(
            "the cluster has reached its limit of {} unfinished tasks (the setting live_tasks_max) \
             and rejects new tasks; see its backlog with `dtask queue list`, then add workers, \
             cancel tasks, or raise the limit with `dtask cluster settings --live-tasks-max N`",
            cluster.live_tasks_max
        )
    });
    let namespaces = cluster.full_namespaces.iter().map(|(name, quota)| {
        format!(
            "namespace {name} has reached its quota of {} and rejects new tasks; see its backlog \
             with `dtask queue list --namespace {name}`, then add workers, cancel tasks, or raise \
             the quota with `dtask cluster settings --namespace-quota {name}=SIZE`",
            format_size(*quota)
        )
    });
    tasks.into_iter().chain(namespaces).filter(move |_| leads)
}

/// Warns that the dedup table overflows, because a repeated cancel, trigger, retry or backfill then
/// executes again without an error. Below feature level 5, so does a repeated submit.
fn forgotten_ids(cluster: &ClusterView) -> Option<String> {
    (cluster.forgets_ids_early && cluster.leader == Some(cluster.node)).then(|| {
        format!(
            "ids or idempotency keys are being forgotten before their 1-hour window ends, so a \
             repeated request can run twice; the cluster remembers {} of them. Raise that with \
             `dtask cluster settings --dedup-ids-max N`",
            cluster.dedup_ids_max
        )
    })
}

/// Warns of members that respond to the leader but do not catch up, and so could not replace a
/// failed one. `commits` holds the commit index at each recent check.
fn lagging_members(cluster: &ClusterView, commits: &mut VecDeque<u64>) -> Vec<String> {
    if cluster.leader != Some(cluster.node) {
        commits.clear();
    }
    commits.push_back(cluster.commit_index);
    let Some(then) = (commits.len() > LAG_CHECKS).then(|| commits.pop_front()).flatten() else {
        return Vec::new();
    };
    let living = cluster.nodes.iter().filter(|node| node.alive == Some(true));
    let behind = living.filter(|node| node.match_index.is_some_and(|has| has < then));
    let tell = |id| {
        format!(
            "node {id} is reachable but more than {LAG_CHECKS} s behind the leader's Raft log; do not \
             rely on it for a quorum until it catches up. If its MATCH index in `dtask cluster \
             status` does not advance, check its logs and disk, or replace it"
        )
    };
    behind.map(|node| tell(node.id)).collect()
}

#[cfg(test)]
mod tests {
    use dtask_core::api::NodeView;
    use dtask_core::consensus::RaftRole;
    use dtask_core::id::NodeId;

    use super::*;

    #[test]
    fn only_a_stalled_member_is_reported() {
        let node = |id, has| NodeView {
            id: NodeId(id),
            grpc: "".into(),
            http: "".into(),
            role: RaftRole::Follower,
            match_index: Some(has),
            behind: false,
            alive: Some(true),
            silent_ms: None,
            clock_offset_ms: None,
            levels: None,
            diverged: false,
        };
        let mut commits = VecDeque::new();
        let mut look = |commit_index: u64| {
            let nodes = vec![node(2, commit_index - 5), node(3, 99)];
            let (node, leader) = (NodeId(1), Some(NodeId(1)));
            lagging_members(
                &ClusterView { node, leader, commit_index, nodes, ..Default::default() },
                &mut commits,
            )
        };
        assert!((100..130).all(|index| look(index).is_empty()));
        assert!(matches!(&look(130)[..], [only] if only.starts_with("node 3 ")));
    }
}
