//! The messages that nodes exchange. Raft messages are mirrored in our own types, so that
//! rust-protobuf's parser never reads network input.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;

use super::membership::Membership;
use crate::id::{ClusterId, GroupId, Incarnation, NodeId};
use crate::member::NodeInfo;
use crate::time::Timestamp;

/// One message on a peer stream. An envelope with the wrong cluster id, sender or recipient is
/// dropped before raft-rs sees it (P4.1).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    pub group: GroupId,
    /// `None` while the sender is bootstrapping.
    pub cluster: Option<ClusterId>,
    pub from: (NodeId, Incarnation),
    pub to: NodeId,
    pub body: EnvelopeBody,
    /// The sender's health, attached several times a second.
    pub vitals: Option<Box<Vitals>>,
}

/// Health data that a node piggybacks on Raft traffic. It may be lost, delayed or duplicated.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Vitals {
    /// The sender's wall clock at the time of sending (P6.2).
    pub wall: Timestamp,
    /// Increases with each message, even across restarts. The recipient echoes it in its next one.
    pub seq: u64,
    /// The newest `seq` that the sender received from the recipient, and how long ago.
    pub echo: Option<(u64, Duration)>,
    /// Recent digests of the sender's state, newest first (P5.3).
    pub checkpoints: Vec<DigestCheckpoint>,
    /// The sender's slowest recent fsync (P3.9).
    pub sync: Duration,
    /// The sender's gRPC address, so that any recipient can reply (P13.6).
    pub grpc: Box<str>,
    /// The epoch of the sender's history database (P9.2). Release 0.4.0 sends none.
    pub history: Option<u64>,
}

/// The digest of a node's state at an index where all nodes record one (P5.3).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DigestCheckpoint {
    pub index: u64,
    /// The feature level of the state, which the digest's encoding depends on.
    pub level: u32,
    pub digest: u128,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EnvelopeBody {
    /// Bootstrap: announces the sender's incarnation and its configured voters.
    Introduce {
        /// The ids that the sender's `--peer` options name, ascending.
        voters: Vec<NodeId>,
        wants_reply: bool,
    },
    /// Rejects an introduction. A bootstrapping recipient halts and prints the reason.
    Reject {
        reason: Box<str>,
    },
    /// Replies to an introduction after bootstrap is complete.
    Founders {
        /// The founders, sorted by id.
        founders: Vec<(NodeId, Incarnation)>,
    },
    /// P13.4: the recipient was removed, and its vote is no longer needed.
    Removed {
        /// The sender's membership version.
        changes: u64,
    },
    /// P3.6, P15.2: the sender's addresses and levels, for the leader to replicate. It may be lost.
    Announce(NodeInfo),
    /// P9.6: a reader on the sender waits for history to have this change. It may be lost.
    HistoryWanted {
        change: u64,
    },
    /// The Raft messages of one event-loop iteration, in order.
    Raft(Vec<RaftMessage>),
    Snapshot(SnapshotChunk),
}

/// A mirror of raft-rs 0.7's `eraftpb::Message`, without the snapshot's data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftMessage {
    /// The raft-rs `MessageType` as a number.
    pub kind: u8,
    pub term: u64,
    /// Term of the entry before `entries`.
    pub log_term: u64,
    /// Index of the entry before `entries`.
    pub index: u64,
    pub entries: Vec<LogEntry>,
    pub commit: u64,
    /// The term of the entry at `commit`.
    pub commit_term: u64,
    /// A snapshot's metadata. Its data is sent separately in chunks (P10.2).
    pub snapshot: Option<SnapshotMeta>,
    /// The index of the snapshot that a follower requests, or zero.
    pub request_snapshot: u64,
    pub reject: bool,
    /// With `reject`: the last index at which the follower's log may match.
    pub reject_hint: u64,
    /// Opaque data, such as a ReadIndex context or the marker of a leadership transfer.
    pub context: Bytes,
    pub priority: i64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogEntry {
    pub index: u64,
    pub term: u64,
    /// True for a membership change, false for a normal entry.
    pub conf_change: bool,
    /// The encoded commands (`state::command::entry`), or a [`super::ConfChangeEntry`].
    pub data: Bytes,
}

/// The Raft state that must survive a restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    pub term: u64,
    /// The node that this node voted for in `term`, or zero.
    pub vote: u64,
    /// The highest index known to be committed.
    pub commit: u64,
}

/// The log position and membership that a snapshot represents.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotMeta {
    /// The index of the last included entry.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
    pub members: Membership,
}

impl SnapshotMeta {
    /// The metadata of a new cluster, before its first entry.
    pub fn from_founders(founders: &[(NodeId, Incarnation)]) -> Self {
        Self { index: 0, term: 0, members: Membership::from_founders(founders) }
    }

    /// The first unused node id. A cluster restored from this snapshot starts with it.
    pub const fn next_node_id(&self) -> NodeId {
        NodeId(self.members.highest.0 + 1)
    }

    /// The same log position for a restored cluster with new founders. Upholds S45: only `seats` is
    /// kept from the old membership.
    pub fn with_founders(&self, founders: &[(NodeId, Incarnation)]) -> Self {
        let members =
            Membership { seats: self.members.seats, ..Membership::from_founders(founders) };
        Self { members, ..*self }
    }

    pub fn advance(&mut self, entry: &LogEntry) {
        (self.index, self.term) = (entry.index, entry.term);
        if entry.conf_change {
            self.members.apply(&entry.data);
        }
    }
}

/// A chunk of a snapshot file. Chunks are sent to a follower in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotChunk {
    /// The index of the snapshot's last included entry.
    pub index: u64,
    pub term: u64,
    /// The position of `data` in the file.
    pub offset: u64,
    /// The length is at most `limits::SNAPSHOT_CHUNK_BYTES`.
    pub data: Bytes,
    pub last: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RaftRole {
    Leader,
    /// Also covers the pre-vote phase.
    Candidate,
    Follower,
    /// Replicates the log but does not vote.
    Learner,
}
