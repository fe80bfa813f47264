//! A node campaigns only with a cause (S68), and does so when it has one (L16).

use std::collections::BTreeMap;
use std::time::Duration;

use dtask_core::consensus::{Envelope, EnvelopeBody, RaftRole};
use dtask_core::id::NodeId;
use dtask_core::node::Node;
use dtask_core::time::Instant;

use super::peers::{Peers, SYNC_MAX};
use super::{NodeTurn, millis};
use crate::check::wire::kind;
use crate::check::{Verdict, hold};

#[derive(Debug, Default)]
pub(super) struct Elections {
    /// When the latest append or heartbeat of the current term arrived.
    heard_at: Option<Instant>,
    /// The same, for the latest one after which a Raft tick has passed.
    led_at: Option<Instant>,
    /// The sender of that message, and when its address first refused a connection since then.
    leader: Option<(NodeId, Option<Instant>)>,
    /// For how long it had been refusing them, if it did so in this turn (P3.10).
    refused_for: Option<Duration>,
    /// How often each peer has started, by its latest vitals.
    starts: BTreeMap<NodeId, u64>,
    /// The leader has restarted since its latest append or heartbeat (P3.10).
    has_leader_restarted: bool,
    /// The latest term in which a leader has told this node to campaign.
    asked_in: Option<u64>,
    /// The node had a wrong clock in its previous turn.
    had_wrong_clock: bool,
    /// It certainly had a slow disk then, and knew a voter with a fast one (P3.9).
    had_slower_disk: bool,
    /// The run time from which nothing has kept the node from campaigning.
    free_since: Duration,
    /// The term that it must leave once its log is synced, because its leader has told it to.
    must_leave: Option<u64>,
}

impl Elections {
    pub(super) fn on_envelope(
        &mut self,
        node: &Node,
        (now, ran): (Instant, Duration),
        envelope: &Envelope,
    ) {
        if let Some(starts) = envelope.vitals.as_ref().map(|vitals| vitals.seq >> 32) {
            let from = envelope.from.0;
            let is_leader = node.consensus().leader() == Some(from)
                || self.leader.is_some_and(|(leader, _)| leader == from);
            let is_new = self.starts.insert(from, starts).is_some_and(|before| before < starts);
            self.has_leader_restarted |= is_leader && is_new;
        }
        let EnvelopeBody::Raft(messages) = &envelope.body else { return };
        for message in messages.iter().filter(|it| it.kind == kind::TIMEOUT_NOW) {
            let is_led = self.heard_at.is_some_and(|at| now.since(at) < millis(300));
            self.must_leave = is_led.then_some(message.term);
        }
        for message in messages.iter().filter(|it| it.term >= node.consensus().term()) {
            self.free_since = ran;
            match message.kind {
                kind::APPEND | kind::HEARTBEAT => {
                    (self.heard_at, self.leader) = (Some(now), Some((envelope.from.0, None)));
                    self.has_leader_restarted = false;
                }
                kind::TIMEOUT_NOW => self.asked_in = self.asked_in.max(Some(message.term)),
                _ => {}
            }
        }
    }

    pub(super) fn on_refusal(&mut self, now: Instant, peer: NodeId) {
        if let Some((_, since)) = self.leader.as_mut().filter(|(leader, _)| *leader == peer) {
            self.refused_for = Some(now.since(*since.get_or_insert(now)));
        }
    }

    pub(super) fn check_turn(&mut self, turn: &NodeTurn<'_>, peers: &Peers) -> Verdict {
        let (now, before, own) = (turn.now.mono, turn.before.role, turn.config.id);
        let leader_is_dead = self.refused_for.take().is_some_and(|span| span > millis(100))
            || self.has_leader_restarted;
        if (before.role, turn.role.role) == (RaftRole::Follower, RaftRole::Candidate)
            && self.asked_in < Some(before.term)
        {
            // An unfit node lets the others try, for 8 election timeouts or for 2.
            let (since, least) = match (self.had_wrong_clock, self.had_slower_disk) {
                (true, _) => (self.led_at, 4_000),
                (false, true) => (self.led_at, 1_000),
                (false, false) if leader_is_dead => (None, 0),
                (false, false) => (self.heard_at, 450),
            };
            let waited = since.map(|at| now.since(at));
            let is_due = waited.is_none_or(|waited| waited >= millis(least)) && !turn.has_diverged;
            hold!("S68", is_due, "node {own} campaigns after {waited:?}, not {least} ms");
        }
        let has_ticked = |at: &Instant| (millis(50)..millis(400)).contains(&now.since(*at));
        if turn.role.leader.is_some() {
            self.led_at = self.heard_at.filter(has_ticked).or(self.led_at);
        }
        let (has_wrong_clock, [least, most]) = (peers.clock_error != 0, peers.syncs.bounds(now));
        let has_fast_voter = peers.has_fast_voter(turn.now);
        self.had_wrong_clock = has_wrong_clock;
        self.had_slower_disk = least > SYNC_MAX && has_fast_voter;
        let may_wait = turn.role.role != RaftRole::Follower
            || has_wrong_clock
            || most > SYNC_MAX && has_fast_voter
            || turn.has_diverged
            || !peers.syncs.pending.is_empty()
            || peers.began.is_none_or(|began| now.since(began) < millis(2_000));
        if may_wait {
            self.free_since = turn.ran;
        }
        let waited = turn.ran - self.free_since;
        hold!("L16", waited <= millis(1_200), "node {own} does not campaign for {waited:?}");
        // Raft ignores that request while a membership change is committed and not applied.
        let is_free = turn.node.consensus().members().changes == 0 && !turn.has_diverged;
        let term = self.must_leave.take_if(|_| peers.syncs.pending.is_empty()).filter(|_| is_free);
        hold!("L16", term != Some(turn.role.term), "node {own} ignores a leadership transfer");
        Ok(())
    }
}
