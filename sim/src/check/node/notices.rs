//! What a node must tell its leader, its host and its operator (L11, L16, S62), and the replies that
//! depend only on the node itself (S67).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dtask_core::api::{Reply, Request};
use dtask_core::consensus::{EnvelopeBody, RaftRole};
use dtask_core::effect::{Effect, LogEvent, Topic};
use dtask_core::id::{NodeId, Ticket};
use dtask_core::node::{Input, Node};
use dtask_core::spec::StrictDedup;
use dtask_core::state::AttemptEvent;
use dtask_core::time::Instant;

use super::{NodeTurn, millis};
use crate::check::{Verdict, hold};

#[derive(Debug, Default)]
pub(super) struct Notices {
    /// When the node last announced itself to its current leader.
    announced_at: Option<Instant>,
    /// Since when it knows that the log lacks its address or levels, in a settled cluster.
    unlisted_since: Duration,
    /// Its address and levels were replicated in the previous turn.
    was_listed: bool,
    /// The newest unstored change that a reader has asked this follower for in this turn.
    wanted: Option<u64>,
    strict_dedup: StrictDedup,
    checks_chosen_ids: bool,
    /// The term and leader that it has last logged as a follower.
    following: (u64, Option<NodeId>),
    split_at: Option<Instant>,
    /// The attempts that had been opened and closed in the previous turn.
    attempts: (u64, u64),
    is_stopping: bool,
    /// The requests that have had no reply, and whether each is a stream with several.
    unanswered: BTreeMap<Ticket, bool>,
    /// The requests that are dropped if the client leaves, and whether they must be refused.
    pending: BTreeMap<Ticket, bool>,
    /// The requests that were abandoned in this turn, and before it.
    abandoned: (Vec<Ticket>, BTreeSet<Ticket>),
}

impl Notices {
    pub(super) fn on_input(&mut self, node: &Node, input: &Input) {
        match input {
            Input::HistoryWanted { change }
                if (node.state().stored() + 1..=node.state().changes()).contains(change) =>
            {
                self.wanted = self.wanted.max(Some(*change));
            }
            Input::Shutdown => self.is_stopping = true,
            Input::Request { ticket, request, .. } => {
                self.unanswered.insert(*ticket, matches!(request, Request::Follow { .. }));
                self.abandoned.0.retain(|other| other != ticket);
                self.abandoned.1.remove(ticket);
                let is_refused = match request {
                    Request::Submit(_) | Request::Mutate(_) if self.is_stopping => true,
                    Request::Members(_) | Request::Transfer { .. } => self.is_stopping,
                    Request::Wait { .. } | Request::Backup | Request::Barrier => false,
                    _ => return,
                };
                self.pending.insert(*ticket, is_refused);
            }
            Input::Abandon { ticket } if self.pending.remove(ticket).is_some() => {
                self.abandoned.0.push(*ticket);
            }
            _ => {}
        }
    }

    pub(super) fn check_turn(&mut self, turn: &NodeTurn<'_>) -> Verdict {
        self.check_messages_to_leader(turn)?;
        self.check_events(turn)?;
        for effect in turn.effects {
            let (Effect::Reply { ticket, .. } | Effect::SendBackup { ticket, .. }) = effect else {
                continue;
            };
            hold!("B1", !self.abandoned.1.contains(ticket), "abandoned request {ticket} was kept");
            let is_stream = self.unanswered.get(ticket) == Some(&true);
            let is_first = is_stream || self.unanswered.remove(ticket).is_some();
            hold!("S67", is_first, "request {ticket} gets a second reply: {effect:?}");
            if let (Some(true), Effect::Reply { reply, .. }) = (self.pending.remove(ticket), effect)
            {
                let is_refused = matches!(reply, Reply::Rejected(_) | Reply::Joined(_));
                hold!("S67", is_refused, "a node that is shutting down replies {reply:?}");
            }
        }
        self.abandoned.1.extend(self.abandoned.0.drain(..));
        Ok(())
    }

    fn check_messages_to_leader(&mut self, turn: &NodeTurn<'_>) -> Verdict {
        let (now, own, state) = (turn.now.mono, turn.config.id, turn.node.state());
        let leader = turn.before.role.leader.filter(|leader| *leader != own);
        let is_due =
            !self.was_listed && self.announced_at.is_none_or(|at| now.since(at) >= millis(3_000));
        let sent = turn.sends().find(|it| matches!(it.body, EnvelopeBody::Announce(_)));
        let (sent, due) = (sent.map(|it| it.to), leader.filter(|_| is_due));
        // A leader that was lost and found within one turn gets another announcement.
        hold!(
            "L16",
            sent == due || sent == leader && !self.was_listed,
            "node {own} announces itself to {sent:?}, not {due:?}"
        );
        self.announced_at = sent.map(|_| now).or(self.announced_at);
        self.announced_at.take_if(|_| turn.role.leader != turn.before.role.leader);
        let wanted = self.wanted.take().zip(leader);
        let asked = turn.sends().find_map(|envelope| match envelope.body {
            EnvelopeBody::HistoryWanted { change } => Some((change, envelope.to)),
            _ => None,
        });
        hold!("L20", asked == wanted, "node {own} asks its leader for {asked:?}, not {wanted:?}");

        let is_listed = |it: &dtask_core::member::NodeInfo| {
            it.grpc == turn.config.addresses.grpc && it.levels == turn.config.levels
        };
        self.was_listed = state.member(own).is_some_and(is_listed);
        let is_member = turn.node.consensus().members().contains(own) && turn.role.leader.is_some();
        if self.was_listed || !(is_member && turn.world.has_settled && turn.world.is_sound) {
            self.unlisted_since = turn.ran;
        }
        let waited = turn.ran - self.unlisted_since;
        hold!("L16", waited <= millis(8_000), "the log lacks the address or levels of node {own}");
        Ok(())
    }

    fn check_events(&mut self, turn: &NodeTurn<'_>) -> Verdict {
        let (now, state, mut counted) = (turn.now.mono, turn.node.state(), (0, 0));
        for note in turn.notes() {
            match note {
                LogEvent::Following { term, leader } => self.following = (*term, *leader),
                LogEvent::StrictDedup(setting) => self.strict_dedup.clone_from(setting),
                LogEvent::ChosenIdsChecked(it) => self.checks_chosen_ids = *it,
                LogEvent::Attempts(samples) => {
                    let ends = samples
                        .iter()
                        .filter(|it| matches!(it.event, AttemptEvent::Finished { .. }));
                    counted.1 = ends.count() as u64;
                    counted.0 = samples.len() as u64 - counted.1;
                }
                _ => {}
            }
        }
        let attempts =
            (state.attempts_opened(), state.attempts_opened() - state.attempts_running());
        let before = std::mem::replace(&mut self.attempts, attempts);
        if turn.leads() {
            let new = (attempts.0 - before.0, attempts.1 - before.1);
            hold!("S62", counted == new, "a leader counts {counted:?} of {new:?} starts and ends");
        }
        let role = turn.role;
        let is_logged = self.following == (role.term, role.leader)
            || self.following == (0, role.leader)
            || role.role == RaftRole::Leader
            || turn.has_diverged;
        hold!("L11", is_logged, "a node logs {:?} as {role:?}", self.following);
        let is_told = self.strict_dedup == state.quotas().strict_dedup;
        hold!("L16", is_told, "the host still enforces {:?}", self.strict_dedup);
        let is_told = self.checks_chosen_ids == state.checks_chosen_ids();
        hold!("L16", is_told, "the host does not know whether chosen ids are checked");
        if turn.warns(Topic::NoMajority) {
            let is_new = self.split_at.replace(now).is_none_or(|at| now.since(at) >= millis(3_000));
            hold!("L11", is_new && !turn.world.is_sound, "a split is reported that has not begun");
        }
        Ok(())
    }
}
