//! What is wrong with a cluster, and what mends it: a function of what its leader shows.

use std::fmt;

use dtask_proto::v1;
use dtask_runtime::api::{REMEDY, behind};

/// A clock that is further off does not lead.
const CLOCK_OFF_MS: u64 = 1_000;

/// Something that is wrong.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Finding {
    /// What is.
    pub(super) what: String,
    /// The command that mends it, or what else does; may be empty.
    pub(super) remedy: String,
    /// It does harm already. Else it would, with the next failure.
    pub(super) is_grave: bool,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.what)?;
        if self.remedy.is_empty() { Ok(()) } else { write!(f, "\n  {}", self.remedy) }
    }
}

/// All that is wrong, the gravest first.
pub(super) fn findings(cluster: &v1::Cluster) -> Vec<Finding> {
    let mut found = Vec::new();
    let mut add = |is_grave: bool, what: String, remedy: &str| {
        found.push(Finding { what, remedy: remedy.to_owned(), is_grave });
    };
    if cluster.leader.is_none() {
        add(
            true,
            "there is no leader".to_owned(),
            "start the nodes that are down: more than half of those that vote must live. If they are \
             lost for good: dtask cluster recover",
        );
    }
    for node in &cluster.nodes {
        let id = node.id;
        if node.alive == Some(false) {
            add(
                true,
                format!("node {id} is silent"),
                &format!(
                    "start it; if its machine or its disk is lost: dtask cluster remove {id}, then \
                     dtask cluster add"
                ),
            );
        }
        if node.diverged {
            add(
                true,
                format!("node {id} has another state than the majority"),
                &format!(
                    "keep a copy of its data directory and restart it; if it says so again: \
                     dtask cluster remove {id}, then dtask cluster add"
                ),
            );
        }
        if let Some(off) = node.clock_offset_ms.filter(|off| off.unsigned_abs() > CLOCK_OFF_MS) {
            add(
                false,
                format!("the clock of node {id} is {off:+} ms off, so it should not lead"),
                "let the machine keep its time by NTP (`timedatectl set-ntp true`)",
            );
        }
    }
    if cluster.unknown_calendars > 0 {
        let late = format!(
            "{} schedules are due and do not fire: the leader's program does not know their time zones",
            cluster.unknown_calendars
        );
        add(true, late, "upgrade it");
    }
    if let Some(late) = behind(cluster) {
        add(true, late, REMEDY);
    }
    if let Some(pause) = &cluster.paused {
        let note = if pause.note.is_empty() { String::new() } else { format!(": {}", pause.note) };
        add(
            false,
            format!("the cluster is paused, and nothing starts{note}"),
            "dtask cluster resume",
        );
    }
    for trouble in &cluster.troubles {
        add(false, trouble.clone(), "");
    }
    // A single node was meant to be one.
    if cluster.spare == Some(0) && cluster.nodes.len() > 1 {
        let more = "dtask cluster add says how a further machine joins";
        add(false, "no voter may fail, or nobody could lead".to_owned(), more);
    }
    found.sort_by_key(|finding| !finding.is_grave);
    found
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
    fn finds(cluster: &v1::Cluster, what: &str, remedy: &str) {
        let found = findings(cluster);
        let first = found.first().expect("something is wrong");
        assert!(first.what.contains(what) && first.remedy.contains(remedy), "{found:?}");
    }

    #[test]
    fn healthy_cluster_has_no_findings() {
        assert_eq!(findings(&cluster(Some(1), Some(true))), []);
        assert_eq!(findings(&cluster(Some(1), None)), []);
    }

    #[test]
    fn each_finding_says_what_mends_it() {
        finds(&cluster(None, Some(true)), "no leader", "start the nodes");
        finds(&cluster(Some(1), Some(false)), "node 2 is silent", "dtask cluster remove 2");
        let late = v1::Cluster { history_age: 60_000, ..cluster(Some(1), Some(true)) };
        finds(&late, "history", REMEDY);
        let old = v1::Cluster { unknown_calendars: 2, ..cluster(Some(1), Some(true)) };
        finds(&old, "time zones", "upgrade it");
        let short = v1::Cluster { spare: Some(0), ..cluster(Some(1), Some(true)) };
        finds(&short, "no voter may fail", "dtask cluster add");
    }
}
