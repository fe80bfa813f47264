//! Cluster bootstrap: the initial voters exchange incarnations before Raft starts (P4.1).
//!
//! 1. A new node syncs its incarnation to disk before it gets here.
//! 2. It introduces itself to every voter until it knows all their incarnations.
//! 3. It persists that list, whose hash is the cluster id, and starts Raft.
//! 4. A bootstrapped node sends the list to any founder that introduces itself, since that founder
//!    may have stopped before step 3. A founder with a different incarnation has lost its disk and
//!    is told to halt, because voting with an emptied disk can lose committed data.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use xxhash_rust::xxh3::Xxh3;

use super::config::ConsensusConfig;
use super::membership::{MemberStatus, Membership};
use super::message::{Envelope, EnvelopeBody};
use crate::id::{ClusterId, Incarnation, NodeId};

/// Ticks between introductions to a voter that has not replied.
const REPEAT_TICKS: u64 = 10;

/// Computes the cluster id, a hash of the sorted founders.
pub fn cluster_id(voters: &[(NodeId, Incarnation)]) -> ClusterId {
    let mut hash = Xxh3::with_seed(0x4454_6173_6b20_6964);
    for (id, incarnation) in voters {
        hash.update(&id.0.to_le_bytes());
        hash.update(&incarnation.0.to_le_bytes());
    }
    ClusterId(hash.digest())
}

/// The bootstrap state of a node that does not belong to a cluster yet.
pub(super) struct Bootstrap {
    known: BTreeMap<NodeId, Incarnation>,
    introduced_at: Option<u64>,
    /// The founder list while it is being persisted.
    pub(super) forming: Option<Vec<(NodeId, Incarnation)>>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum IntroductionResponse {
    Ignore,
    /// Introduce this node in return.
    Reply,
    /// Tell the sender to halt.
    Reject(String),
    Warn(String),
}

impl Bootstrap {
    pub(super) fn new(config: &ConsensusConfig) -> Self {
        let known = BTreeMap::from([(config.id, config.incarnation)]);
        Self { known, introduced_at: None, forming: None }
    }

    pub(super) fn on_introduction(
        &mut self,
        config: &ConsensusConfig,
        from: (NodeId, Incarnation),
        voters: &[NodeId],
        wants_reply: bool,
    ) -> IntroductionResponse {
        if !config.voters.contains(&from.0) {
            return IntroductionResponse::Warn(format!(
                "node {} connected but is not in this node's --peer list (its own list is {}); \
                 start all nodes with the same --peer list",
                from.0,
                list(voters)
            ));
        }
        if voters != config.voters {
            // A different incarnation sent this list, so do not blame the node known by this id.
            if self.known.get(&from.0).is_some_and(|earlier| *earlier != from.1) {
                return duplicate_id(from.0);
            }
            return IntroductionResponse::Warn(format!(
                "{} has nodes {} in its --peer list, but this node has {}; start all nodes with \
                 the same --peer list",
                config.describe(from.0),
                list(voters),
                list(&config.voters)
            ));
        }
        // The list must not change while it is being persisted.
        if self.forming.is_none()
            && let Some(earlier) = self.known.insert(from.0, from.1)
            && earlier != from.1
        {
            // A single change means an emptied directory. Repeated changes mean a shared id.
            return duplicate_id(from.0);
        }
        if wants_reply { IntroductionResponse::Reply } else { IntroductionResponse::Ignore }
    }

    /// Adopts a cluster's founder list if it matches this node's configuration and incarnation.
    pub(super) fn on_founders(
        &mut self,
        config: &ConsensusConfig,
        founders: Vec<(NodeId, Incarnation)>,
    ) {
        if self.forming.is_none()
            && founders.iter().map(|(id, _)| id).eq(&config.voters)
            && founders.contains(&(config.id, config.incarnation))
        {
            self.known = founders.into_iter().collect();
        }
    }

    /// The founder list, once it is complete and not yet being persisted.
    pub(super) fn complete(&self, config: &ConsensusConfig) -> Option<Vec<(NodeId, Incarnation)>> {
        if self.forming.is_some() || self.known.len() < config.voters.len() {
            return None;
        }
        Some(self.known.iter().map(|(id, incarnation)| (*id, *incarnation)).collect())
    }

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

fn duplicate_id(id: NodeId) -> IntroductionResponse {
    IntroductionResponse::Warn(format!(
        "two nodes claim to be node {id}; give each node a unique --id"
    ))
}

/// Handles an introduction after bootstrap. A new node must ask to join (P13.5), so its own
/// `--peer` list does not make it a member.
pub(super) fn on_introduction_after_bootstrap(
    members: &Membership,
    from: (NodeId, Incarnation),
    wants_reply: bool,
) -> IntroductionResponse {
    let id = from.0;
    match members.status_of(from) {
        MemberStatus::Member if wants_reply => IntroductionResponse::Reply,
        MemberStatus::Member => IntroductionResponse::Ignore,
        MemberStatus::IncarnationMismatch => {
            IntroductionResponse::Reject(incarnation_mismatch_message(id))
        }
        MemberStatus::Removed | MemberStatus::NotYetKnown => IntroductionResponse::Reject(format!(
            "the cluster already exists with nodes {}, and node {id} is not a member; restart \
             this node to join it",
            list(&members.ids().collect::<Vec<_>>())
        )),
    }
}

/// The error for a node whose id is registered with another data directory.
pub fn incarnation_mismatch_message(id: NodeId) -> String {
    format!(
        "node {id} is registered with a different data directory. Mount the original directory \
         (never an older copy of it), or, if node {id} is running elsewhere, start this node with \
         its own --id. If the directory is lost, run `dtask cluster remove {id}` and restart this \
         node to join as a new member"
    )
}

pub(super) fn introduction(config: &ConsensusConfig, to: NodeId, wants_reply: bool) -> Envelope {
    Envelope {
        group: config.group,
        cluster: None,
        from: (config.id, config.incarnation),
        to,
        body: EnvelopeBody::Introduce { voters: config.voters.clone(), wants_reply },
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
