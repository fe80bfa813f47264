//! Lists the problems that need an operator's attention. The leader reports those of tasks, and the
//! cluster's status gives those of nodes and the history database.

use std::time::Duration;

use dtask_client::api::{ApiError, when};
use dtask_core::api::{Request, Trouble, TroubleKind};
use dtask_proto::v1;

use crate::convert::{HISTORY_LAG_HINT, history_lag_message};
use crate::service::replies::Troubles;
use crate::service::{Api, NotServed, op};

/// How long to wait for the leader. A frozen one remains the known leader until the next election.
const LEADER_MAX: Duration = Duration::from_secs(2);
/// The largest clock offset that is not reported, in milliseconds.
const CLOCK_OFFSET_MAX: u64 = 1_000;

impl Api {
    /// Lists all troubles, those of tasks first.
    pub(in crate::service) async fn troubles(
        &self,
        request: v1::ListTroublesRequest,
    ) -> Result<v1::ListTroublesResponse, ApiError> {
        let silent = match self.ask(Request::Troubles).await {
            Ok(Troubles { troubles, capped }) => {
                let troubles = troubles.into_iter().map(task_trouble).collect();
                let reported = v1::ListTroublesResponse { at: 0, troubles, capped };
                return self.with_node_troubles(reported).await;
            }
            Err(NotServed::Forward(address)) => {
                let asked = self.forward::<op::ListTroubles>(&address, request);
                match tokio::time::timeout(LEADER_MAX, asked).await {
                    Ok(Ok(reported)) => return Ok(reported),
                    Ok(Err(_)) | Err(_) => format!("the leader at {address} is not responding"),
                }
            }
            // The forwarding node builds its own response.
            Err(NotServed::Refused(error)) if self.context.forwarded => return Err(error),
            Err(NotServed::Refused(_)) => "the cluster has no leader".to_owned(),
        };
        let message = format!(
            "{silent}, so no new runs can start and task problems cannot be listed; run `dtask \
             cluster status` to see which nodes are up"
        );
        let mut reported = self.with_node_troubles(v1::ListTroublesResponse::default()).await?;
        reported.troubles.insert(0, trouble(v1::TroubleKind::Node, reported.at, 1, message));
        Ok(reported)
    }

    /// Adds the troubles of nodes and of the history database, as this node sees them.
    async fn with_node_troubles(
        &self,
        mut reported: v1::ListTroublesResponse,
    ) -> Result<v1::ListTroublesResponse, ApiError> {
        reported.at = when::now().as_micros();
        reported.troubles.extend(node_troubles(&self.cluster().await?, reported.at));
        Ok(reported)
    }
}

fn node_troubles(cluster: &v1::Cluster, at: i64) -> Vec<v1::Trouble> {
    let mut troubles = Vec::new();
    let mut add = |kind, since, message| troubles.push(trouble(kind, since, 1, message));
    let mut reports: Vec<&String> = cluster.troubles.iter().collect();
    for node in &cluster.nodes {
        let id = node.id;
        let last_heard = at.saturating_sub(node.silent.unwrap_or(0).saturating_mul(1_000));
        // Connection errors begin with this prefix (see `Troubles::clear`).
        let place = format!("node {id} at {}: ", node.grpc);
        let errors = reports.extract_if(.., |report| report.starts_with(&place));
        let errors: Vec<&str> = errors.map(|report| &report[place.len()..]).collect();
        if node.alive == Some(false) {
            let cause =
                if errors.is_empty() { String::new() } else { format!(" ({})", errors.join("; ")) };
            let message = format!(
                "node {id} at {} is not responding{cause}; restart it or check its network",
                node.grpc
            );
            add(v1::TroubleKind::Node, last_heard, message);
        } else if !errors.is_empty() {
            let since = if node.alive.is_none() { last_heard } else { at };
            add(v1::TroubleKind::Node, since, format!("{place}{}", errors.join("; ")));
        }
        if let Some(off) = node.clock_offset_ms.filter(|off| off.unsigned_abs() > CLOCK_OFFSET_MAX)
        {
            let message =
                format!("the clock of node {id} is off by {off:+} ms; synchronize it with NTP");
            add(v1::TroubleKind::Clock, at, message);
        }
        if node.diverged {
            let message = format!(
                "node {id} stopped serving requests because its state differs from the majority's; \
                 save a copy of its data directory, then restart it"
            );
            add(v1::TroubleKind::Diverged, at, message);
        }
    }
    for report in reports {
        add(v1::TroubleKind::Node, at, report.clone());
    }
    if let Some(why) = history_lag_message(cluster) {
        let since = at.saturating_sub(cluster.history_age.saturating_mul(1_000));
        let message = format!("{why}; {HISTORY_LAG_HINT}");
        troubles.push(trouble(v1::TroubleKind::History, since, cluster.history_lag, message));
    }
    troubles
}

fn task_trouble(reported: Trouble) -> v1::Trouble {
    let kind = match reported.kind {
        TroubleKind::Failing => v1::TroubleKind::Failing,
        TroubleKind::CompensationFailed => v1::TroubleKind::CompensationFailed,
        TroubleKind::Late => v1::TroubleKind::Late,
        TroubleKind::NoWorker => v1::TroubleKind::NoWorker,
        TroubleKind::Overrunning => v1::TroubleKind::Overrunning,
        TroubleKind::Skipping => v1::TroubleKind::Skipping,
        TroubleKind::Calendar => v1::TroubleKind::Calendar,
        TroubleKind::Paused => v1::TroubleKind::Paused,
        TroubleKind::JournalDiverged => v1::TroubleKind::JournalDiverged,
        TroubleKind::LongJournal => v1::TroubleKind::LongJournal,
    };
    let task_ids = reported.tasks.iter().map(|task| task.id.to_string()).collect();
    let tasks = reported.tasks.into_iter().map(|task| v1::AffectedTask {
        id: task.id.into(),
        name: task.name.into(),
        r#type: task.kind.into(),
        queue: task.queue.into(),
        since: task.since.as_micros(),
    });
    v1::Trouble {
        message: format!("{}; {}", reported.summary, reported.advice),
        task_ids,
        tasks: tasks.collect(),
        error: reported.error,
        ..trouble(kind, reported.since.as_micros(), reported.count, reported.summary)
    }
}

fn trouble(kind: v1::TroubleKind, since: i64, count: u64, message: String) -> v1::Trouble {
    let summary = message.clone();
    v1::Trouble { kind: kind.into(), since, count, message, summary, ..v1::Trouble::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dead_node_is_one_trouble_dated_from_its_last_contact() {
        let (alive, silent) = (Some(false), Some(40_000));
        let dead = v1::Node { id: 2, grpc: "b:7100".into(), alive, silent, ..v1::Node::default() };
        let troubles = ["node 2 at b:7100: connection refused", "the disk is slow"];
        let troubles = troubles.map(String::from).to_vec();
        let cluster = v1::Cluster { nodes: vec![dead], troubles, ..v1::Cluster::default() };
        let found = node_troubles(&cluster, 100_000_000);
        let [node, disk] = &found[..] else { panic!("{found:?}") };
        assert!(node.message.contains("is not responding (connection refused)"), "{node:?}");
        assert_eq!((node.since, disk.since), (60_000_000, 100_000_000));
    }

    #[test]
    fn node_problems_are_reported_with_a_remedy() {
        let node = |id| v1::Node { id, alive: Some(true), ..v1::Node::default() };
        let nodes = vec![
            node(1),
            v1::Node { alive: Some(false), grpc: "b:7100".into(), ..node(2) },
            v1::Node { clock_offset_ms: Some(-1_500), diverged: true, ..node(3) },
        ];
        let well = v1::Cluster { nodes: vec![node(1)], ..v1::Cluster::default() };
        assert_eq!(node_troubles(&well, 9), []);
        let cluster = v1::Cluster { nodes, history_age: 60_000, ..v1::Cluster::default() };
        let at = 100_000_000;
        let reported = node_troubles(&cluster, at);
        let kinds: Vec<_> =
            reported.iter().map(|trouble| (trouble.kind(), trouble.since)).collect();
        let expected = [
            (v1::TroubleKind::Node, at),
            (v1::TroubleKind::Clock, at),
            (v1::TroubleKind::Diverged, at),
            (v1::TroubleKind::History, at - 60_000_000),
        ];
        assert_eq!(kinds, expected);
        assert!(reported[0].message.contains("node 2 at b:7100"), "{reported:?}");
    }
}
