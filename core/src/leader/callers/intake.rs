//! Callers' questions that only the leader answers, and what only it knows about a task: whether
//! any worker could run it.

use alloc::boxed::Box;
use alloc::sync::Arc;

use super::admission::{Asked, Share};
use super::follow;
use crate::ask::{Rejection, Reply};
use crate::effect::Effect;
use crate::frame::LeaderFrame;
use crate::id::{InstanceId, RecordRef, Serial, Ticket, Token};
use crate::leader::{Leader, firing};
use crate::machine::Outbox;
use crate::pass::Asker;
use crate::spec::NewTask;
use crate::state::State;
use crate::state::view::{TaskStatus, TaskView, WaitCode, WaitView};
use crate::time::Now;

/// P9.5: whether so much waits for history that new work is refused.
pub fn is_full_of_history(state: &State, outbox_bytes_max: u64) -> bool {
    state.outbox_bytes() > outbox_bytes_max / 4 * 3
}

impl Leader {
    /// Takes new tasks in.
    pub fn submit(
        &mut self,
        ticket: Ticket,
        (tasks, retry): (alloc::vec::Vec<NewTask>, bool),
        by: Option<&Arc<Asker>>,
        state: &State,
        out: &mut Outbox<Effect>,
    ) {
        let reply = match self.outbox_bound(state) {
            Some(full) => Some(Reply::Rejected(full)),
            None => self.admission.submit(ticket, (tasks, retry), by, self.share()),
        };
        if let Some(reply) = reply {
            out.push(Effect::Answer { ticket, reply });
        }
    }

    /// Takes a wish for a change in. A cancel is never refused for load: it frees more than it
    /// takes (P8.4).
    pub fn change(&mut self, asked: Asked, state: &State, out: &mut Outbox<Effect>) {
        let ticket = asked.ticket;
        if asked.mutation.adds_work()
            && let Some(full) = self.outbox_bound(state)
        {
            let reply = Reply::Rejected(full);
            out.push(Effect::Answer { ticket, reply });
            return;
        }
        if let Some(reply) = self.admission.change(asked, self.share()) {
            out.push(Effect::Answer { ticket, reply });
        }
    }

    /// What new work may weigh beside what is already on its way (P8.4).
    const fn share(&self) -> Share {
        Share { taken: self.in_flight_bytes + self.ready_bytes, max: self.terms.inflight_bytes_max }
    }

    /// P9.5: above three quarters of the outbox's bound new work is refused; fires, reports and
    /// cancels go on.
    fn outbox_bound(&self, state: &State) -> Option<Rejection> {
        let (bytes, max) = (state.outbox_bytes(), self.terms.outbox_bytes_max);
        if !is_full_of_history(state, max) {
            return None;
        }
        let what = alloc::format!(
            "the history backlog is {} KiB, and new work is accepted only below 75% of {} KiB; \
             check the history database with `dtask cluster doctor`",
            bytes >> 10,
            max >> 10
        );
        Some(Rejection::Full { what: what.into(), retry_after_ms: 1_000 })
    }

    /// Begins to relay an attempt's live output to a reader.
    pub fn follow(
        &mut self,
        (ticket, id, token, place): (Ticket, &str, Option<Token>, (u64, bool)),
        state: &State,
        out: &mut Outbox<Effect>,
    ) {
        let not_live = Effect::Answer { ticket, reply: Reply::missing(id, state) };
        let Some(task) = state.find(id) else { return out.push(not_live) };
        let Some(view) = state.task_brief(task) else { return out.push(not_live) };
        let run = view.last_run.as_ref().and_then(|run| state.live_run(task, run.run));
        let of = if token.is_some() { task } else { run.unwrap_or(task) };
        // Whole, each would come with its result and the graph of its steps.
        let attempts = state.attempt_briefs(of, |_| false);
        let attempt = match token {
            Some(token) => attempts.into_iter().find(|attempt| attempt.token == token),
            None => attempts.into_iter().next_back(),
        };
        match (attempt, run) {
            (Some(attempt), _) if attempt.outcome.is_some() => {
                let tail = bytes::Bytes::copy_from_slice(state.tail_of(attempt.token));
                out.push(follow::last_piece(ticket, attempt.token, &tail, place));
            }
            (Some(attempt), _) => {
                let token = attempt.token;
                let Some(open) = state.open_attempt(token) else { return out.push(not_live) };
                self.follow.watch(ticket, open.target, token, place);
                self.tell_of_readers(token, open.instance);
            }
            (None, Some(run)) if token.is_none() && !view.status.is_terminal() => {
                self.follow.wait(ticket, run, place);
            }
            (None, _) => out.push(not_live),
        }
    }

    /// Tells the worker of an attempt who reads it.
    pub(in crate::leader) fn tell_of_readers(&mut self, token: Token, instance: InstanceId) {
        let Some(session) = self.sessions.of(instance) else { return };
        for frame in self.follow.signs(token) {
            self.sessions.send(session, frame);
        }
    }

    /// An attached reader has everything before `offset`.
    pub fn taken(&mut self, ticket: Ticket, offset: u64) {
        let news = self.follow.taken(ticket, offset);
        self.tell_worker(news);
    }

    /// A caller has gone.
    pub fn abandon(&mut self, ticket: Ticket) {
        let news = self.follow.abandon(ticket);
        self.tell_worker(news);
    }

    fn tell_worker(&mut self, news: Option<(Token, LeaderFrame)>) {
        let Some((token, frame)) = news else { return };
        let instance = self.leases.lease(token).map(|lease| lease.instance);
        if let Some(session) = instance.and_then(|instance| self.sessions.of(instance)) {
            self.sessions.send(session, frame);
        }
    }

    /// Connected workers.
    pub fn workers(&self, now: Now) -> Reply {
        Reply::Workers(self.sessions.views(now.mono))
    }

    /// Lets the connected workers of a name finish and end.
    pub fn dismiss(&mut self, now: Now, name: &str) -> Reply {
        self.sessions.dismiss(name);
        let mut workers = self.sessions.views(now.mono);
        workers.retain(|worker| worker.connected && *worker.name == *name);
        Reply::Workers(workers)
    }

    /// A task as callers see it, with the wait reasons that only the leader knows.
    pub fn task_view(&self, task: RecordRef, state: &State) -> Option<Box<TaskView>> {
        let mut view = Box::new(state.task_view(task)?);
        self.explain(&mut view);
        Some(view)
    }

    /// How many schedules wait for a leader with a newer program.
    pub fn schedules_left(&self) -> u64 {
        self.firing.left() as u64
    }

    /// Fills in why a ready task is not running (S27), or a due schedule does not fire.
    pub fn explain(&self, view: &mut TaskView) {
        // A pause or a limit comes before whatever workers lack.
        if view.wait.as_ref().is_some_and(|wait| wait.code.is_wished()) {
            return;
        }
        if self.firing.leaves(Serial(view.serial))
            && let Some(recurrence) = &view.recurrence
            && view.status == TaskStatus::Waiting
        {
            view.wait = Some(WaitView {
                code: WaitCode::UnknownCalendar,
                message: firing::unknown(&recurrence.rule),
                since: view.next_run_at.unwrap_or(view.updated_at),
                until: None,
                position: None,
            });
            return;
        }
        if view.status != TaskStatus::Ready || !self.has_time_to_look() {
            return;
        }
        let profile = &view.profile;
        let (code, message) = self.lack(&profile.queue, &profile.kind, &profile.conditions().needs);
        let since = view.updated_at;
        view.wait = Some(WaitView { code, message, since, until: None, position: None });
    }
}
