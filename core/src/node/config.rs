//! What a node is told at its start.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;

use crate::id::{GroupId, Incarnation, NodeId};
use crate::limits;
use crate::member::{Levels, Member};

/// A node's configuration. Everything about the cluster that can change is replicated instead.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The raft group that this machine serves.
    pub group: GroupId,
    /// This node.
    pub id: NodeId,
    /// The voters that `--peer` names, this node included, ascending. Once the cluster is formed
    /// the log knows better.
    pub voters: Vec<NodeId>,
    /// This life of the node's disk, written and synced before the node was made (P4.1).
    pub incarnation: Incarnation,
    /// From the host's entropy: seeds election timeouts and whatever else is proposed by chance.
    pub seed: u64,
    /// Where this node is reached, replicated once a leader knows it (P3.6).
    pub addresses: Addresses,
    /// The feature levels that this program knows (P15.2). Only tests and simulators say others than
    /// [`Levels::OWN`].
    pub levels: Levels,
    /// Holds the cluster at this feature level, so that nodes can still be rolled back: the node announces
    /// no higher one. It has no effect once the cluster is above it.
    pub max_level: u32,
    /// gRPC addresses by `--peer`, for a leader whose own word is not replicated yet.
    pub peers: Vec<(NodeId, Box<str>)>,
    /// How often workers renew.
    pub lease_heartbeat: Duration,
    /// A log below this many bytes is not worth a snapshot (P10.3).
    pub snapshot_log_bytes_min: u64,
    /// Bytes of its own snapshot that may wait for the disk.
    pub snapshot_ahead_bytes_max: usize,
    /// Nodes compare their digests at indexes divisible by this, and at entries that say nothing
    /// (P5.3). Equal on all of them.
    pub digest_every: u64,
    /// Proposed and not yet applied bytes; a quarter is kept for what is not new work (P8.4).
    pub inflight_bytes_max: usize,
    /// What the attempts may weigh that a leader puts together in one turn.
    pub handout_bytes_max: usize,
    /// How much may wait for history (P9.5).
    pub outbox_bytes_max: u64,
    /// Ended ids that stay reserved in a cluster that is formed with this; later it is agreed (P8.2).
    /// The same on every node.
    pub ended_ids_max: u64,
    /// Ended tasks and runs that stay in memory when there is no history (P9.5).
    pub ended_kept: u64,
}

/// Where a node is reached.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Addresses {
    /// gRPC `host:port`.
    pub grpc: Box<str>,
    /// HTTP `host:port`; empty if it serves none.
    pub http: Box<str>,
}

impl NodeConfig {
    /// What this node announces to a cluster that is at `level`.
    pub fn member(&self, level: u32) -> Member {
        let Addresses { grpc, http } = self.addresses.clone();
        let Levels { from, to } = self.levels;
        Member { grpc, http, levels: Levels { from, to: to.min(self.max_level.max(level)) } }
    }

    /// The defaults of `limits.rs`.
    pub fn new(id: NodeId, voters: Vec<NodeId>, incarnation: Incarnation, seed: u64) -> Self {
        Self {
            group: GroupId(1),
            id,
            voters,
            incarnation,
            seed,
            addresses: Addresses::default(),
            levels: Levels::OWN,
            max_level: u32::MAX,
            peers: Vec::new(),
            lease_heartbeat: limits::LEASE_HEARTBEAT,
            snapshot_log_bytes_min: limits::SNAPSHOT_LOG_BYTES_MIN,
            snapshot_ahead_bytes_max: limits::SNAPSHOT_AHEAD_BYTES_MAX,
            digest_every: limits::DIGEST_EVERY,
            inflight_bytes_max: limits::INFLIGHT_BYTES_MAX,
            handout_bytes_max: limits::HANDOUT_BYTES_MAX,
            outbox_bytes_max: limits::OUTBOX_BYTES_MAX,
            ended_ids_max: limits::DEDUP_IDS_MAX as u64,
            ended_kept: limits::ENDED_KEPT,
        }
    }
}
