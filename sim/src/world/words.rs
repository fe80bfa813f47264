//! Checks what a node sends to workers, clients and followers, and what it proposes, at the time
//! that it does so. The recipients act on these messages (S42, S43).

use dtask_core::ask::{Reply, Request};
use dtask_core::consensus::RaftMessage;
use dtask_core::effect::Effect;
use dtask_core::frame::LeaderFrame;
use dtask_core::id::{NodeId, Ticket};
use dtask_core::state::command::entry::EntryRef;

use super::World;
use super::node::NodeHost;
use crate::check::Verdict;
use crate::check::wire::is_leaders_word;

impl World {
    /// Checks a frame to a worker (S33, S42, S43).
    pub(super) fn judge_word_to_worker(&self, who: usize, frame: &LeaderFrame) -> Verdict {
        match frame {
            LeaderFrame::Acknowledged(ranges) if !self.is_mistaken(who) => {
                self.settled.s42_a_worker_may_forget(self.chain.ledger(), ranges)
            }
            LeaderFrame::Open(given) if !self.is_mistaken(who) => {
                let ledger = self.chain.ledger();
                given.iter().try_for_each(|given| {
                    ledger.s33_an_attempt_is_as_its_run_began(given)?;
                    self.nodes[who].offers.s43_what_is_given_fits(ledger, given)
                })
            }
            _ => Ok(()),
        }
    }

    /// Checks the commit index in a message to a follower (S42).
    pub(super) fn judge_word_to_follower(&mut self, who: usize, message: &RaftMessage) -> Verdict {
        if !is_leaders_word(message.kind) {
            return Ok(());
        }
        let term = self.nodes[who].said.term(message.commit);
        let images = self.nodes.iter().map(NodeHost::vouches);
        let members = self.chain.members();
        self.settled.s42_a_follower_may_apply(members, images, message.commit, term)
    }

    /// Checks a reply to a client (S42, S43).
    pub(super) fn judge_word_to_caller(
        &mut self,
        who: usize,
        ticket: Ticket,
        request: &Request,
        reply: &Reply,
    ) -> Verdict {
        if let Request::Dismiss { worker } = request {
            self.nodes[who].offers.dismisses(worker);
        }
        let (host, ledger) = (&self.nodes[who], self.chain.ledger());
        if let Reply::Workers(views) = reply {
            // The reply shows the state when the request arrived, and the node may have applied
            // more since.
            let whole = host.applied == self.chain.len() && host.applied_at < self.at;
            let log = whole.then_some(ledger);
            return host.offers.s43_workers_are_shown_as_they_are(views, log);
        }
        self.told.s42_a_change_is_in_the_log(self.at, request, reply, ledger)?;
        self.settled.s42_a_caller_may_forget(ledger, ticket, request, reply)
    }

    /// Checks the entries that a leader proposes (L12, L13, S23, S43).
    pub(super) fn judge_opens(&mut self, who: usize, effects: &[Effect]) -> Verdict {
        if self.nodes[who].leads_since.is_none() {
            return Ok(());
        }
        let own = Some(NodeId(who as u64 + 1));
        for effect in effects {
            let Effect::Persist(persist) = effect else { continue };
            for step in persist.entries.iter().filter(|entry| entry.conf_change) {
                let images: Vec<_> = self.nodes.iter().map(NodeHost::vouches).collect();
                self.chain.members().s23_who_votes_has_caught_up(&images, &step.data)?;
            }
            for entry in persist.entries.iter().filter(|entry| !entry.conf_change) {
                // The node may be a follower by now, and be writing another leader's entries.
                if self.wire.leader_of(entry.term) == own {
                    for command in
                        EntryRef::parse(&entry.data).iter().flat_map(EntryRef::commands).flatten()
                    {
                        self.probes.cover(&command);
                    }
                    let (host, ledger) = (&mut self.nodes[who], self.chain.ledger());
                    host.offers.s43_attempts_fit_their_workers(self.at, ledger, &entry.data)?;
                    if let Some(driver) = &host.driver {
                        let state = driver.machine().state();
                        host.turns.take(entry, state, ledger, &host.offers)?;
                    }
                }
            }
        }
        Ok(())
    }
}
