//! The configuration with which a node starts.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;

use crate::id::{GroupId, Incarnation, NodeId};
use crate::leader::HistoryPacing;
use crate::limits;
use crate::member::{FeatureLevels, NodeInfo};

/// A node's local configuration. Cluster-wide settings that can change are replicated instead.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    pub group: GroupId,
    pub id: NodeId,
    /// The voters that `--peer` names, including this node, in ascending order. Once the cluster is
    /// formed, the membership in the log replaces them.
    pub voters: Vec<NodeId>,
    /// Identifies this lifetime of the data directory. It is synced before the node starts (P4.1).
    pub incarnation: Incarnation,
    /// Entropy from the host, which seeds the election timeouts.
    pub seed: u64,
    /// This node's addresses, which the leader replicates with its feature levels (P3.6). The gRPC
    /// address must not be empty. The default is a name for tests.
    pub addresses: Addresses,
    /// The feature levels that this binary supports (P15.2). Only tests and simulators set anything
    /// but [`FeatureLevels::SUPPORTED`].
    pub levels: FeatureLevels,
    /// Holds the cluster at this feature level, so that nodes can still be rolled back: the node announces
    /// no higher one. It has no effect once the cluster is above it. The least value is the floor.
    pub max_level: u32,
    /// The gRPC addresses from `--peer`, used until a node's own announcement is replicated.
    pub peers: Vec<(NodeId, Box<str>)>,
    pub lease_heartbeat: Duration,
    /// The log must grow beyond this size before it is compacted into a snapshot (P10.3).
    pub snapshot_log_bytes_min: u64,
    /// The most bytes of this node's own snapshot that may wait for the disk.
    pub snapshot_ahead_bytes_max: usize,
    /// Nodes compare digests at log indexes divisible by this, and at empty entries (P5.3). It must
    /// be the same on all nodes.
    pub digest_every: u64,
    /// The most bytes that may be proposed but not applied. New work may use 75% of them (P8.4).
    pub inflight_bytes_max: usize,
    /// The byte budget for the attempts that a leader sends to workers in one turn.
    pub delivery_bytes_max: usize,
    /// The limit of the history backlog (P9.5).
    pub outbox_bytes_max: u64,
    /// How many ids of finished tasks stay reserved (P8.2). It applies when the cluster is formed
    /// and is replicated afterwards, so it must be the same on all nodes.
    pub finished_ids_max: u64,
    /// How many finished tasks and runs stay in memory when there is no history database (P9.5).
    pub finished_kept: u64,
    pub history_pacing: HistoryPacing,
    /// Finds the URL of an `http` task. The default finds none, so any worker gets the task.
    pub read_destination: fn(&[u8]) -> Option<alloc::string::String>,
    /// The node was started without `--history`, and uses a file in its data directory. That file
    /// never replaces another database, and no node may join, because it could not read the file.
    pub has_default_history: bool,
    /// `--history` is a file whose path depends on the working directory. On a single voter, that
    /// file never replaces another database.
    pub has_relative_history: bool,
}

/// The `host:port` addresses on which clients and peers reach a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Addresses {
    pub grpc: Box<str>,
    /// Empty if the node does not serve HTTP.
    pub http: Box<str>,
}

impl NodeConfig {
    /// What this node announces to a cluster that is at `level`.
    pub fn member(&self, level: u32) -> NodeInfo {
        let Addresses { grpc, http } = self.addresses.clone();
        let FeatureLevels { min, max } = self.levels;
        NodeInfo {
            grpc,
            http,
            levels: FeatureLevels { min, max: max.min(self.max_level.max(level)) },
        }
    }

    pub fn new(id: NodeId, voters: Vec<NodeId>, incarnation: Incarnation, seed: u64) -> Self {
        Self {
            group: GroupId(1),
            id,
            voters,
            incarnation,
            seed,
            addresses: Addresses { grpc: alloc::format!("node{id}:7100").into(), http: "".into() },
            levels: FeatureLevels::SUPPORTED,
            max_level: u32::MAX,
            peers: Vec::new(),
            lease_heartbeat: limits::LEASE_HEARTBEAT,
            snapshot_log_bytes_min: limits::SNAPSHOT_LOG_BYTES_MIN,
            snapshot_ahead_bytes_max: limits::SNAPSHOT_AHEAD_BYTES_MAX,
            digest_every: limits::DIGEST_EVERY,
            inflight_bytes_max: limits::INFLIGHT_BYTES_MAX,
            delivery_bytes_max: limits::ASSIGNMENT_BYTES_PER_TURN_MAX,
            outbox_bytes_max: limits::OUTBOX_BYTES_MAX,
            finished_ids_max: limits::DEDUP_IDS_MAX as u64,
            finished_kept: limits::FINISHED_KEPT,
            history_pacing: HistoryPacing::DEFAULT,
            read_destination: |_| None,
            has_default_history: false,
            has_relative_history: false,
        }
    }
}
