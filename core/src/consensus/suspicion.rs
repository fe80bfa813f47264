//! Replaces a leader whose process has died, without waiting for the election timeout (P3.10).
//!
//! The host reports each connection that a peer's address refuses while no stream from that peer is
//! open. A follower that keeps getting such reports about its leader *suspects* it:
//!
//! 1. After [`GRACE`] it forgets the leader, so that it grants pre-votes to others.
//! 2. A little later, in the order of node ids, it asks for pre-votes itself.
//!
//! A leader that restarts at once refuses too few connections for that. But a restarted process no
//! longer leads, so a follower that hears of the restart takes both steps without the delay.
//!
//! A quorum must therefore agree before a term begins, and one broken link changes nothing. Until
//! a restart is known, each step needs a new report, and any message from the leader ends the
//! suspicion. Safety does not depend on any of this, because no read or lease relies on the time
//! that an election takes.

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
    /// When this node forgets the leader.
    forgets_at: Instant,
    /// When it asks for pre-votes.
    campaigns_at: Instant,
    /// The leader's process has restarted. Ticks then replace the reports.
    has_restarted: bool,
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
        if self.suspect(now, peer, tick).is_some() && self.has_intact_quorum(peer) {
            self.act_on_suspicion(now);
        }
    }

    /// Handles the news that the process of `peer` has restarted. Upholds L31.
    pub(super) fn restarted(&mut self, now: Instant, peer: NodeId, tick: Duration) {
        let turn = now + self.head_starts(peer);
        if let Some(suspicion) = self.suspect(now, peer, tick) {
            (suspicion.has_restarted, suspicion.forgets_at) = (true, now);
            suspicion.campaigns_at = suspicion.campaigns_at.min(turn);
            self.act_on_suspicion(now);
        }
    }

    /// Continues to replace a leader that has restarted. Call it after each tick.
    pub(super) fn follow_restart(&mut self, now: Instant) {
        let term = self.raw.raft.term;
        if self.links.suspicion.as_ref().is_some_and(|it| it.has_restarted && it.term == term) {
            self.act_on_suspicion(now);
        }
    }

    /// The suspicion of `peer` in this term, which begins now if that is the leader.
    fn suspect(&mut self, now: Instant, peer: NodeId, tick: Duration) -> Option<&mut Suspicion> {
        let raft = &self.raw.raft;
        let term = raft.term;
        self.links.suspicion.take_if(|it| it.term != term);
        if self.links.suspicion.is_none() && raft.leader_id == peer.0 {
            let left = self.election_ticks.saturating_sub(raft.election_elapsed + 1);
            let grace = if Bug::ReloadDeposesLeader.is_on() { Duration::ZERO } else { GRACE };
            self.links.suspicion = Some(Suspicion {
                leader: peer,
                term,
                forgets_at: now + grace,
                // The first voter waits for one more report, by which time the others have had theirs.
                campaigns_at: now + grace + PEER_PROBE_INTERVAL / 2 + self.head_starts(peer),
                has_restarted: false,
                until: now + tick * u32::try_from(left).unwrap_or(0),
                yields: false,
            });
        }
        self.links.suspicion.as_mut().filter(|it| it.leader == peer)
    }

    /// How long this node lets the voters with lower ids try to replace `leader`.
    fn head_starts(&self, leader: NodeId) -> Duration {
        let ahead = self.members.voters().filter(|id| *id != leader && *id < self.id).count();
        STAGGER * u32::try_from(ahead).unwrap_or(0)
    }

    fn act_on_suspicion(&mut self, now: Instant) {
        let is_due = |it: &&Suspicion| (it.forgets_at..it.until).contains(&now);
        let Some(suspicion) = self.links.suspicion.as_ref().filter(is_due) else { return };
        let campaigns =
            now >= suspicion.campaigns_at && !suspicion.yields && self.may_campaign_early();
        self.raw.raft.leader_id = raft::INVALID_ID;
        if campaigns {
            // A pre-vote changes no term, so it is repeated with each report or tick.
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
        // A leader that has restarted still votes.
        let leads = matches!(
            kind,
            MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot
        );
        self.links.suspicion.take_if(|it| it.leader == from && (leads || !it.has_restarted));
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
