//! Checks S1, S2 and S3 on every Raft message that a node sends.

use std::collections::BTreeMap;

use dtask_core::consensus::RaftMessage;
use dtask_core::id::NodeId;

use super::{Verdict, hold};

/// The numbers that raft-rs gives its message types.
pub mod kind {
    pub const APPEND: u8 = 3;
    pub const APPEND_RESPONSE: u8 = 4;
    pub const VOTE: u8 = 5;
    pub const VOTE_RESPONSE: u8 = 6;
    pub const SNAPSHOT: u8 = 7;
    pub const HEARTBEAT: u8 = 8;
    pub const HEARTBEAT_RESPONSE: u8 = 9;
    /// Transfers leadership to the recipient.
    pub const TIMEOUT_NOW: u8 = 14;
    pub const READ_INDEX_RESPONSE: u8 = 16;
    /// Carries a term that the sender has not entered.
    pub const PRE_VOTE: u8 = 17;
    pub const PRE_VOTE_RESPONSE: u8 = 18;
}

/// Whether only a leader sends this type of message.
pub const fn is_leader_message(kind: u8) -> bool {
    matches!(kind, kind::APPEND | kind::SNAPSHOT | kind::HEARTBEAT | kind::TIMEOUT_NOW)
}

/// The leaders, votes and terms seen in messages, across restarts.
#[derive(Debug, Default)]
pub struct RaftTraffic {
    leaders: BTreeMap<u64, NodeId>,
    votes: BTreeMap<(NodeId, u64), NodeId>,
    terms: BTreeMap<(NodeId, NodeId), u64>,
}

impl RaftTraffic {
    pub fn sent(&mut self, from: NodeId, to: NodeId, message: &RaftMessage) -> Verdict {
        self.s3_terms_never_decrease(from, to, message)?;
        self.s2_one_vote_per_term(from, to, message)?;
        if is_leader_message(message.kind) {
            self.s1_one_leader_per_term(message.term, from)?;
        }
        Ok(())
    }

    /// S1: at most one node leads in a term.
    pub fn s1_one_leader_per_term(&mut self, term: u64, leader: NodeId) -> Verdict {
        let known = *self.leaders.entry(term).or_insert(leader);
        hold!("S1", known == leader, "term {term} is led by node {known} and by node {leader}");
        Ok(())
    }

    pub fn leader_of(&self, term: u64) -> Option<NodeId> {
        self.leaders.get(&term).copied()
    }

    /// S2: a node votes for at most one candidate per term, across restarts.
    fn s2_one_vote_per_term(&mut self, from: NodeId, to: NodeId, message: &RaftMessage) -> Verdict {
        let grants = match message.kind {
            // A vote request implies that the candidate voted for itself.
            kind::VOTE => Some(from),
            kind::VOTE_RESPONSE if !message.reject => Some(to),
            _ => None,
        };
        let Some(candidate) = grants else { return Ok(()) };
        let known = *self.votes.entry((from, message.term)).or_insert(candidate);
        hold!(
            "S2",
            known == candidate,
            "node {from} granted term {} to node {known} and to node {candidate}",
            message.term
        );
        Ok(())
    }

    /// S3: the term that a node sends to a peer never decreases, across restarts. A turn's messages
    /// are sorted by recipient, so the order holds only per peer. Pre-votes carry terms that no
    /// node has entered.
    fn s3_terms_never_decrease(
        &mut self,
        from: NodeId,
        to: NodeId,
        message: &RaftMessage,
    ) -> Verdict {
        if matches!(message.kind, kind::PRE_VOTE | kind::PRE_VOTE_RESPONSE) || message.term == 0 {
            return Ok(());
        }
        let newest = self.terms.entry((from, to)).or_insert(0);
        hold!(
            "S3",
            message.term >= *newest,
            "node {from} sent node {to} term {} after term {newest} (message type {})",
            message.term,
            message.kind
        );
        *newest = message.term;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(kind: u8, term: u64) -> RaftMessage {
        RaftMessage { kind, term, ..RaftMessage::default() }
    }

    #[test]
    fn two_leaders_in_one_term_are_caught() {
        let mut wire = RaftTraffic::default();
        assert!(wire.sent(NodeId(1), NodeId(2), &message(kind::HEARTBEAT, 3)).is_ok());
        let verdict = wire.sent(NodeId(2), NodeId(1), &message(kind::APPEND, 3));
        assert_eq!(verdict.map_err(|violation| violation.id), Err("S1"));
    }

    #[test]
    fn two_votes_in_one_term_are_caught() {
        let mut wire = RaftTraffic::default();
        assert!(wire.sent(NodeId(3), NodeId(1), &message(kind::VOTE_RESPONSE, 3)).is_ok());
        let verdict = wire.sent(NodeId(3), NodeId(2), &message(kind::VOTE_RESPONSE, 3));
        assert_eq!(verdict.map_err(|violation| violation.id), Err("S2"));
    }

    #[test]
    fn decreasing_term_is_caught() {
        let mut wire = RaftTraffic::default();
        assert!(wire.sent(NodeId(3), NodeId(1), &message(kind::APPEND_RESPONSE, 3)).is_ok());
        let verdict = wire.sent(NodeId(3), NodeId(1), &message(kind::HEARTBEAT_RESPONSE, 2));
        assert_eq!(verdict.map_err(|violation| violation.id), Err("S3"));
    }
}
