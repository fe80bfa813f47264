//! Rejects incoming Raft messages that would make raft-rs panic or that no correct peer sends.

use alloc::format;
use alloc::string::String;

use raft::eraftpb::MessageType as Kind;

use super::message::RaftMessage;
use crate::id::NodeId;
use crate::limits::{NUMBER_MAX, TERM_MAX, TERMS_AHEAD_MAX};

pub(super) struct RaftView {
    pub(super) me: NodeId,
    pub(super) term: u64,
    pub(super) last_index: u64,
    pub(super) leading: bool,
    /// The sender's match index, if this node is the leader.
    pub(super) matched: u64,
}

/// The reason why a message is not passed to raft-rs.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum InvalidMessage {
    /// The message is outdated or redundant.
    Stale,
    /// No correct peer sends this message.
    Malformed(String),
    /// The message proves that this node's disk has lost acknowledged entries.
    LostTail(String),
}

/// Decodes a message type that peers may send. Proposals and leadership transfers are never
/// forwarded (P3.6).
pub(super) fn kind_of(number: u8) -> Option<Kind> {
    use protobuf::ProtobufEnum;
    match Kind::from_i32(i32::from(number))? {
        Kind::MsgHup
        | Kind::MsgBeat
        | Kind::MsgPropose
        | Kind::MsgUnreachable
        | Kind::MsgSnapStatus
        | Kind::MsgCheckQuorum
        | Kind::MsgTransferLeader => None,
        kind @ (Kind::MsgAppend
        | Kind::MsgAppendResponse
        | Kind::MsgRequestVote
        | Kind::MsgRequestVoteResponse
        | Kind::MsgSnapshot
        | Kind::MsgHeartbeat
        | Kind::MsgHeartbeatResponse
        | Kind::MsgTimeoutNow
        | Kind::MsgReadIndex
        | Kind::MsgReadIndexResp
        | Kind::MsgRequestPreVote
        | Kind::MsgRequestPreVoteResponse) => Some(kind),
    }
}

pub(super) fn validate(
    kind: Kind,
    message: &RaftMessage,
    view: &RaftView,
) -> Result<(), InvalidMessage> {
    let local = kind == Kind::MsgReadIndex;
    let highest = TERM_MAX.min(view.term.saturating_add(TERMS_AHEAD_MAX));
    if local != (message.term == 0) || message.term > highest {
        return Err(malformed(format!("{kind:?} of term {}", message.term)));
    }
    if message.priority != 0 {
        // DTask uses no priorities. raft-rs panics if it refuses a vote by priority in term zero.
        return Err(malformed(format!("{kind:?} of priority {}", message.priority)));
    }
    match kind {
        Kind::MsgAppend => entries(message),
        Kind::MsgHeartbeat if message.term >= view.term && message.commit > view.last_index => {
            // A heartbeat's commit index never exceeds what this node acknowledged, and it
            // acknowledges only durable entries. raft-rs would panic on this and every later
            // heartbeat.
            Err(InvalidMessage::LostTail(format!(
                "the log ends at index {}, but the node had acknowledged index {} to the leader",
                view.last_index, message.commit
            )))
        }
        Kind::MsgAppendResponse if view.leading && message.term == view.term => {
            response(message, view)
        }
        Kind::MsgSnapshot => snapshot(message, view.me),
        Kind::MsgReadIndex | Kind::MsgReadIndexResp if message.entries.len() != 1 => {
            Err(malformed(format!("{kind:?} with {} contexts", message.entries.len())))
        }
        _ => Ok(()),
    }
}

/// Entries must follow `index` without gaps, and their terms must not decrease.
fn entries(message: &RaftMessage) -> Result<(), InvalidMessage> {
    let mut term = message.log_term;
    let mut index = message.index;
    // raft-rs treats every index beyond its log as having term zero, so such a message would match
    // there. Only index zero has that term.
    if (index == 0) != (term == 0) {
        return Err(malformed(format!("entries after {index}/{term}")));
    }
    for entry in &message.entries {
        if index.checked_add(1) != Some(entry.index) || entry.term < term || entry.term == 0 {
            return Err(malformed(format!(
                "entry {}/{} after {index}/{term}",
                entry.index, entry.term
            )));
        }
        (index, term) = (entry.index, entry.term);
    }
    if term > message.term {
        return Err(malformed(format!("entries of term {term} in term {}", message.term)));
    }
    Ok(())
}

fn response(message: &RaftMessage, view: &RaftView) -> Result<(), InvalidMessage> {
    if message.reject {
        // raft-rs 0.7 would probe below the known match index (its issue 555).
        if message.request_snapshot == 0 && message.reject_hint < view.matched {
            return Err(InvalidMessage::Stale);
        }
        return Ok(());
    }
    if message.index > view.last_index {
        return Err(malformed(format!(
            "acknowledges index {} of a log that ends at {}",
            message.index, view.last_index
        )));
    }
    Ok(())
}

fn snapshot(message: &RaftMessage, me: NodeId) -> Result<(), InvalidMessage> {
    let Some(meta) = &message.snapshot else {
        return Err(malformed("a snapshot without its metadata".into()));
    };
    // Recovery treats such a large index as corruption, so installing it would disable the node.
    if !(1..=NUMBER_MAX).contains(&meta.index) || meta.term == 0 || meta.term > message.term {
        return Err(malformed(format!("a snapshot at {}/{}", meta.index, meta.term)));
    }
    if !meta.members.is_valid() {
        return Err(malformed(format!("a snapshot with the membership {:?}", meta.members)));
    }
    if !meta.members.contains(me) {
        return Err(InvalidMessage::Stale);
    }
    Ok(())
}

const fn malformed(why: String) -> InvalidMessage {
    InvalidMessage::Malformed(why)
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::consensus::message::{LogEntry, SnapshotMeta};
    use crate::consensus::{Membership, Place};
    use crate::id::Incarnation;

    fn view() -> RaftView {
        RaftView { me: NodeId(1), term: 5, last_index: 10, leading: true, matched: 7 }
    }

    fn validate_with(
        kind: Kind,
        change: impl FnOnce(&mut RaftMessage),
    ) -> Result<(), InvalidMessage> {
        let mut message = RaftMessage { kind: kind as u8, term: 5, ..RaftMessage::default() };
        change(&mut message);
        validate(kind, &message, &view())
    }

    fn entry(index: u64, term: u64) -> LogEntry {
        LogEntry { index, term, ..LogEntry::default() }
    }

    #[test]
    fn local_and_forwarded_types_are_rejected() {
        for kind in [Kind::MsgHup, Kind::MsgPropose, Kind::MsgTransferLeader] {
            assert_eq!(kind_of(kind as u8), None);
        }
        assert_eq!(kind_of(200), None);
        assert_eq!(kind_of(Kind::MsgAppend as u8), Some(Kind::MsgAppend));
    }

    #[test]
    fn entries_with_gaps_or_decreasing_terms_are_malformed() {
        let with = |entries: Vec<LogEntry>| {
            validate_with(Kind::MsgAppend, |m| (m.index, m.log_term, m.entries) = (3, 2, entries))
        };
        assert_eq!(with(vec![entry(4, 2), entry(5, 5)]), Ok(()));
        assert!(matches!(with(vec![entry(4, 2), entry(6, 2)]), Err(InvalidMessage::Malformed(_))));
        assert!(matches!(with(vec![entry(4, 3), entry(5, 2)]), Err(InvalidMessage::Malformed(_))));
        assert!(matches!(with(vec![entry(4, 6)]), Err(InvalidMessage::Malformed(_))));
        assert!(matches!(with(vec![entry(9, 3)]), Err(InvalidMessage::Malformed(_))));
    }

    #[test]
    fn vote_with_a_priority_is_malformed() {
        let of = |priority| validate_with(Kind::MsgRequestPreVote, |m| m.priority = priority);
        assert_eq!(of(0), Ok(()));
        assert!(matches!(of(-1), Err(InvalidMessage::Malformed(_))));
    }

    #[test]
    fn previous_entry_has_term_zero_only_at_index_zero() {
        let after =
            |index, term| validate_with(Kind::MsgAppend, |m| (m.index, m.log_term) = (index, term));
        assert_eq!(after(0, 0), Ok(()));
        assert!(matches!(after(12, 0), Err(InvalidMessage::Malformed(_))));
        assert!(matches!(after(0, 3), Err(InvalidMessage::Malformed(_))));
    }

    #[test]
    fn a_heartbeat_beyond_the_log_proves_a_lost_tail() {
        assert!(matches!(
            validate_with(Kind::MsgHeartbeat, |m| m.commit = 11),
            Err(InvalidMessage::LostTail(_))
        ));
        assert_eq!(validate_with(Kind::MsgHeartbeat, |m| m.commit = 10), Ok(()));
        assert_eq!(validate_with(Kind::MsgHeartbeat, |m| (m.term, m.commit) = (4, 11)), Ok(()));
    }

    #[test]
    fn a_rejection_below_the_known_match_is_stale() {
        let refuse = |hint| {
            validate_with(Kind::MsgAppendResponse, |m| (m.reject, m.reject_hint) = (true, hint))
        };
        assert_eq!(refuse(6), Err(InvalidMessage::Stale));
        assert_eq!(refuse(7), Ok(()));
    }

    #[test]
    fn acknowledging_unsent_entries_is_malformed() {
        assert!(matches!(
            validate_with(Kind::MsgAppendResponse, |m| m.index = 11),
            Err(InvalidMessage::Malformed(_))
        ));
    }

    #[test]
    fn snapshot_at_an_impossible_index_is_malformed() {
        let at = |index| {
            let members = Membership::from_founders(&[(NodeId(1), Incarnation(1))]);
            let meta = SnapshotMeta { index, term: 2, members };
            validate_with(Kind::MsgSnapshot, |m| m.snapshot = Some(meta))
        };
        assert_eq!(at(NUMBER_MAX), Ok(()));
        assert!(matches!(at(NUMBER_MAX + 1), Err(InvalidMessage::Malformed(_))));
        assert!(matches!(at(0), Err(InvalidMessage::Malformed(_))));
    }

    #[test]
    fn snapshot_needs_a_valid_membership() {
        let with = |members: Membership| {
            let meta = SnapshotMeta { index: 9, term: 2, members };
            validate_with(Kind::MsgSnapshot, |m| m.snapshot = Some(meta))
        };
        let of = |ids: &[u64]| {
            let founders = ids.iter().map(|id| (NodeId(*id), Incarnation(1)));
            Membership::from_founders(&founders.collect::<Vec<_>>())
        };
        assert_eq!(with(of(&[1, 2, 3])), Ok(()));
        assert_eq!(with(of(&[2, 3])), Err(InvalidMessage::Stale));
        let nobody = Place { id: NodeId(1), incarnation: Incarnation(1), votes: false };
        let wrong = [
            of(&[]),
            of(&[2, 1]),
            of(&[1, 1]),
            of(&[0, 1]),
            Membership { highest: NodeId(1), ..of(&[1, 2]) },
            Membership { nodes: vec![nobody], ..of(&[1]) },
        ];
        for members in wrong {
            assert!(matches!(with(members), Err(InvalidMessage::Malformed(_))));
        }
        assert!(matches!(
            validate_with(Kind::MsgSnapshot, |_| ()),
            Err(InvalidMessage::Malformed(_))
        ));
    }

    use alloc::vec::Vec;
}
