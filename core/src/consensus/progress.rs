//! Read-only accessors for the log's indexes, the membership and replication progress.

use alloc::vec::Vec;

use raft::StateRole;

use super::group::RaftGroup;
use super::machine::Consensus;
use super::membership::{EMPTY, Membership};
use super::message::SnapshotMeta;
use super::turn::PeerProgress;

impl Consensus {
    pub fn commit_index(&self) -> u64 {
        self.group().map_or(0, |group| group.raw.raft.raft_log.committed)
    }

    /// The last index in the log, whether durable or not.
    pub fn last_index(&self) -> u64 {
        self.group().map_or(0, |group| group.raw.raft.raft_log.last_index())
    }

    /// The last index that is durable on this node's disk.
    pub fn durable_index(&self) -> u64 {
        self.group().map_or(0, |group| group.raw.raft.raft_log.persisted)
    }

    /// Proposed but uncommitted bytes. Zero unless this node is the leader.
    pub fn uncommitted_bytes(&self) -> usize {
        match self.group() {
            Some(group) if group.raw.raft.state == StateRole::Leader => {
                group.raw.raft.uncommitted_size()
            }
            _ => 0,
        }
    }

    /// Data bytes in the log since the last snapshot (P10.3).
    pub fn log_bytes(&self) -> u64 {
        self.group().map_or(0, |group| group.raw.store().bytes())
    }

    /// The index of the newest snapshot, or zero.
    pub fn snapshot_index(&self) -> u64 {
        self.group().map_or(0, |group| group.raw.store().snapshot_index())
    }

    pub fn snapshot(&self) -> Option<&SnapshotMeta> {
        self.group().map(|group| group.raw.store().snapshot_meta()).filter(|meta| meta.index > 0)
    }

    /// Whether a snapshot is being sent to a follower. The log is not compacted meanwhile (P10.3).
    pub fn transferring(&self) -> bool {
        self.group().is_some_and(|group| !group.outbound.is_empty())
    }

    /// The replication progress of each peer, sorted by id. Empty unless this node is the leader.
    pub fn progress(&self) -> Vec<PeerProgress> {
        self.group().map_or_else(Vec::new, RaftGroup::progress)
    }

    /// The membership as of the last delivered entry. Empty during bootstrap.
    pub fn members(&self) -> &Membership {
        self.group().map_or(&EMPTY, |group| &group.members)
    }

    /// P13.5: whether a member needs a snapshot but joined after the newest one was taken.
    pub fn needs_new_snapshot(&self) -> bool {
        self.group().is_some_and(RaftGroup::needs_new_snapshot)
    }
}
