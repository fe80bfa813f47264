//! What a node has heard from its peers and its disk. From that follow the vitals that it must
//! send (L11) and the peers that its host must connect to (P6.2, P13.6).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use dtask_core::consensus::{Envelope, EnvelopeBody, PeerProgress, Vitals};
use dtask_core::effect::{Effect, PeerAddresses};
use dtask_core::id::NodeId;
use dtask_core::node::{Input, Node};
use dtask_core::time::{Instant, Now, Timestamp};

use super::{NodeTurn, millis};
use crate::check::wire::kind;
use crate::check::{Verdict, Violation, hold};

const INTERVAL: Duration = millis(500);
/// How long a peer's report and a slow sync count.
pub(super) const FRESH: Duration = millis(5_000);
/// Half of the election timeout.
pub(super) const SYNC_MAX: Duration = millis(250);

/// The durations of a node's log writes.
#[derive(Debug, Default)]
pub(super) struct Syncs {
    pub(super) pending: VecDeque<(u64, Instant)>,
    /// The end and duration of each sync that was slower than all later ones.
    slowest: VecDeque<(Instant, Duration)>,
    pub(super) last: [Duration; 3],
    synced_at: Instant,
    was_slow: bool,
    /// The sum of P3.9 at `synced_at`.
    slow_time: Duration,
}

impl Syncs {
    pub(super) fn on_persist(&mut self, now: Instant, n: u64) {
        self.pending.push_back((n, now));
    }

    pub(super) fn on_input(&mut self, now: Instant, input: &Input) {
        let Input::Persisted { n } = input else { return };
        (self.was_slow, self.slow_time) = self.slowness(now);
        self.synced_at = now;
        let took = self.waited(now);
        self.last = [self.last[1], self.last[2], took];
        self.pending.retain(|(asked, _)| asked > n);
        while self.slowest.pop_back_if(|(_, earlier)| *earlier <= took).is_some() {}
        self.slowest.push_back((now, took));
    }

    /// P3.9: whether the pending sync is slow, and the time in slow syncs less that in and after
    /// fast ones, up to 3 s.
    fn slowness(&self, now: Instant) -> (bool, Duration) {
        let start = self.pending.front().map_or(now, |(_, since)| self.synced_at.max(*since));
        let rest = if self.was_slow { Duration::ZERO } else { start.since(self.synced_at) };
        let (sum, sync) = (self.slow_time.saturating_sub(rest), now.since(start));
        match sync > SYNC_MAX {
            true => (true, (sum + sync).min(millis(3_000))),
            false => (false, sum.saturating_sub(sync)),
        }
    }

    pub(super) fn stays_slow(&self, now: Instant) -> bool {
        self.slowness(now) == (true, millis(3_000))
    }

    pub(super) fn waited(&self, now: Instant) -> Duration {
        self.pending.front().map_or(Duration::ZERO, |(_, since)| now.since(*since))
    }

    /// The least and the most that the node may report as its slowest recent sync.
    pub(super) fn bounds(&self, now: Instant) -> [Duration; 2] {
        [FRESH, 3 * FRESH].map(|window| {
            let recent = self.slowest.iter().find(|(end, _)| now.since(*end) < window);
            recent.map_or(Duration::ZERO, |(_, took)| *took).max(self.waited(now))
        })
    }
}

#[derive(Debug, Default)]
pub(super) struct Peer {
    /// Its newest vitals, and when they arrived.
    heard: Option<(Box<Vitals>, Instant)>,
    sent: VecDeque<(u64, Instant)>,
    /// When the newest vitals that it has echoed were sent.
    pub(super) echoed: Option<Instant>,
    /// Its wall clock at an instant.
    clock: Option<(Timestamp, Instant)>,
    /// The newest term in which it has acknowledged entries, and the last of them.
    pub(super) acknowledged: (u64, u64),
    /// When it last answered a heartbeat of the current term.
    pub(super) answered_at: Option<Instant>,
    /// The node's run time when the peer last sent any Raft message.
    pub(super) spoke_at: Option<Duration>,
}

impl Peer {
    pub(super) fn silence(&self, now: Now) -> Option<Duration> {
        self.heard.as_ref().map(|(_, at)| now.mono.since(*at))
    }

    pub(super) fn is_alive(&self, now: Now) -> bool {
        self.silence(now).is_some_and(|silence| silence <= millis(2_000))
    }

    pub(super) fn fresh(&self, now: Now) -> Option<&Vitals> {
        self.heard.as_ref().filter(|(_, at)| now.mono.since(*at) <= FRESH).map(|(it, _)| &**it)
    }

    /// How many microseconds its wall clock is ahead.
    pub(super) fn offset(&self, now: Now) -> Option<i64> {
        let (wall, at) = self.clock.filter(|(_, at)| now.mono.since(*at) <= FRESH)?;
        Some((wall + now.mono.since(at)).as_micros() - now.wall.as_micros())
    }
}

#[derive(Debug, Default)]
pub(super) struct Peers {
    pub(super) syncs: Syncs,
    pub(super) known: BTreeMap<NodeId, Peer>,
    /// The other voters when vitals were last sent, and the first time that there were any.
    pub(super) voters: Vec<NodeId>,
    pub(super) began: Option<Instant>,
    /// The earliest and the latest time for the next vitals.
    due: Option<(Instant, Instant)>,
    /// When the node looks at its members again, after it last sent vitals.
    voters_until: Option<Instant>,
    links: PeerAddresses,
    /// The microseconds by which the node's clock was proven to be behind in its latest turn.
    pub(super) clock_error: i64,
}

impl Peers {
    /// Returns whether the sender is a member, or has joined too recently for the node to know.
    pub(super) fn on_envelope(
        &mut self,
        node: &Node,
        (now, ran): (Instant, Duration),
        envelope: &Envelope,
    ) -> bool {
        let (raft, (from, incarnation)) = (node.consensus(), envelope.from);
        let place = raft.members().get(from);
        if raft.cluster_id().is_none_or(|own| envelope.cluster != Some(own))
            || place.is_some_and(|it| it.incarnation != incarnation)
        {
            return false;
        }
        let peer = self.known.entry(from).or_default();
        if let Some(vitals) = &envelope.vitals {
            let is_replaced = |(old, at): &(Box<Vitals>, Instant)| {
                old.seq < vitals.seq || now.since(*at) > millis(2_000)
            };
            if peer.heard.as_ref().is_none_or(is_replaced) {
                peer.heard = Some((vitals.clone(), now));
            }
            if let Some((seq, held)) = vitals.echo
                && let Some((_, sent)) = peer.sent.iter().find(|(sent, _)| *sent == seq)
            {
                peer.echoed = peer.echoed.max(Some(*sent));
                let round_trip = now.since(*sent).saturating_sub(held);
                if round_trip <= millis(500) {
                    peer.clock = Some((vitals.wall + round_trip / 2, now));
                }
            }
        }
        if let EnvelopeBody::Raft(messages) = &envelope.body {
            for message in messages {
                peer.spoke_at = Some(ran);
                if message.kind == kind::APPEND_RESPONSE && !message.reject {
                    peer.acknowledged = peer.acknowledged.max((message.term, message.index));
                } else if (message.kind, message.term) == (kind::HEARTBEAT_RESPONSE, raft.term()) {
                    peer.answered_at = Some(now);
                }
            }
        }
        place.is_some() || from > raft.members().highest
    }

    /// The known clock offsets of the other voters.
    pub(super) fn offsets(&self, now: Now) -> impl Iterator<Item = i64> {
        self.voters.iter().filter_map(move |id| self.known.get(id)?.offset(now))
    }

    /// Whether another voter responds, and reports a fast disk.
    pub(super) fn has_fast_voter(&self, now: Now) -> bool {
        self.voters.iter().filter_map(|id| self.known.get(id)).any(|peer| {
            peer.silence(now).is_some_and(|silence| silence <= 2 * INTERVAL)
                && peer.offset(now).is_some()
                && peer.fresh(now).is_some_and(|vitals| vitals.sync <= SYNC_MAX)
        })
    }

    /// Compares the node's clock (P6.2) and disk (P3.9) with those of the other voters.
    pub(super) fn assess(&mut self, now: Now) {
        let is_proven = |error: &i64| {
            let beyond = self.offsets(now).filter(|it| it * error.signum() >= error.abs());
            error.abs() > 1_000_000 && 2 * beyond.count() > self.voters.len() + 1
        };
        self.clock_error =
            self.offsets(now).filter(is_proven).max_by_key(|it| it.abs()).unwrap_or(0);
        let mut reports = self.voters.iter().filter_map(|id| self.known.get(id)?.fresh(now));
        if reports.all(|vitals| vitals.sync > SYNC_MAX) {
            self.syncs.slow_time = Duration::ZERO;
        }
    }

    /// The live voters with a correct clock, if the node leads.
    pub(super) fn successors(&self, node: &Node, now: Now) -> impl Iterator<Item = PeerProgress> {
        node.consensus().progress().into_iter().filter(move |peer| {
            let offset = self.known.get(&peer.id).and_then(|it| it.offset(now));
            peer.alive
                && node.consensus().members().voters().any(|id| id == peer.id)
                && offset.is_some_and(|it| (it - self.clock_error).abs() <= 1_000_000)
        })
    }

    /// Returns whether the node has sent its vitals in this turn.
    pub(super) fn check_turn(
        &mut self,
        turn: &NodeTurn<'_>,
        checkpoint: Option<u64>,
    ) -> Result<bool, Violation> {
        let (now, own) = (turn.now, turn.config.id);
        let is_new = turn.before.members.nodes.is_empty();
        let members = if is_new { turn.node.consensus().members() } else { &turn.before.members };
        for effect in turn.effects {
            if let Effect::Links(links) = effect {
                hold!("B4", *links != self.links, "the same peers are published again: {links:?}");
                self.links.clone_from(links);
            }
        }
        let mut told = BTreeSet::new();
        for envelope in turn.sends() {
            let Some(vitals) = &envelope.vitals else { continue };
            hold!("S68", told.insert(envelope.to), "node {} gets vitals twice", envelope.to);
            self.check_vitals(turn, envelope.to, vitals, checkpoint)?;
        }
        if told.is_empty() {
            if members.ids().all(|id| id == own) {
                self.due = Some((now.mono, now.mono + INTERVAL));
                // A node that is alone sends nothing, but still notices that its voters are gone.
                if self.voters_until.is_some_and(|until| now.mono >= until) {
                    self.voters.clear();
                }
            }
            let is_late = self.due.is_none_or(|(_, latest)| now.mono >= latest);
            hold!("L16", !is_late, "node {own} sends no vitals, which are due at {:?}", self.due);
            return Ok(false);
        }
        let is_early = self.due.is_some_and(|(earliest, _)| now.mono < earliest);
        hold!("S68", !is_early, "node {own} sends vitals before {:?}", self.due);
        let is_starting = self.began.is_none_or(|began| now.mono.since(began) < millis(2_000))
            && self.offsets(now).count() < self.voters.len();
        let next = now.mono + if is_starting { millis(100) } else { INTERVAL };
        (self.due, self.voters_until) = (Some((next, next)), Some(next));
        self.voters = members.voters().filter(|id| *id != own).collect();
        self.began = self.began.or((!self.voters.is_empty()).then_some(now.mono));

        self.known.retain(|id, peer| members.contains(*id) || peer.fresh(now).is_some());
        let peers = members.ids().filter(|id| *id != own).chain(self.known.keys().copied());
        let peers: BTreeSet<NodeId> = peers.collect();
        hold!("L16", told == peers, "node {own} sends vitals to {told:?}, not to {peers:?}");
        if !turn.has_applied() {
            self.check_links(turn)?;
        }
        Ok(true)
    }

    fn check_vitals(
        &mut self,
        turn: &NodeTurn<'_>,
        to: NodeId,
        vitals: &Vitals,
        checkpoint: Option<u64>,
    ) -> Verdict {
        let (now, peer) = (turn.now, self.known.entry(to).or_default());
        let [least, most] = self.syncs.bounds(now.mono);
        let echo = peer.fresh(now).map(|heard| heard.seq).zip(peer.silence(now));
        let newest = vitals.checkpoints.first().map(|it| it.index);
        hold!(
            "L11",
            vitals.wall == now.wall
                && vitals.grpc == turn.config.addresses.grpc
                && peer.sent.back().is_none_or(|(seq, _)| *seq < vitals.seq)
                && vitals.echo.filter(|(_, held)| *held <= FRESH) == echo
                && (least..=most).contains(&vitals.sync)
                && (newest == checkpoint || turn.has_applied()),
            "{vitals:?} should have the echo {echo:?}, a sync of {least:?} to {most:?} and the \
             checkpoint {checkpoint:?}"
        );
        if peer.sent.len() == 8 {
            peer.sent.pop_front();
        }
        peer.sent.push_back((vitals.seq, now.mono));
        let who = turn.config.id.0 as usize - 1;
        let mut checkpoints = vitals.checkpoints.iter().filter(|_| turn.world.is_sound);
        checkpoints.try_for_each(|it| {
            turn.world.chain.s6_equal_index_equal_digest(who, it.index, it.digest)
        })
    }

    /// A peer's own report of its address comes first, then the replicated and the configured one.
    fn check_links(&self, turn: &NodeTurn<'_>) -> Verdict {
        let (own, members) = (turn.config.id, turn.node.consensus().members());
        let heard =
            self.known.iter().filter_map(|(id, it)| Some((*id, &*it.fresh(turn.now)?.grpc)));
        let logged = members.ids().filter_map(|id| Some((id, turn.node.state().addresses(id)?.0)));
        let configured = turn.config.peers.iter().map(|(id, address)| (*id, &**address));
        let configured =
            configured.filter(|(id, _)| members.contains(*id) || !members.contains(own));
        let mut links = PeerAddresses::new();
        for (id, address) in heard.chain(logged).chain(configured).filter(|(id, _)| *id != own) {
            let addresses = links.entry(id).or_default();
            if !addresses.contains(&address.into()) {
                addresses.push(address.into());
            }
        }
        hold!("L16", links == self.links, "node {own} publishes {:?}, not {links:?}", self.links);
        Ok(())
    }
}
