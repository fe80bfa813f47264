//! Decides whether this node is fit to lead, and which voter should lead instead.
//!
//! An unfit node still votes and replicates, and it leads if no other node can. It only delays its
//! elections and transfers leadership to a fitter voter. These rules can therefore cost time, but a
//! live quorum always elects a leader.

use core::time::Duration;

use super::clocks;
use super::digests::DigestChecker;
use super::disk::SyncLatency;
use super::vitals::{LocalVitals, PeerVitals};
use crate::consensus::{Consensus, ElectionDelay, Envelope, EnvelopeBody, PeerProgress, RaftRole};
use crate::effect::{Effect, LogEvent, UnfitReason};
use crate::id::NodeId;
use crate::machine::Outbox;
use crate::seeded_bugs::Bug;
use crate::time::{Instant, Now, Timestamp};

/// The minimum time between automatic leadership transfers. Nothing is proposed during one.
const TRANSFER_INTERVAL: Duration = Duration::from_secs(3);

/// What this node knows about the clock, disk and state of itself and of each peer.
#[derive(Debug)]
pub(super) struct Fitness {
    vitals: PeerVitals,
    syncs: SyncLatency,
    digests: DigestChecker,
    /// Microseconds to add to this node's wall clock. Zero unless the clock is proven wrong (P6.2).
    clock_error: i64,
    next_transfer_at: Instant,
}

impl Fitness {
    pub(super) fn new(vitals: PeerVitals, digests: DigestChecker) -> Self {
        Self {
            vitals,
            syncs: SyncLatency::default(),
            digests,
            clock_error: 0,
            next_transfer_at: Instant::default(),
        }
    }

    pub(super) const fn vitals(&self) -> &PeerVitals {
        &self.vitals
    }

    pub(super) const fn set_own_history(&mut self, epoch: u64) {
        self.vitals.set_own_history(epoch);
    }

    pub(super) const fn syncs(&self) -> &SyncLatency {
        &self.syncs
    }

    pub(super) const fn syncs_mut(&mut self) -> &mut SyncLatency {
        &mut self.syncs
    }

    pub(super) const fn digests(&self) -> &DigestChecker {
        &self.digests
    }

    pub(super) const fn digests_mut(&mut self) -> &mut DigestChecker {
        &mut self.digests
    }

    /// Returns whether the peers are due to be sent vitals in this turn.
    pub(super) fn begin_turn(&mut self, now: Now, own: NodeId, consensus: &Consensus) -> bool {
        self.vitals.begin_turn(now, own, consensus.members())
    }

    /// Updates the clock correction. An unfit node then delays its elections, or transfers leadership.
    pub(super) fn assess(&mut self, now: Now, consensus: &mut Consensus, out: &mut Outbox<Effect>) {
        let (mut ahead, voters) = self.vitals.clocks(now);
        self.clock_error = clocks::correction(&mut ahead, voters);
        let sync_max = sync_max(consensus);
        self.syncs.excuse_if(|| self.vitals.are_all_disks_slow(now, sync_max));
        let is_slow = self.syncs.slowest(now.mono) > sync_max;
        let is_unsure = self.clock_error != 0 || !self.vitals.is_settled(now);
        consensus.set_election_delay(
            if is_unsure || is_slow && Bug::SlowVotersDeferToEachOther.is_on() {
                ElectionDelay::Long
            } else if is_slow && self.vitals.has_fast_voter(now, sync_max) {
                // After a stall of a disk that all nodes share, there is nobody to wait for.
                ElectionDelay::Short
            } else {
                ElectionDelay::None
            },
        );
        let why = if self.digests.has_diverged() {
            UnfitReason::State
        } else if self.clock_error != 0 {
            UnfitReason::Clock
        } else if self.syncs.stays_slow(now.mono, sync_max) {
            UnfitReason::Disk
        } else {
            return;
        };
        if consensus.role() == RaftRole::Leader {
            self.try_transfer(now, why, consensus, out);
        }
    }

    /// Transfers leadership, unless a transfer was tried recently. Returns `false` if there is no fit
    /// successor: leadership then stays, because it would only move back and forth.
    pub(super) fn try_transfer(
        &mut self,
        now: Now,
        why: UnfitReason,
        consensus: &mut Consensus,
        out: &mut Outbox<Effect>,
    ) -> bool {
        if now.mono < self.next_transfer_at {
            return true;
        }
        let Some(to) = self.successor(now, why, consensus) else { return false };
        if consensus.transfer_leader(Some(to)) {
            self.next_transfer_at = now.mono + TRANSFER_INTERVAL;
            out.push(Effect::Note(LogEvent::TransferringLeadership { to, why }));
        }
        true
    }

    pub(super) fn take_vitals(
        &mut self,
        now: Now,
        envelope: &mut Envelope,
        consensus: &mut Consensus,
    ) {
        if let Some(vitals) = envelope.vitals.take() {
            let hears = consensus.is_from_member(envelope);
            // If the envelope has Raft messages, its sender may already lead again.
            let is_empty = matches!(&envelope.body, EnvelopeBody::Raft(it) if it.is_empty());
            if hears && is_empty && self.vitals.shows_restart(envelope.from.0, &vitals) {
                consensus.restarted(now, envelope.from.0);
            }
            // P13.4: a node may not know that it was removed, so its address is kept to tell it.
            if hears || consensus.was_removed(envelope.from, envelope.cluster) {
                self.vitals.record(now, envelope.from.0, &vitals);
            }
            if hears {
                self.digests.record_peer(envelope.from.0, &vitals.checkpoints);
            }
        }
    }

    pub(super) const fn uncorrected(&self, at: Timestamp) -> Timestamp {
        at.plus_micros(-self.clock_error)
    }

    /// The time for new entries: this node's clock, corrected towards the voters' median (P6.2).
    pub(super) fn corrected(&self, now: Now) -> Now {
        let error = if Bug::WrongClockStampsEntries.is_on() { 0 } else { self.clock_error };
        Now { mono: now.mono, wall: now.wall.plus_micros(error) }
    }

    pub(super) fn attach_vitals(&mut self, now: Now, grpc: &str, envelope: &mut Envelope) {
        if matches!(envelope.body, EnvelopeBody::Raft(_)) && self.vitals.is_due(envelope.to) {
            let (checkpoints, sync) = (self.digests.outgoing(), self.syncs.slowest(now.mono));
            let rest = LocalVitals { checkpoints, sync, grpc: grpc.into() };
            envelope.vitals = self.vitals.outgoing(now, envelope.to, rest).map(Into::into);
        }
    }

    /// Sends vitals to the due peers that got no Raft message in this turn.
    pub(super) fn send_remaining_vitals(
        &mut self,
        now: Now,
        grpc: &str,
        consensus: &Consensus,
        out: &mut Outbox<Effect>,
    ) {
        while let Some(to) = self.vitals.next_due_peer() {
            let mut envelope = consensus.empty_envelope(to);
            self.attach_vitals(now, grpc, &mut envelope);
            out.push(Effect::Send(envelope.into()));
        }
    }

    /// The most up-to-date live voter that is known not to have the problem `why`.
    pub(super) fn successor(
        &self,
        now: Now,
        why: UnfitReason,
        consensus: &Consensus,
    ) -> Option<NodeId> {
        let peers = consensus.progress();
        let fit = peers.iter().filter(|peer| self.is_eligible(now, peer, why, consensus));
        let best = fit.max_by_key(|peer| (peer.match_index, core::cmp::Reverse(peer.id)));
        best.map(|peer| peer.id)
    }

    pub(super) fn is_fit(
        &self,
        now: Now,
        id: NodeId,
        why: UnfitReason,
        consensus: &Consensus,
    ) -> bool {
        let peers = consensus.progress();
        peers.iter().any(|peer| peer.id == id && self.is_eligible(now, peer, why, consensus))
    }

    fn is_eligible(
        &self,
        now: Now,
        peer: &PeerProgress,
        why: UnfitReason,
        consensus: &Consensus,
    ) -> bool {
        let off = self.vitals.clock_offset(now, peer.id).map(|ahead| ahead - self.clock_error);
        let clock = off.is_some_and(|off| off.abs() <= clocks::TOLERANCE);
        // A peer that has acknowledged entries before this node has synced them has a faster disk.
        let disk = self.vitals.has_fast_disk(now, peer.id, sync_max(consensus))
            && peer.match_index > consensus.durable_index();
        let fit = match why {
            UnfitReason::State => true,
            UnfitReason::Clock | UnfitReason::Removed => clock && !self.digests.differs(peer.id),
            UnfitReason::Disk => clock && disk && !self.digests.differs(peer.id),
        };
        is_voter(consensus, peer.id) && peer.alive && fit
    }
}

pub(super) fn is_voter(consensus: &Consensus, id: NodeId) -> bool {
    consensus.members().get(id).is_some_and(|place| place.votes)
}

/// The longest fsync that is acceptable on a leader (P3.9).
pub(super) fn sync_max(consensus: &Consensus) -> Duration {
    consensus.election_timeout() / 2
}
