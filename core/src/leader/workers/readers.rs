//! Connects clients that follow an attempt's live output to the worker that runs it (P7.9).

use super::Workers;
use super::follow::{self, ReaderPosition};
use crate::api::Reply;
use crate::effect::Effect;
use crate::frame::LeaderFrame;
use crate::id::{InstanceId, RecordRef, Ticket, Token};
use crate::machine::Outbox;
use crate::state::State;

impl Workers {
    pub(crate) fn follow(
        &mut self,
        ticket: Ticket,
        id: &str,
        token: Option<Token>,
        position: ReaderPosition,
        state: &State,
        out: &mut Outbox<Effect>,
    ) {
        let not_live = Effect::Reply { ticket, reply: Reply::missing(id, state) };
        let Some(task) = state.find(id) else { return out.push(not_live) };
        let Some(view) = state.task_brief(task) else { return out.push(not_live) };
        let run = view.last_run.as_ref().and_then(|run| state.live_run(task, run.run));
        let of = if token.is_some() { task } else { run.unwrap_or(task) };
        // Full views would copy each attempt's result and step graph.
        let attempts = state.attempt_briefs(of, |_| false);
        let attempt = match token {
            Some(token) => attempts.into_iter().find(|attempt| attempt.token == token),
            None => attempts.into_iter().next_back(),
        };
        match (attempt, run) {
            (Some(attempt), _) if attempt.outcome.is_some() => {
                let tail = bytes::Bytes::copy_from_slice(state.tail_of(attempt.token));
                out.push(follow::final_chunk(ticket, attempt.token, &tail, position));
            }
            (Some(attempt), _) => {
                let token = attempt.token;
                let Some(open) = state.open_attempt(token) else { return out.push(not_live) };
                self.output.watch(ticket, open.target, token, position);
                self.send_subscriptions(token, open.instance);
            }
            (None, Some(run)) if token.is_none() && !view.status.is_terminal() => {
                self.output.wait(ticket, run, position);
            }
            (None, _) => out.push(not_live),
        }
    }

    /// Asks an attempt's worker for the output that its readers need.
    pub(super) fn send_subscriptions(&mut self, token: Token, instance: InstanceId) {
        let Some(session) = self.sessions.id_of(instance) else { return };
        for frame in self.output.subscriptions(token) {
            self.sessions.send(session, frame);
        }
    }

    pub(crate) fn on_output_consumed(&mut self, ticket: Ticket, offset: u64) {
        let update = self.output.on_consumed(ticket, offset);
        self.send_to_attempt(update);
    }

    pub(crate) fn abandon(&mut self, ticket: Ticket) {
        let update = self.output.abandon(ticket);
        self.send_to_attempt(update);
    }

    fn send_to_attempt(&mut self, update: Option<(Token, LeaderFrame)>) {
        let Some((token, frame)) = update else { return };
        let instance = self.leases.lease(token).map(|lease| lease.instance);
        if let Some(session) = instance.and_then(|instance| self.sessions.id_of(instance)) {
            self.sessions.send(session, frame);
        }
    }

    pub(in crate::leader) fn on_run_finished(&mut self, run: RecordRef, out: &mut Outbox<Effect>) {
        self.output.finished(run, out);
    }
}
