//! The output of consensus at the end of a turn (an event-loop iteration), and related types.

use alloc::string::String;
use alloc::vec::Vec;

use super::message::{Envelope, LogEntry, SnapshotChunk, SnapshotMeta};
use crate::cause::{HaltCause, Topic};
use crate::consensus::Persist;
use crate::consensus::RaftRole;
use crate::id::{ClusterId, NodeId};
use crate::member::NodeInfo;

/// The work that the node must perform for everything that consensus received since the last drain.
/// Handle `installed` before `chunks`, and `committed` before `role` (P3.6).
#[derive(Debug, Default, PartialEq)]
pub struct Turn {
    /// Records to make durable, in this order.
    pub persists: Vec<Persist>,
    /// Envelopes to send, stably sorted by recipient (P3.5).
    pub sends: Vec<Envelope>,
    /// Consecutive entries to apply. Empty if `installed` is set.
    pub committed: Vec<LogEntry>,
    /// Confirmed reads. Serve each once the applied index has reached its read index (P3.7).
    pub reads: Vec<(ReadId, u64)>,
    /// Local snapshot files to send. Report each result with `snapshot_sent`.
    pub send_snapshots: Vec<SendSnapshot>,
    /// Received snapshot chunks, in order. Offset 0 starts a snapshot and replaces any unfinished
    /// one, and `last` ends it. Decode them into a shadow state, save the file, then call
    /// `snapshot_received` or `snapshot_failed` (P10.2).
    pub chunks: Vec<SnapshotChunk>,
    /// Raft installed this received snapshot. Swap in the shadow state.
    pub installed: Option<SnapshotMeta>,
    /// Raft does not need the received snapshot at this index. Drop the shadow state.
    pub refused_snapshot: Option<u64>,
    /// Set when bootstrap has just completed.
    pub formed: Option<ClusterId>,
    /// The addresses and feature levels that members announced (P3.6).
    pub announced: Vec<(NodeId, NodeInfo)>,
    /// The changes for which readers on other members wait (P9.6).
    pub history_wanted: Vec<u64>,
    /// Set if the role, term or leader has changed.
    pub role: Option<RoleState>,
    /// The node must print this message and stop. Consensus ignores all further input.
    pub halt: Option<(HaltCause, String)>,
    pub warnings: Vec<(Topic, String)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoleState {
    pub role: RaftRole,
    pub term: u64,
    pub leader: Option<NodeId>,
}

/// Identifies a linearizable read that waits for its read index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReadId(pub u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SendSnapshot {
    pub to: NodeId,
    /// The index of the snapshot's last included entry, which identifies the file.
    pub index: u64,
    pub term: u64,
}

/// The reason why a proposal was rejected. Nothing was appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposeError {
    NotLeader,
    /// A leadership transfer is in progress, or too many bytes are uncommitted. Retry later.
    Busy,
}

/// A peer's replication progress, as seen by the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerProgress {
    pub id: NodeId,
    /// The highest index known to be replicated on the peer.
    pub match_index: u64,
    /// The peer responded within the last election timeout.
    pub alive: bool,
    /// A snapshot is being sent to the peer.
    pub snapshot: bool,
}
