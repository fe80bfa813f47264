//! Checks what a node sends to workers, clients and followers, and what it proposes, at the time
//! that it does so. The recipients act on these messages (S42, S43).

use dtask_core::api::{Reply, Request};
use dtask_core::consensus::RaftMessage;
use dtask_core::effect::Effect;
use dtask_core::frame::LeaderFrame;
use dtask_core::id::{NodeId, Ticket, Token};
use dtask_core::state::command::entry::EntryRef;

use super::World;
use super::node::NodeHost;
use crate::check::ledger::FinalStatus;
use crate::check::wire::is_leader_message;
use crate::check::{Verdict, hold};

impl World {
    /// Checks a frame to a worker (S33, S42, S43, S118, S121).
    pub(super) fn check_frame_to_worker(&self, who: usize, frame: &LeaderFrame) -> Verdict {
        match frame {
            LeaderFrame::Acknowledged(ranges) if !self.may_have_diverged(who) => {
                self.settled.s42_report_is_committed(self.chain.ledger(), ranges)
            }
            LeaderFrame::Written(answers) if !self.may_have_diverged(who) => {
                answers.iter().try_for_each(|it| self.chain.ledger().s118_write_is_committed(it))
            }
            LeaderFrame::Open(given) if !self.may_have_diverged(who) => {
                let ledger = self.chain.ledger();
                given.iter().try_for_each(|given| {
                    ledger.s33_assignment_matches(given)?;
                    self.nodes[who].offers.s43_assignment_fits_worker(ledger, given)
                })
            }
            _ => Ok(()),
        }
    }

    /// Checks the commit index in a message to a follower (S42).
    pub(super) fn check_message_to_follower(
        &mut self,
        who: usize,
        message: &RaftMessage,
    ) -> Verdict {
        if !is_leader_message(message.kind) {
            return Ok(());
        }
        let term = self.nodes[who].written.term(message.commit);
        let images = self.nodes.iter().map(NodeHost::durable_image);
        let members = self.chain.members();
        self.settled.s42_commit_index_is_durable(members, images, message.commit, term)
    }

    /// Checks what a node's reply denies or omits (S90, S93), before the API layer handles it.
    pub(super) fn check_denials(&mut self, who: usize, ticket: Ticket, reply: &Reply) -> Verdict {
        let driver = self.nodes[who].driver.as_ref().filter(|_| !self.may_have_diverged(who));
        let Some(applied) = driver.map(|it| it.machine().state().applied_index()) else {
            return Ok(());
        };
        let key = (who, ticket);
        if let Some(call) = self.calls.get_mut(ticket) {
            self.nodes[who].relay.s93_progress_is_shown(call.sent_at, reply)?;
        }
        self.calls.reads.s90_read_was_true(key, reply, applied, self.chain.ledger())?;
        let mut open = std::mem::take(&mut self.chain.intents.open);
        let verdict = open.s90_denied_write_had_no_effect(key, reply, self.chain.ledger());
        self.chain.intents.open = open;
        verdict
    }

    /// Checks a reply to a client (S28, S42).
    pub(super) fn check_reply_to_client(
        &mut self,
        who: usize,
        ticket: Ticket,
        request: &Request,
        reply: &Reply,
    ) -> Verdict {
        if let Request::Dismiss { worker } = request {
            self.nodes[who].offers.on_dismiss(worker);
        }
        let (host, ledger) = (&self.nodes[who], self.chain.ledger());
        if let (Request::Follow { id, .. }, Reply::Output { token: Token(0), .. }) =
            (request, reply)
            && host.applied == self.chain.len()
            && let Some((_, task)) = ledger.find(id)
        {
            let has_run = task.done == Some(FinalStatus::Succeeded) && task.rerun_index == 0;
            let has_run = has_run && task.began.is_some() && task.recurrence().is_none();
            hold!("S28", !has_run, "a reader of {id} is told that it finished without an attempt");
        }
        self.told.s42_a_change_is_in_the_log(self.at, request, reply, ledger)?;
        self.settled.s42_reply_is_committed(ledger, ticket, request, reply)
    }

    /// Checks the entries that a leader proposes (L12, L13, S23, S43), and what it passes on (S93).
    pub(super) fn check_proposals(&mut self, who: usize, effects: &[Effect]) -> Verdict {
        let is_sound = !self.may_have_diverged(who);
        let (term, host) = (self.nodes[who].term(), &mut self.nodes[who]);
        if let Some(node) = host.driver.as_ref().map(|driver| driver.machine()) {
            let term = (is_sound && node.is_leading()).then_some(term);
            host.relay.s93_workers_are_told(term, effects, node.state(), self.chain.ledger())?;
        }
        if self.nodes[who].leads_since.is_none() {
            return Ok(());
        }
        let own = Some(NodeId(who as u64 + 1));
        for effect in effects {
            let Effect::Persist(persist) = effect else { continue };
            for step in persist.entries.iter().filter(|entry| entry.conf_change) {
                let images: Vec<_> = self.nodes.iter().map(NodeHost::durable_image).collect();
                self.chain.members().s23_promoted_learner_has_caught_up(&images, &step.data)?;
            }
            for entry in persist.entries.iter().filter(|entry| !entry.conf_change) {
                // The node may be a follower by now, and be writing another leader's entries.
                if self.wire.leader_of(entry.term) == own {
                    for command in
                        EntryRef::parse(&entry.data).iter().flat_map(EntryRef::commands).flatten()
                    {
                        self.probes.cover(&command);
                        let (host, ledger) = (&mut self.nodes[who], self.chain.ledger());
                        host.relay.s93_checkpoint_is_proposed(&command)?;
                        host.relay.s115_last_progress_is_proposed(&command)?;
                        host.offers.s43_broadcast_names_its_workers(self.at, ledger, &command)?;
                    }
                    let (host, ledger) = (&mut self.nodes[who], self.chain.ledger());
                    if let Some(driver) = &host.driver {
                        let state = driver.machine().state();
                        host.turns.check_entry(entry, state, ledger, &host.offers)?;
                    }
                }
            }
        }
        Ok(())
    }
}
