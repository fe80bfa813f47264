//! Replaces a leader whose process has died, without waiting for the election timeout (P3.10).
//!
//! The host reports each connection that a peer's address refuses while no stream from that peer is
//! open. A follower that keeps getting such reports about its leader *suspects* it:
//!
//! 1. After [`GRACE`] it forgets the leader, so that it grants pre-votes to others.
//! 2. A little later, in the order of node ids, it asks for pre-votes itself.
//!
//! A quorum must therefore agree before a term begins, and one broken link changes nothing. Each
//! step needs a new report, and any message from the leader ends the suspicion. Safety does not
//! depend on any of this, because no read or lease relies on the time that an election takes.

use alloc::collections::BTreeMap;
use core::time::Duration;

use raft::StateRole;
use raft::eraftpb::MessageType;

use super::group::{ElectionDelay, RaftGroup};
use super::membership::quorum;
use super::message::RaftMessage;
use crate::id::NodeId;
use crate::limits::PEER_PROBE_INTERVAL;
use crate::seeded_bugs::Bug;
use crate::time::Instant;

/// How long the leader's address must refuse connections. A proxy's reload takes less.
const GRACE: Duration = Duration::from_millis(100);
/// The head start of each voter over the next one, which avoids a split vote.
const STAGGER: Duration = PEER_PROBE_INTERVAL.saturating_mul(2);

/// What a node knows about failed connections to its peers.
#[derive(Default)]
pub(super) struct LinkFailures {
    /// The tick at which the connection to each peer last broke or could not be opened.
    broken_at: BTreeMap<NodeId, u64>,
    suspicion: Option<Suspicion>,
}

struct Suspicion {
    leader: NodeId,
    term: u64,
    since: Instant,
    /// When the minimum election timeout ends. From then on only the usual rules apply.
    until: Instant,
    /// Another voter, whose log is at least as new, has asked for pre-votes.
    yields: bool,
}

impl LinkFailures {
    pub(super) fn record_break(&mut self, peer: NodeId, tick: u64) {
        self.broken_at.insert(peer, tick);
    }

    /// Forgets the breaks that are more than `ticks` old.
    pub(super) fn expire(&mut self, tick: u64, ticks: usize) {
        self.broken_at.retain(|_, at| tick - *at <= ticks as u64);
    }
}

impl RaftGroup {
    /// Handles a report that the process of `peer` is not listening. `tick` is a Raft tick's length.
    pub(super) fn refused(&mut self, now: Instant, peer: NodeId, tick: Duration) {
        let raft = &self.raw.raft;
        let term = raft.term;
        self.links.suspicion.take_if(|it| it.term != term);
        if self.links.suspicion.is_none() && raft.leader_id == peer.0 {
            let left = self.election_ticks.saturating_sub(raft.election_elapsed + 1);
            let until = now + tick * u32::try_from(left).unwrap_or(0);
            self.links.suspicion =
                Some(Suspicion { leader: peer, term, since: now, until, yields: false });
        }
        let Some(suspicion) = self.links.suspicion.as_ref().filter(|it| it.leader == peer) else {
            return;
        };
        let grace = if Bug::ReloadDeposesLeader.is_on() { Duration::ZERO } else { GRACE };
        let waited = now.since(suspicion.since);
        if waited < grace || now >= suspicion.until || !self.has_intact_quorum(peer) {
            return;
        }
        // The first voter waits for one more report, by which time the others have had theirs.
        let ahead = self.members.voters().filter(|id| *id != peer && *id < self.id).count();
        let turn = grace + PEER_PROBE_INTERVAL / 2 + STAGGER * u32::try_from(ahead).unwrap_or(0);
        let campaigns = waited >= turn && !suspicion.yields && self.may_campaign_early();
        self.raw.raft.leader_id = raft::INVALID_ID;
        if campaigns {
            // A pre-vote changes no term, so it is repeated with each report.
            #[expect(clippy::disallowed_methods, reason = "`may_campaign_early` upholds P3.4")]
            let _ = self.call(raft::RawNode::campaign);
        }
    }

    /// Ends the suspicion of a leader that has sent a message, or gives way to another candidate.
    pub(super) fn review_suspicion(
        &mut self,
        from: NodeId,
        kind: MessageType,
        message: &RaftMessage,
    ) {
        self.links.suspicion.take_if(|it| it.leader == from);
        let Some(suspicion) = self.links.suspicion.as_mut().filter(|it| !it.yields) else { return };
        let raft = &self.raw.raft;
        // On a slow link, two voters can each ask before the other's request arrives. If both went
        // on, they would split the vote.
        let withdraws = raft.state == StateRole::PreCandidate
            && from < self.id
            && !Bug::EarlyCandidatesSplitVote.is_on();
        suspicion.yields = kind == MessageType::MsgRequestPreVote
            && (raft.state == StateRole::Follower || withdraws)
            && raft.raft_log.is_up_to_date(message.index, message.log_term);
        if suspicion.yields && withdraws {
            self.call(|raw| raw.raft.become_follower(raw.raft.term, raft::INVALID_ID));
        }
    }

    /// Whether the connections to a quorum without `leader` have stayed open. If they broke too,
    /// the likely cause is a proxy that all of them pass through.
    fn has_intact_quorum(&self, leader: NodeId) -> bool {
        let is_intact = |id: &NodeId| {
            let broke = self.links.broken_at.contains_key(id);
            *id != leader && (!broke || Bug::SharedProxyDeposesLeader.is_on())
        };
        self.members.voters().filter(is_intact).count() >= quorum(self.members.voters().count())
    }

    /// The conditions of an election after a timeout (P3.4, P3.9, P5.3, P6.2).
    fn may_campaign_early(&self) -> bool {
        self.raw.raft.promotable()
            && self.election_delay == ElectionDelay::None
            && !self.never_campaign
            && self.is_log_synced()
    }
}
