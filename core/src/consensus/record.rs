//! The data that consensus persists and recovers at startup. `crate::log` encodes it.

use alloc::vec::Vec;

use bytes::Bytes;

use super::message::{HardState, LogEntry, SnapshotMeta};
use crate::id::{ClusterId, Incarnation, NodeId};

/// One atomic write to the Raft log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Persist {
    /// A sequence number, which starts at 1 when the node starts.
    pub n: u64,
    /// The full hard state as of this record (P4.2).
    pub hard_state: HardState,
    /// Entries to append. If the first index already exists, the log is truncated from there.
    pub entries: Vec<LogEntry>,
    pub metadata: Option<LogMetadata>,
}

/// A change to the log's metadata, which recovery needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogMetadata {
    /// Bootstrap completed with this cluster id and these founders (P4.1).
    Formed {
        cluster: ClusterId,
        /// Sorted by node id.
        voters: Vec<(NodeId, Incarnation)>,
    },
    /// A local snapshot at this index is durable, so older segments and snapshots can be deleted.
    Compacted(SnapshotMeta),
    /// A snapshot received from a peer replaces the log and the state (P4.3).
    Reset(SnapshotMeta),
}

/// The Raft state that `log::recover` reads from the data directory at startup.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Recovered {
    /// The directory's node id. Zero until a joining node is assigned one (P13.5).
    pub node: NodeId,
    /// Drawn when the directory was created, and never changed (P4.1).
    pub incarnation: Incarnation,
    /// How many times the log has been opened, including this time. It never repeats (P4.2).
    pub boot_count: u64,
    /// The cluster id and the founders, once bootstrap is complete.
    pub formed: Option<(ClusterId, Vec<(NodeId, Incarnation)>)>,
    pub hard_state: HardState,
    /// The snapshot that precedes `entries`, if any.
    pub meta: Option<SnapshotMeta>,
    /// The content of that snapshot's file, in chunks.
    pub snapshot: Vec<Bytes>,
    /// Entries after the snapshot, without gaps.
    pub entries: Vec<LogEntry>,
}

impl Recovered {
    /// The membership after the last entry, which need not be committed.
    pub fn members(&self) -> super::Membership {
        let founded =
            self.formed.as_ref().map(|(_, founders)| SnapshotMeta::from_founders(founders));
        let mut meta = self.meta.clone().or(founded).unwrap_or_default();
        self.entries.iter().for_each(|entry| meta.advance(entry));
        meta.members
    }
}
