//! A snapshot on its way to this node: pieces in order, then raft's word.
//!
//! `MsgSnapshot` is stepped only when the state it stands for was decoded and its file saved
//! (P10.2); until then it is kept here. Of several snapshots only the one begun last counts.

use super::message::SnapshotPiece;
use crate::id::NodeId;

#[derive(Default)]
pub(super) struct InboundSnapshot {
    /// The snapshot begun last.
    transfer: Option<Transfer>,
    /// The newest `MsgSnapshot` that waits for its state.
    held: Option<raft::eraftpb::Message>,
    /// The last `MsgSnapshot` that came before all pieces had.
    short: Option<Short>,
}

struct Transfer {
    of: Place,
    stage: Arrival,
}

/// The entry whose state a snapshot is.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Place {
    index: u64,
    term: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Arrival {
    /// Pieces up to `next` were handed out.
    Receiving { from: NodeId, next: u64 },
    /// All were handed out: the node decodes and saves.
    Decoding,
    /// Decoded and saved: raft may take it.
    Ready,
    /// The node could not use it: sent again at once it would fail again.
    Failed,
}

/// What this node had of a snapshot when the sender said that all of it had arrived.
#[derive(PartialEq, Eq)]
struct Short {
    of: Place,
    /// In bytes.
    had: u64,
}

impl InboundSnapshot {
    /// Whether `piece` is the next one of a snapshot that is worth having; `commit` is ours.
    pub(super) fn accepts(&mut self, from: NodeId, piece: &SnapshotPiece, commit: u64) -> bool {
        let of = Place { index: piece.index, term: piece.term };
        if of.index <= commit {
            return false;
        }
        let begins = piece.offset == 0;
        let accepted = match &self.transfer {
            None => begins,
            Some(transfer) => match transfer.stage {
                Arrival::Receiving { from: sender, next } => {
                    begins || (transfer.of, sender, next) == (of, from, piece.offset)
                }
                // The sender repeats what is already here.
                Arrival::Decoding | Arrival::Ready => begins && transfer.of != of,
                Arrival::Failed => begins,
            },
        };
        if accepted {
            let next = piece.offset.saturating_add(piece.data.len() as u64);
            let stage =
                if piece.last { Arrival::Decoding } else { Arrival::Receiving { from, next } };
            self.transfer = Some(Transfer { of, stage });
        }
        accepted
    }

    /// The node decoded and saved snapshot `index`; true when that is the one awaited.
    pub(super) fn decoded(&mut self, index: u64) -> bool {
        let awaited = |it: &&mut Transfer| it.of.index == index && it.stage == Arrival::Decoding;
        let Some(transfer) = self.transfer.as_mut().filter(awaited) else { return false };
        transfer.stage = Arrival::Ready;
        true
    }

    /// The node could not use snapshot `index`.
    pub(super) fn failed(&mut self, index: u64) {
        if let Some(Transfer { of, stage }) = self.transfer
            && of.index == index
            && stage != Arrival::Failed
        {
            let transfer = Some(Transfer { of, stage: Arrival::Failed });
            *self = Self { transfer, held: None, short: None };
        }
    }

    /// The sender says that every piece of this snapshot has arrived. True when this node has
    /// lost some, by a crash or on the way, and waits in vain: raft's word may overtake pieces,
    /// so that it counts only when it comes a second time and no piece came between.
    pub(super) fn lacks(&mut self, index: u64, term: u64) -> bool {
        let of = Place { index, term };
        let stage = self.transfer.as_ref().filter(|it| it.of == of).map(|it| it.stage);
        let had = match stage {
            None => 0,
            Some(Arrival::Receiving { next, .. }) => next,
            Some(Arrival::Decoding | Arrival::Ready | Arrival::Failed) => {
                self.short = None;
                return false;
            }
        };
        let short = Some(Short { of, had });
        if self.short == short {
            // Said once: the next word about it is the first again.
            self.short = None;
            return true;
        }
        self.short = short;
        false
    }

    pub(super) fn hold(&mut self, message: raft::eraftpb::Message) {
        self.held = Some(message);
    }

    /// The held message, once its state is ready.
    pub(super) fn release(&mut self) -> Option<raft::eraftpb::Message> {
        let ready = self.transfer.as_ref().filter(|it| it.stage == Arrival::Ready)?.of;
        self.held.take_if(|held| place_of(held) == ready)
    }

    /// Forgets a snapshot that `commit` has overtaken or that was just taken; says whose state the
    /// node may drop, if it has one.
    pub(super) fn overtaken(&mut self, commit: u64) -> Option<u64> {
        self.held.take_if(|held| place_of(held).index <= commit);
        let over = self.transfer.take_if(|transfer| transfer.of.index <= commit);
        over.map(|transfer| transfer.of.index)
    }
}

fn place_of(message: &raft::eraftpb::Message) -> Place {
    let meta = message.get_snapshot().get_metadata();
    Place { index: meta.index, term: meta.term }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    const LEADER: NodeId = NodeId(1);

    /// Two bytes of the snapshot at `index`.
    fn piece(index: u64, offset: u64, last: bool) -> SnapshotPiece {
        SnapshotPiece { index, term: 3, offset, data: Bytes::from_static(b"ab"), last }
    }

    fn word(index: u64) -> raft::eraftpb::Message {
        let mut message = raft::eraftpb::Message::default();
        message.mut_snapshot().mut_metadata().index = index;
        message.mut_snapshot().mut_metadata().term = 3;
        message
    }

    #[test]
    fn pieces_count_in_order_and_from_one_sender() {
        let mut inbound = InboundSnapshot::default();
        assert!(!inbound.accepts(LEADER, &piece(9, 2, false), 0), "it has no beginning");
        assert!(inbound.accepts(LEADER, &piece(9, 0, false), 0));
        assert!(!inbound.accepts(NodeId(2), &piece(9, 2, false), 0));
        assert!(!inbound.accepts(LEADER, &piece(9, 4, false), 0));
        assert!(inbound.accepts(LEADER, &piece(9, 2, true), 0));
        assert!(!inbound.accepts(LEADER, &piece(9, 0, false), 0), "all of it is here");
        assert!(inbound.accepts(LEADER, &piece(12, 0, false), 0), "a newer one takes its place");
    }

    #[test]
    fn rafts_word_waits_for_the_state() {
        let mut inbound = InboundSnapshot::default();
        inbound.hold(word(9));
        inbound.accepts(LEADER, &piece(9, 0, true), 0);
        assert!(inbound.release().is_none());
        assert!(!inbound.decoded(8) && inbound.decoded(9));
        assert!(inbound.release().is_some());
    }

    #[test]
    fn what_was_lost_is_asked_for_at_the_second_word_without_a_piece_between() {
        let mut inbound = InboundSnapshot::default();
        inbound.accepts(LEADER, &piece(9, 0, false), 0);
        assert!(!inbound.lacks(9, 3));
        inbound.accepts(LEADER, &piece(9, 2, false), 0);
        assert!(!inbound.lacks(9, 3), "pieces still come");
        assert!(inbound.lacks(9, 3));
        assert!(!inbound.lacks(9, 3), "it was just asked for");
    }

    #[test]
    fn a_snapshot_that_failed_is_taken_again_and_not_asked_for() {
        let mut inbound = InboundSnapshot::default();
        inbound.accepts(LEADER, &piece(9, 0, true), 0);
        inbound.failed(9);
        assert!(!inbound.lacks(9, 3) && !inbound.lacks(9, 3), "at once it would fail again");
        assert!(inbound.accepts(LEADER, &piece(9, 0, true), 0));
    }

    #[test]
    fn what_the_log_has_overtaken_is_dropped() {
        let mut inbound = InboundSnapshot::default();
        inbound.accepts(LEADER, &piece(9, 0, false), 0);
        assert_eq!((inbound.overtaken(8), inbound.overtaken(9)), (None, Some(9)));
        assert!(!inbound.accepts(LEADER, &piece(9, 0, false), 9));
    }
}
