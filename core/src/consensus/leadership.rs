//! The operations of a Raft group that only its leader performs: proposing entries, transferring
//! leadership and tracking the followers' progress.

use alloc::vec::Vec;

use bytes::Bytes;
use raft::StateRole;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};

use super::group::RaftGroup;
use super::membership::ConfChangeEntry;
use super::turn::{PeerProgress, ProposeError};
use crate::id::NodeId;

impl RaftGroup {
    pub(super) fn propose(&mut self, data: Bytes) -> Result<(u64, u64), ProposeError> {
        self.propose_entry(data, EntryType::EntryNormal)
    }

    /// If another change may be pending, raft-rs replaces this one with an empty entry.
    pub(super) fn propose_conf_change(
        &mut self,
        change_entry: ConfChangeEntry,
    ) -> Result<(u64, u64), ProposeError> {
        self.propose_entry(change_entry.encode(), EntryType::EntryConfChange)
    }

    fn propose_entry(
        &mut self,
        data: Bytes,
        entry_type: EntryType,
    ) -> Result<(u64, u64), ProposeError> {
        if self.raw.raft.state != StateRole::Leader {
            return Err(ProposeError::NotLeader);
        }
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.from = self.id.0;
        // `RawNode::propose` takes a `Vec`. Building the entry here avoids copying the buffer.
        let entry = Entry { entry_type, data, ..Entry::default() };
        message.set_entries(alloc::vec![entry].into());
        match self.call(|raw| raw.step(message)) {
            Ok(()) => Ok((self.raw.raft.term, self.raw.raft.raft_log.last_index())),
            Err(_) => Err(ProposeError::Busy),
        }
    }

    /// Transfers leadership to `to`, or to the most up-to-date live voter. Returns false if there
    /// is no such voter or this node is not the leader.
    pub(super) fn transfer_leader(&mut self, to: Option<NodeId>) -> bool {
        if self.raw.raft.state != StateRole::Leader {
            return false;
        }
        let votes = |id| self.members.get(id).is_some_and(|member| member.votes);
        let best = self
            .progress()
            .into_iter()
            .filter(|peer| votes(peer.id) && to.is_none_or(|to| to == peer.id))
            .filter(|peer| to.is_some() || peer.alive)
            .max_by_key(|peer| (peer.match_index, core::cmp::Reverse(peer.id)));
        match best {
            Some(peer) => {
                self.call(|raw| raw.transfer_leader(peer.id.0));
                true
            }
            None => false,
        }
    }

    /// The replication progress of each peer, sorted by id. Empty unless this node is the leader.
    pub(super) fn progress(&self) -> Vec<PeerProgress> {
        let raft = &self.raw.raft;
        if raft.state != StateRole::Leader {
            return Vec::new();
        }
        let mut peers: Vec<PeerProgress> = raft
            .prs()
            .iter()
            .filter(|(id, _)| **id != self.id.0)
            .map(|(id, progress)| PeerProgress {
                id: NodeId(*id),
                match_index: progress.matched,
                alive: self.liveness.is_alive(NodeId(*id)),
                snapshot: progress.state == raft::ProgressState::Snapshot,
            })
            .collect();
        peers.sort_unstable_by_key(|peer| peer.id);
        peers
    }

    /// P13.5: whether a member needs a snapshot but joined after the newest one was taken.
    pub(super) fn needs_new_snapshot(&self) -> bool {
        let (raft, log) = (&self.raw.raft, self.raw.store());
        raft.state == StateRole::Leader
            && raft.prs().iter().any(|(id, progress)| {
                progress.next_idx <= log.snapshot_index() && !log.snapshot_includes(NodeId(*id))
            })
    }
}
