//! Detects state divergence by comparing the voters' digests at checkpoint indexes (P5.3).
//!
//! The same log prefix always gives the same state, so a digest that differs from the majority's
//! proves a fault in this node's memory, disk or binary. Two nodes that differ prove only that one
//! of them is wrong.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::time::Duration;

use crate::consensus::{DigestCheckpoint, Membership};
use crate::id::NodeId;
use crate::seeded_bugs::Bug;
use crate::time::Instant;

/// How many of its own checkpoints a node keeps. A peer that lags further is sent a snapshot.
const OWN_MAX: usize = 64;
/// How many checkpoints are kept for each peer.
const PEER_MAX: usize = 16;
/// How many checkpoints one message carries.
const SENT_MAX: usize = 4;
/// A disagreement that no majority has settled after this long counts as a split.
const SPLIT_AFTER: Duration = Duration::from_secs(3);
/// Applied entries wait at most this long for a checkpoint, however few there are.
const UNCHECKED_MAX: Duration = Duration::from_secs(5);
/// The minimum time between forced checkpoints. Members exchange theirs twice a second.
const FORCE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DigestVerdict {
    Consistent,
    /// A majority has a different state than this node at this index.
    Diverged(u64),
    /// Voters differ at this index, and no majority is known to agree.
    Split(u64),
}

/// The recent digest checkpoints of this node and its peers, and what they have proven.
#[derive(Debug)]
pub(super) struct DigestChecker {
    every: u64,
    /// This node's checkpoints, oldest first.
    own: VecDeque<DigestCheckpoint>,
    peers: BTreeMap<NodeId, VecDeque<DigestCheckpoint>>,
    dispute: Option<Dispute>,
    /// The index of the newest checkpoint, and the last time at which no later entry was applied.
    last_checkpoint: (u64, Instant),
    next_force_at: Instant,
    /// A checkpoint has arrived since the last evaluation, or that evaluation found a problem.
    pending: bool,
    split: bool,
    diverged: bool,
}

/// A disagreement between voters that no majority has settled yet.
#[derive(Clone, Copy, Debug)]
struct Dispute {
    index: u64,
    since: Instant,
}

/// How the voters' digests at one index compare with this node's.
enum DigestVote {
    /// A majority has this node's digest.
    Agreed,
    /// A majority has one other digest.
    Outvoted,
    /// Some voter has another digest, and no majority is known.
    Disputed,
    /// Too few digests are known, and none of them differs.
    Undecided,
}

impl DigestChecker {
    pub(super) const fn new(every: u64) -> Self {
        let start = Instant::from_micros(0);
        Self {
            every,
            own: VecDeque::new(),
            peers: BTreeMap::new(),
            dispute: None,
            last_checkpoint: (0, start),
            next_force_at: start,
            pending: false,
            split: false,
            diverged: false,
        }
    }

    /// Whether an entry gets a checkpoint. Empty entries, such as the first of a term, always do.
    pub(super) const fn is_checkpoint(&self, index: u64, data: &[u8]) -> bool {
        index.is_multiple_of(self.every) || data.is_empty()
    }

    /// Whether the leader should force a checkpoint now with an empty entry. A new checkpoint can
    /// settle a dispute, and a quiet cluster would otherwise notice divergence very late.
    pub(super) fn should_force_checkpoint(&mut self, now: Instant, applied: u64) -> bool {
        let newest = self.own.back().map_or(0, |mark| mark.index);
        if applied <= newest || newest != self.last_checkpoint.0 {
            self.last_checkpoint = (newest, now);
        }
        let asks = self.dispute.is_some() || now.since(self.last_checkpoint.1) >= UNCHECKED_MAX;
        if !asks || now < self.next_force_at {
            return false;
        }
        self.next_force_at = now + FORCE_INTERVAL;
        true
    }

    pub(super) fn record_own(&mut self, mark: DigestCheckpoint) {
        self.own.push_back(mark);
        if self.own.len() > OWN_MAX {
            self.own.pop_front();
        }
    }

    /// Forgets this node's checkpoints after a snapshot has replaced its state.
    pub(super) fn forget_own(&mut self) {
        self.own.clear();
        self.dispute = None;
    }

    /// The checkpoints to send to peers: the newest ones, and the one whose index has the most
    /// trailing zero bits. Under load, two members may never send the same newest index, but they
    /// choose the same round index for several messages.
    pub(super) fn outgoing(&self) -> Vec<DigestCheckpoint> {
        let mut reported: Vec<DigestCheckpoint> =
            self.own.iter().rev().take(SENT_MAX - 1).copied().collect();
        let roundest = self.own.iter().max_by_key(|mark| mark.index.trailing_zeros());
        if let Some(mark) = roundest.filter(|mark| !reported.contains(mark)) {
            reported.push(*mark);
        }
        reported
    }

    pub(super) fn record_peer(&mut self, from: NodeId, marks: &[DigestCheckpoint]) {
        self.pending = true;
        let known = self.peers.entry(from).or_default();
        for mark in marks.iter().take(SENT_MAX) {
            // The latest digest wins, because a restart may have repaired the peer.
            known.retain(|old| old.index != mark.index);
            known.push_back(*mark);
            if known.len() > PEER_MAX {
                known.pop_front();
            }
        }
    }

    /// Compares the checkpoints if there is anything new. A split is returned only when it begins.
    pub(super) fn evaluate(
        &mut self,
        now: Instant,
        own: NodeId,
        members: &Membership,
    ) -> Option<DigestVerdict> {
        if self.diverged || !self.pending {
            return None;
        }
        let finding = self.compare(now, own, &members.voters().collect::<Vec<_>>());
        self.pending = finding != DigestVerdict::Consistent;
        let was_split =
            core::mem::replace(&mut self.split, matches!(finding, DigestVerdict::Split(_)));
        (!(was_split && self.split)).then_some(finding)
    }

    /// Whether voters differ without a majority. Nothing is dispatched until a majority agrees at the
    /// same or a later index.
    pub(super) const fn is_split(&self) -> bool {
        self.split
    }

    /// Whether this node's state is proven wrong. That lasts until the node restarts.
    pub(super) const fn has_diverged(&self) -> bool {
        self.diverged
    }

    pub(super) const fn set_diverged(&mut self) {
        self.diverged = true;
    }

    /// Decides by the newest index at which a majority is known to agree. Under load, members
    /// report different indexes and forget them quickly, so a dispute stands until a majority
    /// agrees at the same or a later index.
    fn compare(&mut self, now: Instant, own: NodeId, voters: &[NodeId]) -> DigestVerdict {
        let (mut disputed, mut agreed) = (None, None);
        for mark in self.own.iter().rev() {
            match self.vote(mark, own, voters) {
                DigestVote::Outvoted if Bug::DivergenceIgnored.is_on() => {
                    return DigestVerdict::Consistent;
                }
                DigestVote::Outvoted => return DigestVerdict::Diverged(mark.index),
                DigestVote::Agreed => {
                    agreed = Some(mark.index);
                    break;
                }
                DigestVote::Disputed => disputed = disputed.or(Some(mark.index)),
                DigestVote::Undecided => {}
            }
        }
        self.dispute.take_if(|dispute| agreed.is_some_and(|at| at >= dispute.index));
        self.dispute = self.dispute.or(disputed.map(|index| Dispute { index, since: now }));
        match self.dispute {
            Some(Dispute { index, since }) if now.since(since) >= SPLIT_AFTER => {
                DigestVerdict::Split(index)
            }
            Some(_) | None => DigestVerdict::Consistent,
        }
    }

    /// A learner's own digest is compared, but does not count as a vote.
    fn vote(&self, mark: &DigestCheckpoint, own: NodeId, voters: &[NodeId]) -> DigestVote {
        let majority = voters.len() / 2 + 1;
        let own_vote = usize::from(voters.contains(&own));
        let others = voters.iter().filter(|id| **id != own);
        let told: Vec<&DigestCheckpoint> =
            others.filter_map(|id| self.checkpoint_of(*id, mark.index)).collect();
        let votes = |mark: &DigestCheckpoint| told.iter().filter(|other| **other == mark).count();
        if told.iter().any(|other| *other != mark && votes(other) >= majority) {
            DigestVote::Outvoted
        } else if votes(mark) + own_vote >= majority {
            DigestVote::Agreed
        } else if told.iter().any(|other| *other != mark) {
            DigestVote::Disputed
        } else {
            DigestVote::Undecided
        }
    }

    /// Whether a peer's digest differs from this node's at the newest index where both are known.
    pub(super) fn differs(&self, peer: NodeId) -> bool {
        let compared = self
            .own
            .iter()
            .rev()
            .find_map(|mark| self.checkpoint_of(peer, mark.index).map(|theirs| theirs != mark));
        compared.unwrap_or(false)
    }

    fn checkpoint_of(&self, peer: NodeId, index: u64) -> Option<&DigestCheckpoint> {
        self.peers.get(&peer)?.iter().find(|mark| mark.index == index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VOTERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    fn mark(index: u64, digest: u128) -> DigestCheckpoint {
        DigestCheckpoint { index, level: 1, digest }
    }

    fn at(seconds: u64) -> Instant {
        Instant::from_micros(seconds * 1_000_000)
    }

    /// Node 1's verdict on index 8 after `seconds`, given the digests of `others`.
    fn judged(own: u128, others: &[(u64, u128)], voters: &[NodeId], seconds: u64) -> DigestVerdict {
        let mut marks = DigestChecker::new(8);
        marks.record_own(mark(8, own));
        for (id, digest) in others {
            marks.record_peer(NodeId(*id), &[mark(8, *digest)]);
        }
        marks.compare(at(0), NodeId(1), voters);
        marks.compare(at(seconds), NodeId(1), voters)
    }

    #[test]
    fn members_at_different_indexes_share_a_checkpoint() {
        let told = |last: u64| {
            let mut marks = DigestChecker::new(8);
            (1..=last).for_each(|n| marks.record_own(mark(8 * n, 1)));
            marks.outgoing()
        };
        // The nodes are 20 checkpoints apart, so their newest 3 do not overlap.
        let (early, late) = (told(100), told(120));
        assert_eq!(early.len(), SENT_MAX);
        assert!(early.iter().any(|mark| late.contains(mark)), "{early:?}, {late:?}");
    }

    #[test]
    fn quiet_cluster_forces_one_checkpoint() {
        let mut marks = DigestChecker::new(1_024);
        let asks = |marks: &mut DigestChecker, applied, seconds| {
            marks.should_force_checkpoint(at(seconds), applied)
        };
        assert!(!asks(&mut marks, 0, 100));
        assert!(!asks(&mut marks, 7, 104));
        assert!(asks(&mut marks, 7, 105));
        assert!(!asks(&mut marks, 7, 105), "one is already in flight");
        marks.record_own(mark(8, 1));
        assert!(!asks(&mut marks, 8, 106));
        assert!(!asks(&mut marks, 8, 1_000));
        assert!(!asks(&mut marks, 9, 1_001));
        assert!(asks(&mut marks, 10, 1_005));
    }

    #[test]
    fn a_node_that_differs_from_a_majority_has_diverged() {
        assert_eq!(judged(5, &[(2, 6), (3, 6)], &VOTERS, 0), DigestVerdict::Diverged(8));
        assert_eq!(judged(5, &[(2, 5), (3, 6)], &VOTERS, 60), DigestVerdict::Consistent);
    }

    #[test]
    fn learner_is_checked_but_does_not_vote() {
        assert_eq!(judged(5, &[(2, 6), (3, 6)], &VOTERS[1..], 0), DigestVerdict::Diverged(8));
        assert_eq!(judged(5, &[(4, 6), (5, 6)], &VOTERS, 60), DigestVerdict::Consistent);
    }

    #[test]
    fn two_differing_voters_become_a_split_after_a_delay() {
        assert_eq!(judged(5, &[(2, 6)], &VOTERS, 0), DigestVerdict::Consistent);
        assert_eq!(judged(5, &[(2, 6)], &VOTERS, 3), DigestVerdict::Split(8));
        assert_eq!(judged(5, &[(2, 6), (3, 7)], &VOTERS, 3), DigestVerdict::Split(8));
    }

    #[test]
    fn the_newest_common_index_counts() {
        let mut marks = DigestChecker::new(8);
        for index in [8, 16, 24] {
            marks.record_own(mark(index, u128::from(index)));
        }
        marks.record_peer(NodeId(2), &[mark(8, 8), mark(16, 1)]);
        marks.record_peer(NodeId(3), &[mark(16, 1)]);
        assert_eq!(marks.compare(at(0), NodeId(1), &VOTERS), DigestVerdict::Diverged(16));
        assert!(marks.differs(NodeId(2)) && !marks.differs(NodeId(4)));
    }

    #[test]
    fn undecided_index_does_not_hide_an_older_divergence() {
        let mut marks = DigestChecker::new(8);
        for index in [8, 16] {
            marks.record_own(mark(index, u128::from(index)));
        }
        marks.record_peer(NodeId(2), &[mark(8, 1), mark(16, 1)]);
        marks.record_peer(NodeId(3), &[mark(8, 1)]);
        assert_eq!(marks.compare(at(0), NodeId(1), &VOTERS), DigestVerdict::Diverged(8));
    }

    #[test]
    fn dispute_outlives_its_checkpoints() {
        let mut marks = DigestChecker::new(8);
        marks.record_own(mark(8, 1));
        marks.record_peer(NodeId(2), &[mark(8, 2)]);
        assert_eq!(marks.compare(at(0), NodeId(1), &VOTERS), DigestVerdict::Consistent);
        for index in 2..=OWN_MAX as u64 + 2 {
            marks.record_own(mark(index * 8, 1));
        }
        assert_eq!(marks.compare(at(3), NodeId(1), &VOTERS), DigestVerdict::Split(8));
        assert_eq!(marks.compare(at(60), NodeId(1), &VOTERS), DigestVerdict::Split(8));
        let newest = OWN_MAX as u64 * 8;
        marks.record_peer(NodeId(3), &[mark(newest, 1)]);
        assert_eq!(marks.compare(at(60), NodeId(1), &VOTERS), DigestVerdict::Consistent);
    }

    #[test]
    fn repaired_peer_no_longer_differs() {
        let mut marks = DigestChecker::new(8);
        marks.record_own(mark(8, 8));
        marks.record_peer(NodeId(2), &[mark(8, 1)]);
        marks.record_peer(NodeId(2), &[mark(8, 8)]);
        assert!(!marks.differs(NodeId(2)));
    }
}
