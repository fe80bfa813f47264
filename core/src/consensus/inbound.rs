//! Tracks a snapshot that this node is receiving: first its chunks in order, then Raft's
//! `MsgSnapshot`.
//!
//! The message is held here until the snapshot is decoded and saved (P10.2). A new transfer
//! replaces the previous one.

use super::message::SnapshotChunk;
use crate::id::NodeId;

#[derive(Default)]
pub(super) struct InboundSnapshot {
    transfer: Option<InboundTransfer>,
    /// The newest `MsgSnapshot`, which waits for its data.
    held: Option<raft::eraftpb::Message>,
    /// Set if the last `MsgSnapshot` arrived before all its chunks.
    shortfall: Option<Shortfall>,
}

struct InboundTransfer {
    id: SnapshotId,
    stage: TransferStage,
}

/// Identifies a snapshot by its last included entry.
#[derive(Clone, Copy, PartialEq, Eq)]
struct SnapshotId {
    index: u64,
    term: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum TransferStage {
    /// Chunks up to offset `next` were passed to the node.
    Receiving { from: NodeId, next: u64 },
    /// All chunks were passed to the node, which is decoding and saving them.
    Decoding,
    /// The snapshot is saved, and raft-rs may install it.
    Ready,
    /// The node could not use the snapshot. An immediate resend would fail too.
    Failed,
}

/// How much of a snapshot had arrived when the sender's `MsgSnapshot` did.
#[derive(PartialEq, Eq)]
struct Shortfall {
    id: SnapshotId,
    received_bytes: u64,
}

impl InboundSnapshot {
    /// Accepts the chunk if it starts or continues a snapshot beyond the local `commit` index.
    pub(super) fn accepts(&mut self, from: NodeId, chunk: &SnapshotChunk, commit: u64) -> bool {
        let id = SnapshotId { index: chunk.index, term: chunk.term };
        if id.index <= commit {
            return false;
        }
        let begins = chunk.offset == 0;
        let accepted = match &self.transfer {
            None => begins,
            Some(transfer) => match transfer.stage {
                TransferStage::Receiving { from: sender, next } => {
                    begins || (transfer.id, sender, next) == (id, from, chunk.offset)
                }
                // The sender is resending a snapshot that is already complete.
                TransferStage::Decoding | TransferStage::Ready => begins && transfer.id != id,
                TransferStage::Failed => begins,
            },
        };
        if accepted {
            let next = chunk.offset.saturating_add(chunk.data.len() as u64);
            let stage = if chunk.last {
                TransferStage::Decoding
            } else {
                TransferStage::Receiving { from, next }
            };
            self.transfer = Some(InboundTransfer { id, stage });
        }
        accepted
    }

    /// Records that snapshot `index` was decoded and saved. Returns true if it is the expected one.
    pub(super) fn decoded(&mut self, index: u64) -> bool {
        let awaited =
            |it: &&mut InboundTransfer| it.id.index == index && it.stage == TransferStage::Decoding;
        let Some(transfer) = self.transfer.as_mut().filter(awaited) else { return false };
        transfer.stage = TransferStage::Ready;
        true
    }

    pub(super) fn failed(&mut self, index: u64) {
        if let Some(InboundTransfer { id, stage }) = self.transfer
            && id.index == index
            && stage != TransferStage::Failed
        {
            let transfer = Some(InboundTransfer { id, stage: TransferStage::Failed });
            *self = Self { transfer, held: None, shortfall: None };
        }
    }

    /// Called for each `MsgSnapshot`, which means that the sender delivered every chunk. Returns
    /// true if chunks were lost in a crash or in transit. The message can overtake chunks, so loss
    /// is assumed only when it arrives twice with no chunk in between.
    pub(super) fn detect_loss(&mut self, index: u64, term: u64) -> bool {
        let id = SnapshotId { index, term };
        let stage = self.transfer.as_ref().filter(|it| it.id == id).map(|it| it.stage);
        let received_bytes = match stage {
            None => 0,
            Some(TransferStage::Receiving { next, .. }) => next,
            Some(TransferStage::Decoding | TransferStage::Ready | TransferStage::Failed) => {
                self.shortfall = None;
                return false;
            }
        };
        let shortfall = Some(Shortfall { id, received_bytes });
        if self.shortfall == shortfall {
            // Report the loss once, then start counting again.
            self.shortfall = None;
            return true;
        }
        self.shortfall = shortfall;
        false
    }

    pub(super) fn hold(&mut self, message: raft::eraftpb::Message) {
        self.held = Some(message);
    }

    /// Takes the held message once its snapshot is saved.
    pub(super) fn release(&mut self) -> Option<raft::eraftpb::Message> {
        let ready = self.transfer.as_ref().filter(|it| it.stage == TransferStage::Ready)?.id;
        self.held.take_if(|held| snapshot_id(held) == ready)
    }

    /// Forgets a snapshot at or below `commit`, which was either installed or is obsolete. Returns
    /// its index, so that the node can drop the decoded state.
    pub(super) fn discard_through(&mut self, commit: u64) -> Option<u64> {
        self.held.take_if(|held| snapshot_id(held).index <= commit);
        let over = self.transfer.take_if(|transfer| transfer.id.index <= commit);
        over.map(|transfer| transfer.id.index)
    }
}

fn snapshot_id(message: &raft::eraftpb::Message) -> SnapshotId {
    let meta = message.get_snapshot().get_metadata();
    SnapshotId { index: meta.index, term: meta.term }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    const LEADER: NodeId = NodeId(1);

    /// Two bytes of the snapshot at `index`.
    fn chunk(index: u64, offset: u64, last: bool) -> SnapshotChunk {
        SnapshotChunk { index, term: 3, offset, data: Bytes::from_static(b"ab"), last }
    }

    fn snapshot_message(index: u64) -> raft::eraftpb::Message {
        let mut message = raft::eraftpb::Message::default();
        message.mut_snapshot().mut_metadata().index = index;
        message.mut_snapshot().mut_metadata().term = 3;
        message
    }

    #[test]
    fn chunks_are_accepted_in_order_from_one_sender() {
        let mut inbound = InboundSnapshot::default();
        assert!(!inbound.accepts(LEADER, &chunk(9, 2, false), 0), "it has no beginning");
        assert!(inbound.accepts(LEADER, &chunk(9, 0, false), 0));
        assert!(!inbound.accepts(NodeId(2), &chunk(9, 2, false), 0));
        assert!(!inbound.accepts(LEADER, &chunk(9, 4, false), 0));
        assert!(inbound.accepts(LEADER, &chunk(9, 2, true), 0));
        assert!(!inbound.accepts(LEADER, &chunk(9, 0, false), 0), "all of it is here");
        assert!(inbound.accepts(LEADER, &chunk(12, 0, false), 0), "a newer one takes its place");
    }

    #[test]
    fn snapshot_message_is_held_until_data_is_saved() {
        let mut inbound = InboundSnapshot::default();
        inbound.hold(snapshot_message(9));
        inbound.accepts(LEADER, &chunk(9, 0, true), 0);
        assert!(inbound.release().is_none());
        assert!(!inbound.decoded(8) && inbound.decoded(9));
        assert!(inbound.release().is_some());
    }

    #[test]
    fn loss_is_detected_at_second_message_without_new_chunks() {
        let mut inbound = InboundSnapshot::default();
        inbound.accepts(LEADER, &chunk(9, 0, false), 0);
        assert!(!inbound.detect_loss(9, 3));
        inbound.accepts(LEADER, &chunk(9, 2, false), 0);
        assert!(!inbound.detect_loss(9, 3), "pieces still come");
        assert!(inbound.detect_loss(9, 3));
        assert!(!inbound.detect_loss(9, 3), "it was just asked for");
    }

    #[test]
    fn failed_snapshot_is_accepted_again_but_not_requested() {
        let mut inbound = InboundSnapshot::default();
        inbound.accepts(LEADER, &chunk(9, 0, true), 0);
        inbound.failed(9);
        assert!(
            !inbound.detect_loss(9, 3) && !inbound.detect_loss(9, 3),
            "at once it would fail again"
        );
        assert!(inbound.accepts(LEADER, &chunk(9, 0, true), 0));
    }

    #[test]
    fn snapshot_below_commit_index_is_dropped() {
        let mut inbound = InboundSnapshot::default();
        inbound.accepts(LEADER, &chunk(9, 0, false), 0);
        assert_eq!((inbound.discard_through(8), inbound.discard_through(9)), (None, Some(9)));
        assert!(!inbound.accepts(LEADER, &chunk(9, 0, false), 9));
    }
}
