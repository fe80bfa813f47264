//! Diagnoses a cluster from what its nodes report, for `dtask cluster doctor`. The command line
//! supplies the wording and the remedies.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::ClusterView;
use crate::consensus::quorum;
use crate::id::NodeId;

/// A node whose clock is further off than this does not lead.
const CLOCK_OFF_MS: u64 = 1_000;
/// A history backlog older than this is reported. A burst or a database restart is over by then.
const LATE_MS: u64 = 10_000;

/// The input of a diagnosis, taken from the leader's [`ClusterView`] if there is a leader.
#[derive(Clone, Debug)]
pub struct ClusterHealth {
    pub has_leader: bool,
    pub nodes: Vec<NodeHealth>,
    /// The number of due schedules whose time zone the leader does not know.
    pub unknown_time_zones: u64,
    pub history_late: bool,
    pub paused: bool,
    /// Problems that individual nodes report about themselves.
    pub troubles: Vec<String>,
    pub fault_tolerance: Option<u32>,
}

/// The part of a [`super::NodeView`] that a diagnosis uses.
#[derive(Clone, Copy, Debug)]
pub struct NodeHealth {
    pub id: NodeId,
    pub alive: Option<bool>,
    pub diverged: bool,
    /// How far the node's clock is ahead of the voters' median.
    pub clock_offset_ms: Option<i64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding<'a> {
    NoLeader,
    Unreachable(NodeId),
    Diverged(NodeId),
    /// A member's clock is ahead by this many milliseconds, or behind if negative.
    ClockOffset(NodeId, i64),
    /// This many schedules are due, but the leader does not know their time zones.
    UnknownTimeZones(u64),
    HistoryLate,
    Paused,
    Reported(&'a str),
    /// The failure of one more voter would lose the quorum.
    NoFaultTolerance,
}

/// Whether the history backlog is old enough to report, or so `full` that new work is refused.
pub const fn is_history_late(age_ms: u64, full: bool) -> bool {
    age_ms >= LATE_MS || full
}

impl ClusterHealth {
    /// Lists every problem. Upholds L11.
    pub fn findings(&self) -> Vec<Finding<'_>> {
        let mut found = Vec::new();
        found.extend((!self.has_leader).then_some(Finding::NoLeader));
        for node in &self.nodes {
            found.extend((node.alive == Some(false)).then_some(Finding::Unreachable(node.id)));
            found.extend(node.diverged.then_some(Finding::Diverged(node.id)));
            let off = node.clock_offset_ms.filter(|off| off.unsigned_abs() > CLOCK_OFF_MS);
            found.extend(off.map(|off| Finding::ClockOffset(node.id, off)));
        }
        let unknown = self.unknown_time_zones;
        found.extend((unknown > 0).then_some(Finding::UnknownTimeZones(unknown)));
        found.extend(self.history_late.then_some(Finding::HistoryLate));
        found.extend(self.paused.then_some(Finding::Paused));
        found.extend(self.troubles.iter().map(|trouble| Finding::Reported(trouble)));
        // A single-node cluster has no fault tolerance by choice.
        found.extend(
            (self.fault_tolerance == Some(0) && self.nodes.len() > 1)
                .then_some(Finding::NoFaultTolerance),
        );
        found
    }
}

impl ClusterView {
    /// How many more voters can fail without losing the quorum. Only the leader's view has this.
    pub fn fault_tolerance(&self) -> Option<u32> {
        let votes = |id| self.members.get(id).is_some_and(|place| place.votes);
        let voters = || self.nodes.iter().filter(|node| votes(node.id));
        let living = voters().filter(|node| node.alive == Some(true) && !node.behind).count();
        let leads = self.leader == Some(self.node);
        leads.then(|| living.saturating_sub(quorum(voters().count())) as u32)
    }

    /// A problem that the responding node has found in itself. Its host may know of others.
    pub fn trouble(&self) -> Option<String> {
        let remedy = "check what else is using the disk, or move the node to a faster one";
        self.slow_sync_ms.map(|ms| format!("the node's disk takes {ms} ms per fsync; {remedy}"))
    }
}
