//! The health data sent with Raft messages: clock, fsync latency, digests, address and history
//! database.
//!
//! Clock offsets are measured as in NTP. The peer echoes each message's sequence number, and the
//! round-trip time bounds the error. A delayed message gives no sample instead of a wrong one.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::time::Duration;

use crate::consensus::{DigestCheckpoint, Membership, Vitals};
use crate::id::NodeId;
use crate::limits::NODES_MAX;
use crate::time::{Instant, Now, Timestamp};

/// The interval between messages to a peer. One in 10 must arrive to keep a sample fresh.
const INTERVAL: Duration = Duration::from_millis(500);
/// The interval after startup while some voter's clock is unknown, because an election is near.
const STARTUP_INTERVAL: Duration = Duration::from_millis(100);
/// How long a starting node waits for every voter's clock before it campaigns normally.
const SETTLED_AFTER: Duration = Duration::from_secs(2);
/// How long a sample is valid. In the worst case, this determines how long a cluster has no leader.
const SAMPLE_TTL: Duration = Duration::from_secs(5);
/// A peer that has been silent for longer is treated as dead.
const ALIVE_TIMEOUT: Duration = Duration::from_secs(2);
/// Slower round trips give no clock sample. The error is at most half of this.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(500);
/// How many send times are kept per peer: enough for a round trip plus the peer's own interval.
const SENT_KEPT: usize = 8;
/// The bits of a sequence number above these count the sender's starts.
const SEQUENCE_BITS: u32 = 32;

/// The latest vitals from each peer, and the schedule for sending this node's own.
#[derive(Debug)]
pub(super) struct PeerVitals {
    sequence: u64,
    due: Instant,
    /// When the other voters were first known.
    began: Option<Instant>,
    due_peers: Vec<NodeId>,
    voters: Vec<NodeId>,
    peers: BTreeMap<NodeId, PeerSamples>,
    /// The epoch of this node's history database, once the host has reported it.
    history: Option<u64>,
}

#[derive(Debug, Default)]
struct PeerSamples {
    /// The sequence numbers sent to the peer, with their send times.
    sent: VecDeque<(u64, Instant)>,
    /// The newest sequence number from the peer, and when it arrived.
    heard: Option<(u64, Instant)>,
    /// The send time of the newest message that the peer has echoed.
    echoed: Option<Instant>,
    /// How often the peer's process has started, by its newest message.
    starts: Option<u64>,
    /// The peer's estimated wall clock at a local instant.
    clock: Option<(Timestamp, Instant)>,
    /// The peer's slowest recent fsync, and when that report arrived.
    sync: Option<(Duration, Instant)>,
    grpc: Box<str>,
    /// The epoch of the peer's history database.
    history: Option<u64>,
}

impl PeerSamples {
    fn is_heard(&self, now: Now) -> bool {
        self.heard.is_some_and(|(_, at)| now.mono.since(at) <= SAMPLE_TTL)
    }
}

/// This node's vitals other than its clock.
#[derive(Debug, Default)]
pub(super) struct LocalVitals {
    /// Digest checkpoints, newest first (P5.3).
    pub(super) checkpoints: Vec<DigestCheckpoint>,
    /// The slowest recent fsync (P3.9).
    pub(super) sync: Duration,
    /// This node's gRPC address (P13.6).
    pub(super) grpc: Box<str>,
}

impl PeerVitals {
    /// `life` counts the node's starts, so that sequence numbers keep rising across restarts.
    pub(super) const fn new(life: u64) -> Self {
        Self {
            sequence: life << SEQUENCE_BITS,
            due: Instant::from_micros(0),
            began: None,
            due_peers: Vec::new(),
            voters: Vec::new(),
            peers: BTreeMap::new(),
            history: None,
        }
    }

    /// Begins a turn, and returns whether the peers are due to be sent vitals.
    pub(super) fn begin_turn(&mut self, now: Now, own: NodeId, members: &Membership) -> bool {
        if now.mono < self.due {
            return false;
        }
        self.due = now.mono + if self.is_settled(now) { INTERVAL } else { STARTUP_INTERVAL };
        self.due_peers = members.ids().filter(|id| *id != own).collect();
        // A non-member also gets vitals while it is heard. It may have joined or been removed
        // without one side knowing.
        self.peers.retain(|id, peer| members.contains(*id) || peer.is_heard(now));
        self.due_peers.extend(self.peers.keys().filter(|id| !members.contains(**id)));
        self.voters = members.voters().filter(|id| *id != own).collect();
        if self.began.is_none() && !self.voters.is_empty() {
            self.began = Some(now.mono);
        }
        true
    }

    /// Whether every voter's clock is known, or the startup wait is over. A node that led before
    /// then could put a wrong time on its entries.
    pub(super) fn is_settled(&self, now: Now) -> bool {
        let waited = self.began.is_some_and(|began| now.mono.since(began) >= SETTLED_AFTER);
        waited || self.voters.iter().all(|voter| self.clock_offset(now, *voter).is_some())
    }

    pub(super) fn is_due(&self, to: NodeId) -> bool {
        self.due_peers.contains(&to)
    }

    /// The vitals to send to `to`, or `None` if it is not due for them.
    pub(super) fn outgoing(&mut self, now: Now, to: NodeId, rest: LocalVitals) -> Option<Vitals> {
        let place = self.due_peers.iter().position(|id| *id == to)?;
        self.due_peers.remove(place);
        self.sequence += 1;
        let peer = self.peers.entry(to).or_default();
        peer.sent.push_back((self.sequence, now.mono));
        if peer.sent.len() > SENT_KEPT {
            peer.sent.pop_front();
        }
        let echo = peer.heard.map(|(mark, at)| (mark, now.mono.since(at)));
        let LocalVitals { checkpoints, sync, grpc } = rest;
        let (seq, history) = (self.sequence, self.history);
        Some(Vitals { wall: now.wall, seq, echo, checkpoints, sync, grpc, history })
    }

    pub(super) fn next_due_peer(&self) -> Option<NodeId> {
        self.due_peers.first().copied()
    }

    /// Whether `vitals` are the first from a new process of a known peer.
    pub(super) fn shows_restart(&self, from: NodeId, vitals: &Vitals) -> bool {
        let starts = self.peers.get(&from).and_then(|peer| peer.starts);
        starts.is_some_and(|starts| starts < vitals.seq >> SEQUENCE_BITS)
    }

    pub(super) fn record(&mut self, now: Now, from: NodeId, vitals: &Vitals) {
        if self.peers.len() >= NODES_MAX && !self.peers.contains_key(&from) {
            return;
        }
        let peer = self.peers.entry(from).or_default();
        peer.starts = peer.starts.max(Some(vitals.seq >> SEQUENCE_BITS));
        // Duplicate and late messages are ignored. Lower numbers count again after a silence,
        // because a copy of the peer's disk may have run elsewhere in between.
        let is_newer = |(mark, at)| mark < vitals.seq || now.mono.since(at) > ALIVE_TIMEOUT;
        if peer.heard.is_none_or(is_newer) {
            peer.heard = Some((vitals.seq, now.mono));
            peer.sync = Some((vitals.sync, now.mono));
            peer.grpc.clone_from(&vitals.grpc);
            peer.history = vitals.history;
        }
        let Some((mark, age)) = vitals.echo else { return };
        let Some(&(_, sent)) = peer.sent.iter().find(|(asked, _)| *asked == mark) else { return };
        peer.echoed = peer.echoed.max(Some(sent));
        let both_ways = now.mono.since(sent).saturating_sub(age);
        if both_ways <= ROUND_TRIP_MAX {
            peer.clock = Some((vitals.wall + both_ways / 2, now.mono));
        }
    }

    /// How many microseconds a peer's wall clock is ahead of this node's, if that is known.
    pub(super) fn clock_offset(&self, now: Now, peer: NodeId) -> Option<i64> {
        let (wall, at) = self.peers.get(&peer)?.clock?;
        let age = now.mono.since(at);
        let theirs = (wall + age).as_micros();
        (age <= SAMPLE_TTL).then(|| theirs.saturating_sub(now.wall.as_micros()))
    }

    /// Whether the peer was heard within [`ALIVE_TIMEOUT`], which tolerates several lost messages.
    pub(super) fn is_alive(&self, now: Now, peer: NodeId) -> bool {
        let heard = self.peers.get(&peer).and_then(|peer| peer.heard);
        heard.is_some_and(|(_, at)| now.mono.since(at) <= ALIVE_TIMEOUT)
    }

    pub(super) fn silence(&self, now: Now, peer: NodeId) -> Option<Duration> {
        self.peers.get(&peer)?.heard.map(|(_, at)| now.mono.since(at))
    }

    /// Whether the peer was heard once, but not within [`SAMPLE_TTL`].
    pub(super) fn has_fallen_silent(&self, now: Now, peer: NodeId) -> bool {
        self.peers.get(&peer).is_some_and(|peer| peer.heard.is_some() && !peer.is_heard(now))
    }

    /// Whether the peer has echoed a message that was sent at or after `since`.
    pub(super) fn has_echoed(&self, peer: NodeId, since: Instant) -> bool {
        self.peers.get(&peer).is_some_and(|peer| peer.echoed >= Some(since))
    }

    /// Whether the peer was heard very recently and also receives this node's messages.
    pub(super) fn is_responsive(&self, now: Now, peer: NodeId) -> bool {
        let heard = self.peers.get(&peer).and_then(|peer| peer.heard);
        heard.is_some_and(|(_, at)| now.mono.since(at) <= 2 * INTERVAL)
            && self.clock_offset(now, peer).is_some()
    }

    pub(super) fn recent_addresses(&self, now: Now) -> impl Iterator<Item = (NodeId, &str)> {
        let heard = self.peers.iter().filter(move |(_, peer)| peer.is_heard(now));
        heard.map(|(id, peer)| (*id, &*peer.grpc))
    }

    pub(super) const fn set_own_history(&mut self, epoch: u64) {
        self.history = Some(epoch);
    }

    pub(super) const fn own_history(&self) -> Option<u64> {
        self.history
    }

    /// The epoch of the history database that a peer has last reported.
    pub(super) fn history_of(&self, peer: NodeId) -> Option<u64> {
        self.peers.get(&peer)?.history
    }

    /// A peer's slowest recent fsync, if its report is fresh.
    pub(super) fn sync(&self, now: Now, peer: NodeId) -> Option<Duration> {
        let (sync, at) = self.peers.get(&peer)?.sync?;
        (now.mono.since(at) <= SAMPLE_TTL).then_some(sync)
    }

    /// Whether a responsive peer reports that none of its recent fsyncs took longer than `max`.
    pub(super) fn has_fast_disk(&self, now: Now, peer: NodeId, max: Duration) -> bool {
        self.is_responsive(now, peer) && self.sync(now, peer).is_some_and(|sync| sync <= max)
    }

    /// Whether any other voter [has a fast disk](Self::has_fast_disk).
    pub(super) fn has_fast_voter(&self, now: Now, max: Duration) -> bool {
        self.voters.iter().any(|voter| self.has_fast_disk(now, *voter, max))
    }

    /// Whether no other voter is known to have a disk whose fsyncs take at most `max`.
    pub(super) fn are_all_disks_slow(&self, now: Now, max: Duration) -> bool {
        self.voters.iter().all(|voter| self.sync(now, *voter).is_none_or(|sync| sync > max))
    }

    /// The known clock offsets of the other voters, and the total number of voters.
    pub(super) fn clocks(&self, now: Now) -> (Vec<i64>, usize) {
        let known = self.voters.iter().filter_map(|voter| self.clock_offset(now, *voter));
        (known.collect(), self.voters.len() + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Incarnation;

    const US: NodeId = NodeId(1);
    const THEM: NodeId = NodeId(2);

    fn at(millis: u64, wall: i64) -> Now {
        Now {
            mono: Instant::from_micros(millis * 1_000),
            wall: Timestamp::from_micros(wall * 1_000),
        }
    }

    fn members() -> Membership {
        Membership::from_founders(&[US, THEM].map(|id| (id, Incarnation(id.0))))
    }

    /// Sends vitals at 1,000 ms. The peer echoes them after `held` ms with its clock at `wall`, and
    /// the echo arrives at `heard`.
    fn answered(wall: i64, held: u64, heard: u64) -> PeerVitals {
        let mut vitals = PeerVitals::new(1);
        vitals.begin_turn(at(1_000, 0), US, &members());
        let asked =
            vitals.outgoing(at(1_000, 1_000), THEM, LocalVitals::default()).expect("it is due");
        let answer = Vitals {
            wall: at(0, wall).wall,
            seq: 7,
            echo: Some((asked.seq, Duration::from_millis(held))),
            ..Vitals::default()
        };
        vitals.record(at(heard, heard as i64), THEM, &answer);
        vitals
    }

    #[test]
    fn half_of_the_round_trip_is_added() {
        // 40 ms in transit and 300 ms at the peer, whose clock is 10 s ahead.
        let vitals = answered(11_320, 300, 1_340);
        assert_eq!(vitals.clock_offset(at(1_340, 1_340), THEM), Some(10_000_000));
    }

    #[test]
    fn delayed_message_gives_no_sample() {
        let vitals = answered(11_000, 300, 1_900);
        assert_eq!(vitals.clock_offset(at(1_900, 1_900), THEM), None);
    }

    #[test]
    fn a_step_of_our_own_clock_is_seen_at_once() {
        let vitals = answered(1_170, 300, 1_340);
        assert_eq!(vitals.clock_offset(at(2_000, 2_000), THEM), Some(-150_000));
        assert_eq!(vitals.clock_offset(at(2_000, 62_000), THEM), Some(-60_150_000));
    }

    #[test]
    fn a_sample_is_forgotten_after_five_seconds() {
        let vitals = answered(1_320, 300, 1_340);
        assert!(vitals.clock_offset(at(6_340, 6_340), THEM).is_some());
        assert_eq!(vitals.clock_offset(at(6_341, 6_341), THEM), None);
    }

    #[test]
    fn echo_from_before_a_restart_is_ignored() {
        let mut vitals = PeerVitals::new(2);
        vitals.begin_turn(at(1_000, 0), US, &members());
        vitals.outgoing(at(1_000, 1_000), THEM, LocalVitals::default());
        let answer = Vitals { echo: Some(((1 << 32) + 1, Duration::ZERO)), ..Vitals::default() };
        vitals.record(at(1_001, 1_001), THEM, &answer);
        assert_eq!(vitals.clock_offset(at(1_001, 1_001), THEM), None);
    }
}
