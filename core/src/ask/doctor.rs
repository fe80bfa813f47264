//! What is wrong with a cluster: a function of what its nodes show. The words for it, and the remedies, are
//! the command line's.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::ClusterView;
use crate::consensus::quorum;
use crate::id::NodeId;

/// A clock that is further off does not lead.
const CLOCK_OFF_MS: u64 = 1_000;
/// A change that has waited for longer is worth a word: a burst and a restart of the database are over by
/// then.
const LATE_MS: u64 = 10_000;

/// As much of a [`ClusterView`] as is judged: the leader's, if there is one.
#[derive(Clone, Debug)]
pub struct Signs {
    /// Somebody leads.
    pub led: bool,
    /// One row a member.
    pub nodes: Vec<NodeSigns>,
    /// Schedules that wait for a program that knows their time zones.
    pub unknown_calendars: u64,
    /// See [`is_history_late`].
    pub history_late: bool,
    /// Nothing starts.
    pub paused: bool,
    /// What single nodes say of themselves.
    pub troubles: Vec<String>,
    /// See [`ClusterView::spare`].
    pub spare: Option<u32>,
}

/// As much of a [`super::NodeView`].
#[derive(Clone, Copy, Debug)]
pub struct NodeSigns {
    /// Who.
    pub id: NodeId,
    /// It is heard of.
    pub alive: Option<bool>,
    /// Its state is another.
    pub diverged: bool,
    /// How far its clock is ahead.
    pub clock_offset_ms: Option<i64>,
}

/// Something that is wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ailment<'a> {
    /// Nobody leads.
    NoLeader,
    /// A member is not heard of.
    Silent(NodeId),
    /// A member has another state than the majority.
    Diverged(NodeId),
    /// A member's clock is so many milliseconds ahead.
    Clock(NodeId, i64),
    /// So many schedules are due, and the leader does not know their time zones.
    UnknownCalendars(u64),
    /// Changes wait for the database.
    HistoryLate,
    /// Nothing starts.
    Paused,
    /// A node says so.
    Told(&'a str),
    /// No voter may fail.
    NoSpare,
}

/// Whether history is worth a word: by the age of what waits for it, and whether new work is refused.
pub const fn is_history_late(age_ms: u64, full: bool) -> bool {
    age_ms >= LATE_MS || full
}

impl Signs {
    /// All that is wrong. Upholds L11.
    pub fn ailments(&self) -> Vec<Ailment<'_>> {
        let mut found = Vec::new();
        found.extend((!self.led).then_some(Ailment::NoLeader));
        for node in &self.nodes {
            found.extend((node.alive == Some(false)).then_some(Ailment::Silent(node.id)));
            found.extend(node.diverged.then_some(Ailment::Diverged(node.id)));
            let off = node.clock_offset_ms.filter(|off| off.unsigned_abs() > CLOCK_OFF_MS);
            found.extend(off.map(|off| Ailment::Clock(node.id, off)));
        }
        let unknown = self.unknown_calendars;
        found.extend((unknown > 0).then_some(Ailment::UnknownCalendars(unknown)));
        found.extend(self.history_late.then_some(Ailment::HistoryLate));
        found.extend(self.paused.then_some(Ailment::Paused));
        found.extend(self.troubles.iter().map(|trouble| Ailment::Told(trouble)));
        // A single node was meant to be one.
        found.extend((self.spare == Some(0) && self.nodes.len() > 1).then_some(Ailment::NoSpare));
        found
    }
}

impl ClusterView {
    /// How many voters may fail, as the leader knows.
    pub fn spare(&self) -> Option<u32> {
        let votes = |id| self.members.place(id).is_some_and(|place| place.votes);
        let voters = || self.nodes.iter().filter(|node| votes(node.id));
        let living = voters().filter(|node| node.alive == Some(true) && !node.behind).count();
        let leads = self.leader == Some(self.node);
        leads.then(|| living.saturating_sub(quorum(voters().count())) as u32)
    }

    /// What the node asked says of itself; its host knows more.
    pub fn trouble(&self) -> Option<String> {
        let remedy = "check what else is using the disk, or move the node to a faster one";
        self.slow_sync_ms.map(|ms| format!("the node's disk takes {ms} ms per fsync; {remedy}"))
    }
}
