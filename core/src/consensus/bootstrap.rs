//! The first start: voters exchange incarnations until the cluster can be formed (P4.1).
//!
//! 1. A new node has synced its incarnation before it is constructed here.
//! 2. It introduces itself to every voter until each has told its own incarnation.
//! 3. It makes that list durable; the hash of the list is the cluster id; raft starts.
//! 4. Whoever introduces itself to a formed node is told that list, if it is on it and was stopped
//!    before it knew. With another incarnation than the table has it comes with an empty disk where
//!    there was a full one, and is told to halt: an emptied disk that votes again loses committed data.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use xxhash_rust::xxh3::Xxh3;

use super::config::ConsensusConfig;
use super::membership::{Membership, Standing};
use super::message::{Body, Envelope};
use crate::id::{ClusterId, Incarnation, NodeId};

/// Ticks between introductions to a voter that has not answered.
const REPEAT_TICKS: u64 = 10;

/// The cluster's id: a hash of the sorted pairs.
pub fn cluster_id(voters: &[(NodeId, Incarnation)]) -> ClusterId {
    let mut hash = Xxh3::with_seed(0x4454_6173_6b20_6964);
    for (id, incarnation) in voters {
        hash.update(&id.0.to_le_bytes());
        hash.update(&incarnation.0.to_le_bytes());
    }
    ClusterId(hash.digest())
}

/// A node that does not belong to a cluster yet.
pub(super) struct Bootstrap {
    known: BTreeMap<NodeId, Incarnation>,
    introduced_at: Option<u64>,
    /// The list that is being made durable.
    pub(super) forming: Option<Vec<(NodeId, Incarnation)>>,
}

/// What an introduction leads to.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Met {
    /// Nothing to say.
    Noted,
    /// Introduce this node in return.
    Answer,
    /// Tell the sender to halt.
    Reject(String),
    /// One line for the operator.
    Odd(String),
}

impl Bootstrap {
    pub(super) fn new(config: &ConsensusConfig) -> Self {
        let known = BTreeMap::from([(config.id, config.incarnation)]);
        Self { known, introduced_at: None, forming: None }
    }

    /// Another voter told its incarnation.
    pub(super) fn meet(
        &mut self,
        config: &ConsensusConfig,
        from: (NodeId, Incarnation),
        voters: &[NodeId],
        ask: bool,
    ) -> Met {
        if !config.voters.contains(&from.0) {
            return Met::Odd(format!(
                "node {} connected but is not in this node's --peer list (its own list is {}); \
                 start all nodes with the same --peer list",
                from.0,
                list(voters)
            ));
        }
        if voters != config.voters {
            // The list is no fault of the one that has been known by this id, nor of its address.
            if self.known.get(&from.0).is_some_and(|earlier| *earlier != from.1) {
                return two_of(from.0);
            }
            return Met::Odd(format!(
                "{} has nodes {} in its --peer list, but this node has {}; start all nodes with \
                 the same --peer list",
                config.describe(from.0),
                list(voters),
                list(&config.voters)
            ));
        }
        // The list that is on its way to the disk is not changed any more.
        if self.forming.is_none()
            && let Some(earlier) = self.known.insert(from.0, from.1)
            && earlier != from.1
        {
            // Once: its directory was emptied. Again and again: there are two.
            return two_of(from.0);
        }
        if ask { Met::Answer } else { Met::Noted }
    }

    /// The cluster is there: its founders, this node among them, if they are whom it was to form it with.
    pub(super) fn told(&mut self, config: &ConsensusConfig, founders: Vec<(NodeId, Incarnation)>) {
        if self.forming.is_none()
            && founders.iter().map(|(id, _)| id).eq(&config.voters)
            && founders.contains(&(config.id, config.incarnation))
        {
            self.known = founders.into_iter().collect();
        }
    }

    /// The whole list, as soon as it is known.
    pub(super) fn complete(&self, config: &ConsensusConfig) -> Option<Vec<(NodeId, Incarnation)>> {
        if self.forming.is_some() || self.known.len() < config.voters.len() {
            return None;
        }
        Some(self.known.iter().map(|(id, incarnation)| (*id, *incarnation)).collect())
    }

    /// Introductions that are due.
    pub(super) fn introductions(&mut self, config: &ConsensusConfig, tick: u64) -> Vec<Envelope> {
        if self.introduced_at.is_some_and(|at| tick < at + REPEAT_TICKS) {
            return Vec::new();
        }
        self.introduced_at = Some(tick);
        config
            .voters
            .iter()
            .filter(|id| !self.known.contains_key(id))
            .map(|to| introduction(config, *to, true))
            .collect()
    }
}

fn two_of(id: NodeId) -> Met {
    Met::Odd(format!("two nodes claim to be node {id}; give each node a unique --id"))
}

/// Judges an introduction to a node whose cluster is formed. Who may come in asks for that (P13.5), and
/// is not there by the word of its own list.
pub(super) fn meet_formed(members: &Membership, from: (NodeId, Incarnation), ask: bool) -> Met {
    let id = from.0;
    match members.standing(from) {
        Standing::Member if ask => Met::Answer,
        Standing::Member => Met::Noted,
        Standing::OtherDisk => Met::Reject(other_disk(id)),
        Standing::Removed | Standing::Unheard => Met::Reject(format!(
            "the cluster already exists with nodes {}, and node {id} is not a member; restart \
             this node to join it",
            list(&members.ids().collect::<Vec<_>>())
        )),
    }
}

/// What a node is told whose id another disk has.
pub fn other_disk(id: NodeId) -> String {
    format!(
        "node {id} is registered with a different data directory. Mount the original directory \
         (never an older copy of it), or, if node {id} is running elsewhere, start this node with \
         its own --id. If the directory is lost, run `dtask cluster remove {id}` and restart this \
         node to join as a new member"
    )
}

/// This node's introduction.
pub(super) fn introduction(config: &ConsensusConfig, to: NodeId, ask: bool) -> Envelope {
    Envelope {
        group: config.group,
        cluster: None,
        from: (config.id, config.incarnation),
        to,
        body: Body::Introduce { voters: config.voters.clone(), ask },
        vitals: None,
    }
}

fn list(ids: &[NodeId]) -> String {
    let mut text = String::new();
    for id in ids {
        if !text.is_empty() {
            text.push_str(", ");
        }
        text.push_str(&format!("{id}"));
    }
    text
}
