//! A node campaigns, promotes a learner and gives up leadership only with a cause (S68), and does so
//! when it has one (L16).

use std::collections::BTreeMap;
use std::time::Duration;

use dtask_core::consensus::{ConfChangeEntry, Envelope, EnvelopeBody, MembershipChange, RaftRole};
use dtask_core::effect::{LogEvent, UnfitReason};
use dtask_core::id::NodeId;
use dtask_core::node::{Input, Node};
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
    /// The latest term in which a leader has told this node to campaign.
    asked_in: Option<u64>,
    /// The node certainly had a wrong clock or a slow disk in its previous turn.
    was_unfit: bool,
    /// The run time from which nothing has kept the node from campaigning.
    free_since: Duration,
    transferred_at: Option<Instant>,
    /// The run times at which it last told a follower to campaign, and at which it had to.
    handed_over_at: Option<Duration>,
    must_hand_over_at: Option<Duration>,
    /// When each learner first had entries and recent vitals under this leader.
    learners: BTreeMap<NodeId, Instant>,
}

impl Elections {
    pub(super) fn on_envelope(
        &mut self,
        node: &Node,
        (now, ran): (Instant, Duration),
        envelope: &Envelope,
    ) {
        let EnvelopeBody::Raft(messages) = &envelope.body else { return };
        for message in messages.iter().filter(|it| it.term >= node.consensus().term()) {
            self.free_since = ran;
            match message.kind {
                kind::APPEND | kind::HEARTBEAT => self.heard_at = Some(now),
                kind::TIMEOUT_NOW => self.asked_in = self.asked_in.max(Some(message.term)),
                _ => {}
            }
        }
    }

    /// A leader that shuts down hands over at once if its followers are alive and have its log.
    pub(super) fn on_input(&mut self, node: &Node, ran: Duration, input: &Input) {
        let raft = node.consensus();
        if matches!(input, Input::Shutdown)
            && node.is_leading()
            && raft.members().voters().count() > 1
            && raft.progress().iter().all(|it| it.alive && it.match_index == raft.last_index())
        {
            self.must_hand_over_at = Some(ran);
        }
    }

    pub(super) fn check_turn(&mut self, turn: &NodeTurn<'_>, peers: &Peers) -> Verdict {
        let (now, before, own) = (turn.now.mono, turn.before.role, turn.config.id);
        if (before.role, turn.role.role) == (RaftRole::Follower, RaftRole::Candidate)
            && self.asked_in < Some(before.term)
        {
            // An unfit node lets the others try for 8 election timeouts.
            let (since, least) =
                if self.was_unfit { (self.led_at, 4_000) } else { (self.heard_at, 450) };
            let waited = since.map(|at| now.since(at));
            let is_due = waited.is_none_or(|waited| waited >= millis(least)) && !turn.has_diverged;
            hold!("S68", is_due, "node {own} campaigns after {waited:?}, not {least} ms");
        }
        let has_ticked = |at: &Instant| (millis(50)..millis(400)).contains(&now.since(*at));
        if turn.role.leader.is_some() {
            self.led_at = self.heard_at.filter(has_ticked).or(self.led_at);
        }
        let (has_wrong_clock, [least, most]) =
            (peers.has_wrong_clock(turn.now), peers.syncs.bounds(now));
        self.was_unfit = has_wrong_clock || least > SYNC_MAX;
        let may_wait = turn.role.role != RaftRole::Follower
            || has_wrong_clock
            || most > SYNC_MAX
            || turn.has_diverged
            || !peers.syncs.pending.is_empty()
            || peers.began.is_none_or(|began| now.since(began) < millis(2_000));
        if may_wait {
            self.free_since = turn.ran;
        }
        let waited = turn.ran - self.free_since;
        hold!("L16", waited <= millis(1_200), "node {own} does not campaign for {waited:?}");
        self.check_transfers(turn, has_wrong_clock)?;
        self.s68_learner_is_steady(turn, peers)
    }

    fn check_transfers(&mut self, turn: &NodeTurn<'_>, has_wrong_clock: bool) -> Verdict {
        for note in turn.notes() {
            let LogEvent::TransferringLeadership { to, why } = note else { continue };
            let pause =
                self.transferred_at.replace(turn.now.mono).map(|at| turn.now.mono.since(at));
            let has_cause = match why {
                UnfitReason::Clock => has_wrong_clock,
                UnfitReason::State => turn.has_diverged,
                // `check/slow_disk.rs` and `check/members.rs` cover these.
                UnfitReason::Disk | UnfitReason::Removed => true,
            };
            hold!(
                "S68",
                has_cause && pause.is_none_or(|pause| pause >= millis(3_000)),
                "leadership goes to node {to} for {why:?}, {pause:?} after the previous transfer"
            );
        }
        let hands_over = |envelope: &Envelope| matches!(&envelope.body, EnvelopeBody::Raft(all) if all.iter().any(|it| it.kind == kind::TIMEOUT_NOW));
        if turn.sends().any(hands_over) {
            self.handed_over_at = Some(turn.ran);
        }
        // An earlier transfer can still be in progress.
        if let Some(at) = self.must_hand_over_at.take().filter(|_| turn.leads()) {
            let is_done = self.handed_over_at.is_some_and(|sent| sent + millis(700) >= at);
            hold!("L16", is_done, "a leader shuts down without transferring its leadership");
        }
        Ok(())
    }

    /// P13.5: a learner gets a free seat only after it has kept up for 5 s.
    fn s68_learner_is_steady(&mut self, turn: &NodeTurn<'_>, peers: &Peers) -> Verdict {
        if !turn.node.is_leading() {
            self.learners.clear();
            return Ok(());
        }
        let members = turn.node.consensus().members();
        for (id, peer) in members.learners().filter_map(|id| Some((id, peers.known.get(&id)?))) {
            let is_alive = peer.silence(turn.now).is_some_and(|it| it <= millis(2_000));
            if is_alive && peer.acknowledged > (turn.role.term, 0) {
                self.learners.entry(id).or_insert(turn.now.mono);
            }
        }
        let changes = turn.proposals().filter(|entry| entry.conf_change);
        for change in changes.filter_map(|entry| ConfChangeEntry::decode(&entry.data)) {
            let MembershipChange::Promote(id) = change.change else { continue };
            let steady = self.learners.get(&id).map(|since| turn.now.mono.since(*since));
            hold!(
                "S68",
                steady >= Some(millis(5_000)) && members.voters().count() < members.seats as usize,
                "node {id} is promoted after {steady:?} in {members:?}"
            );
        }
        Ok(())
    }
}
