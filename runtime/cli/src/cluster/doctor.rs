//! Describes a cluster's problems and their fixes, for `dtask cluster doctor` and `status`.

use std::fmt;

use dtask_core::api::{ClusterHealth, Finding, NodeHealth};
use dtask_core::id::NodeId;
use dtask_proto::v1;
use dtask_server::convert::{HISTORY_LAG_HINT, history_lag_message};

use crate::show::out::counted;

/// A cluster problem, worded for the user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ClusterProblem {
    pub(crate) message: String,
    /// The command or action that fixes the problem. May be empty.
    pub(crate) remedy: String,
    /// Whether the cluster is already degraded, as opposed to at risk.
    pub(super) is_critical: bool,
}

impl fmt::Display for ClusterProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.message)?;
        if self.remedy.is_empty() { Ok(()) } else { write!(f, "\n  fix: {}", self.remedy) }
    }
}

/// Lists the cluster's problems, critical ones first.
pub(super) fn problems(cluster: &v1::Cluster) -> Vec<ClusterProblem> {
    let node = |node: &v1::Node| NodeHealth {
        id: NodeId(node.id),
        alive: node.alive,
        diverged: node.diverged,
        clock_offset_ms: node.clock_offset_ms,
    };
    let signs = ClusterHealth {
        has_leader: cluster.leader.is_some(),
        nodes: cluster.nodes.iter().map(node).collect(),
        unknown_time_zones: cluster.unknown_calendars,
        history_late: history_lag_message(cluster).is_some(),
        paused: cluster.paused.is_some(),
        troubles: cluster.troubles.clone(),
        fault_tolerance: cluster.spare,
    };
    let mut found: Vec<ClusterProblem> =
        signs.findings().into_iter().map(|it| describe(it, cluster)).collect();
    found.sort_by_key(|finding| !finding.is_critical);
    found
}

/// Lists what a production cluster usually has, and this one lacks. Each can be deliberate, and
/// the cluster does not record that, so none affects the exit status. `settings` is `None` if they
/// could not be read.
pub(super) fn setup_warnings(settings: Option<&v1::Settings>, has_history: bool) -> Vec<String> {
    let warnings = [
        (
            has_history && settings.is_some_and(|it| it.retain.is_none()),
            "the cluster has no default retention, so its history grows without limit",
            "run `dtask cluster settings --retain 30d`",
        ),
        (
            settings.is_some_and(|it| it.notify.is_empty()),
            "the cluster has no default notifications, so failures can go unnoticed",
            "run `dtask cluster settings --notify URL`",
        ),
    ];
    let found = warnings.into_iter().filter(|(applies, ..)| *applies);
    found.map(|(_, message, remedy)| format!("warning: {message}\n  fix: {remedy}")).collect()
}

/// Whether the node answers that it has no history database.
pub(super) async fn lacks_history(client: &crate::client::Client) -> bool {
    use dtask_client::api::{ApiError, Reason};

    let request = v1::ListAuditRequest { stale: true, page_size: Some(1), ..Default::default() };
    let is_missing = |status: &tonic::Status| {
        status.code() == tonic::Code::Unimplemented
            && ApiError::from_status(status).is_some_and(|it| it.is(Reason::HistoryUnavailable))
    };
    let asked = client.call(dtask_core::client::ResendPolicy::Read, async |mut to| {
        let listed = to.overview.list_audit(request.clone()).await;
        Ok(tonic::Response::new(listed.is_err_and(|status| is_missing(&status))))
    });
    asked.await.unwrap_or(false)
}

/// The clients that the next step of a key rotation would lock out, and notes about the tokens
/// for which that is uncertain.
pub(super) fn key_rotation(
    list: &v1::ListTokensResponse,
    now: i64,
) -> (Option<ClusterProblem>, Vec<String>) {
    /// A node records an open connection each second.
    const OPEN_MICROS: i64 = 3_000_000;
    let valid = list
        .tokens
        .iter()
        .filter(|it| list.cluster_keys > 1 && it.expires_at.is_none_or(|end| now < end));
    let names = |is_listed: &dyn Fn(&v1::AccessToken) -> bool| {
        let names = Vec::from_iter(valid.clone().filter(|it| is_listed(it)).map(|it| &*it.name));
        (!names.is_empty()).then(|| names.join(", "))
    };
    let is_outdated =
        |it: &v1::AccessToken| it.trusted_some_at > it.trusted_all_at.min(Some(now - OPEN_MICROS));
    let problem = names(&is_outdated).map(|names| ClusterProblem {
        message: format!(
            "clients of these access tokens do not trust every cluster key, so a change of the \
             signing key can lock them out: {names}"
        ),
        remedy: "run `dtask token refresh` on their access files, and restart them".to_owned(),
        is_critical: false,
    });
    let is_unknown = |it: &v1::AccessToken| {
        it.trust_unknown_at.is_some() || it.trusted_some_at.or(it.trusted_all_at).is_none()
    };
    let unknown = names(&is_unknown).map(|names| {
        format!(
            "note: the nodes have several keys, and it is unknown which of them the clients of \
             these access tokens trust: {names}"
        )
    });
    let mixed = names(&|it| it.trusted_some_at.is_some() && !is_outdated(it)).map(|names| {
        format!(
            "note: the latest clients of these access tokens trust every cluster key, but an \
             earlier one did not, so check that all copies of their files are refreshed: {names}"
        )
    });
    (problem, unknown.into_iter().chain(mixed).collect())
}

fn describe(ailment: Finding<'_>, cluster: &v1::Cluster) -> ClusterProblem {
    let say = |is_critical: bool, message: String, remedy: &str| ClusterProblem {
        message,
        remedy: remedy.to_owned(),
        is_critical,
    };
    match ailment {
        Finding::NoLeader => say(
            true,
            "there is no leader, so tasks cannot be submitted or started".to_owned(),
            "start the nodes that are down, because a majority of the voters must be running. If a \
             majority is permanently lost, use `dtask cluster recover`",
        ),
        Finding::Unreachable(id) => say(
            true,
            format!("node {id} is not responding to the leader, so it is not replicating the log"),
            &format!(
                "start the node or check its network. If its machine or disk is lost, run \
                 `dtask cluster remove {id}`, then `dtask cluster add`"
            ),
        ),
        Finding::Diverged(id) => say(
            true,
            format!(
                "the state of node {id} has diverged from the majority's, so the node serves no \
                 requests and cannot become leader"
            ),
            &format!(
                "save a copy of its data directory and restart the node. If it diverges again, run \
                 `dtask cluster remove {id}`, then `dtask cluster add`"
            ),
        ),
        Finding::ClockOffset(id, off) => say(
            false,
            format!(
                "the clock of node {id} is off by {off:+} ms, so the node becomes leader only if \
                 no other node can"
            ),
            "synchronize the machine's clock with NTP, for example with `timedatectl set-ntp true`",
        ),
        Finding::UnknownTimeZones(count) => {
            let message = format!(
                "{} cannot fire, because the leader's version of DTask lacks the required time \
                 zones",
                counted(count, "due schedule")
            );
            say(true, message, "upgrade the leader")
        }
        Finding::HistoryLate => {
            say(true, history_lag_message(cluster).unwrap_or_default(), HISTORY_LAG_HINT)
        }
        Finding::Paused => {
            let note = cluster.paused.as_ref().map_or("", |pause| &pause.note);
            if let Some(other) = &cluster.superseded_by {
                let message = format!(
                    "this cluster is paused because cluster {other} was restored from its backup \
                     and has replaced it"
                );
                return say(true, message, "stop this cluster; resuming it would run tasks twice");
            }
            let note = if note.is_empty() { String::new() } else { format!(" (reason: {note})") };
            say(
                false,
                format!("the cluster is paused, so no task starts{note}"),
                "run `dtask cluster resume` to resume it",
            )
        }
        Finding::Reported(trouble) => say(false, trouble.to_owned(), ""),
        Finding::NoFaultTolerance => {
            let message = "the cluster has no fault tolerance: if one more voter fails, it loses its \
                        quorum and stops";
            let remedy = "bring back any voter that is down or lagging, or add a node with \
                          `dtask cluster add`";
            say(false, message.to_owned(), remedy)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(leader: Option<u64>, alive: Option<bool>) -> v1::Cluster {
        let node = |id, alive| v1::Node { id, alive, ..v1::Node::default() };
        let nodes = vec![node(1, Some(true)), node(2, alive)];
        v1::Cluster { leader, nodes, spare: Some(1), ..v1::Cluster::default() }
    }

    #[track_caller]
    fn assert_diagnosed(cluster: &v1::Cluster, what: &str, remedy: &str) {
        let found = problems(cluster);
        let first = found.first().expect("something is wrong");
        assert!(first.message.contains(what) && first.remedy.contains(remedy), "{found:?}");
    }

    #[test]
    fn superseded_cluster_is_never_advised_to_resume() {
        let paused = |note: &str, by: Option<&str>| v1::Cluster {
            paused: Some(v1::Pause { since: 0, note: note.into() }),
            superseded_by: by.map(Into::into),
            ..cluster(Some(1), Some(true))
        };
        assert_diagnosed(&paused("any wording", Some("00ab")), "cluster 00ab", "stop this cluster");
        assert_diagnosed(
            &paused("db work: switch this one off", None),
            "db work",
            "dtask cluster resume",
        );
    }

    #[test]
    fn healthy_cluster_has_no_findings() {
        assert_eq!(problems(&cluster(Some(1), Some(true))), []);
        assert_eq!(problems(&cluster(Some(1), None)), []);
    }

    #[test]
    fn every_diagnosis_has_a_fix() {
        assert_diagnosed(&cluster(None, Some(true)), "no leader", "start the nodes");
        assert_diagnosed(
            &cluster(Some(1), Some(false)),
            "node 2 is not responding",
            "dtask cluster remove 2",
        );
        let late = v1::Cluster { history_age: 60_000, ..cluster(Some(1), Some(true)) };
        assert_diagnosed(&late, "history", HISTORY_LAG_HINT);
        let old = v1::Cluster { unknown_calendars: 2, ..cluster(Some(1), Some(true)) };
        assert_diagnosed(&old, "time zones", "upgrade the leader");
        let short = v1::Cluster { spare: Some(0), ..cluster(Some(1), Some(true)) };
        assert_diagnosed(&short, "no fault tolerance", "dtask cluster add");
    }
}
