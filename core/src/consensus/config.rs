//! The startup configuration of a node's Raft instance.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use crate::id::{GroupId, Incarnation, NodeId};
use crate::limits;

/// The identity and Raft timing of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsensusConfig {
    pub group: GroupId,
    pub id: NodeId,
    /// Every voter that `--peer` names, including this node. Sorted and unique.
    pub voters: Vec<NodeId>,
    /// The incarnation of the data directory, which must already be synced (P4.1).
    pub incarnation: Incarnation,
    /// Used only to choose election timeouts.
    pub seed: u64,
    /// The length of a Raft tick (P3.5).
    pub tick: Duration,
    pub heartbeat_ticks: usize,
    /// The minimum election timeout in ticks. The maximum is just below twice this.
    pub election_ticks: usize,
    /// The limit on uncommitted bytes. A larger entry is accepted if it is the only one.
    pub uncommitted_bytes_max: usize,
    /// The voters' addresses from `--peer`, used only in messages for the operator.
    pub addresses: Vec<(NodeId, Box<str>)>,
}

impl ConsensusConfig {
    /// Creates a configuration with the timing of `limits`. Adds `id` to `voters` and sorts them.
    pub fn new(
        group: GroupId,
        id: NodeId,
        mut voters: Vec<NodeId>,
        incarnation: Incarnation,
        seed: u64,
    ) -> Self {
        voters.push(id);
        voters.sort_unstable();
        voters.dedup();
        Self {
            group,
            id,
            voters,
            incarnation,
            seed,
            tick: limits::TICK,
            heartbeat_ticks: limits::HEARTBEAT_TICKS,
            election_ticks: limits::ELECTION_TICKS,
            uncommitted_bytes_max: limits::INFLIGHT_BYTES_MAX,
            addresses: Vec::new(),
        }
    }

    pub(super) fn describe(&self, id: NodeId) -> String {
        match self.addresses.iter().find(|(known, _)| *known == id) {
            Some((_, address)) => format!("node {id} at {address}"),
            None => format!("node {id}"),
        }
    }
}
