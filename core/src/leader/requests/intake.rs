//! The leader's entry points for submits and mutations, and the wait reasons that only it knows.

use alloc::boxed::Box;

use super::admission::{InflightQuota, PendingMutation, Submission};
use crate::api::{Limit, Rejection, Reply, Requester};
use crate::effect::Effect;
use crate::fair_queue::Principal;
use crate::id::{RecordRef, Serial, Ticket};
use crate::leader::{Leader, firing};
use crate::machine::Outbox;
use crate::state::State;
use crate::state::view::{TaskStatus, TaskView, WaitCode, WaitView};

/// P9.5: whether the history backlog is so large that new work is refused.
pub fn is_history_backlog_full(state: &State, outbox_bytes_max: u64) -> bool {
    state.outbox_bytes() > outbox_bytes_max / 4 * 3
}

impl Leader {
    pub fn submit(
        &mut self,
        ticket: Ticket,
        submission: Submission,
        by: Requester,
        state: &State,
        out: &mut Outbox<Effect>,
    ) {
        let reply = match self.history_backpressure(state) {
            Some(full) => Some(Reply::Rejected(full)),
            None => self.admission.submit(ticket, submission, by, self.inflight_quota()),
        };
        if let Some(reply) = reply {
            out.push(Effect::Reply { ticket, reply });
        }
    }

    /// Admits a mutation for the next plan, because it has already waited in the backlog.
    pub fn mutate(&mut self, pending: PendingMutation, state: &State, out: &mut Outbox<Effect>) {
        self.mutate_for(None, pending, state, out);
    }

    /// Admits a mutation, or replies with a rejection. A cancel is never refused or queued for
    /// load, because it frees more than it uses (P8.4).
    pub fn mutate_for(
        &mut self,
        principal: Option<&Principal>,
        pending: PendingMutation,
        state: &State,
        out: &mut Outbox<Effect>,
    ) {
        let ticket = pending.ticket;
        if pending.mutation.adds_work()
            && let Some(full) = self.history_backpressure(state)
        {
            out.push(Effect::reject(ticket, full));
            return;
        }
        if let Some(reply) = self.admission.mutate(pending, principal, self.inflight_quota()) {
            out.push(Effect::Reply { ticket, reply });
        }
    }

    /// Whether requests wait for the budget although Raft has accepted every planned entry.
    pub fn waits_for_budget(&self) -> bool {
        self.awake && self.admission.has_backlog() && !self.pipeline.has_queued()
    }

    const fn inflight_quota(&self) -> InflightQuota {
        InflightQuota { used: self.pipeline.bytes(), max: self.config.inflight_bytes_max }
    }

    /// P9.5: new work is refused above 75% of the backlog limit. Fire times, reports and cancels
    /// continue.
    fn history_backpressure(&self, state: &State) -> Option<Rejection> {
        let (bytes, max) = (state.outbox_bytes(), self.config.outbox_bytes_max);
        if !is_history_backlog_full(state, max) {
            return None;
        }
        let what = alloc::format!(
            "the history backlog is {} KiB, and new work is accepted only below 75% of {} KiB; \
             check the history database with `dtask cluster doctor`",
            bytes >> 10,
            max >> 10
        );
        Some(Rejection::Full {
            limit: Limit::HistoryBacklog,
            what: what.into(),
            retry_after_ms: 1_000,
        })
    }

    /// A task's view, including the wait reasons that only the leader knows.
    pub fn task_view(&self, task: RecordRef, state: &State) -> Option<Box<TaskView>> {
        let mut view = Box::new(state.task_view(task)?);
        self.explain(&mut view, state);
        Some(view)
    }

    /// The number of due schedules whose time zone this binary does not know.
    pub fn blocked_schedules(&self) -> u64 {
        self.firing.blocked_count() as u64
    }

    /// Adds the reason why a ready task is not running (S27), or why a due schedule does not fire.
    pub fn explain(&self, view: &mut TaskView, state: &State) {
        // A pause or a limit takes precedence over a lack of workers.
        if view.wait.as_ref().is_some_and(|wait| wait.code.is_intentional()) {
            return;
        }
        if self.firing.is_blocked(Serial(view.serial))
            && let Some(recurrence) = &view.recurrence
            && view.status == TaskStatus::Waiting
        {
            view.wait = Some(WaitView {
                code: WaitCode::UnknownCalendar,
                message: firing::unknown(recurrence, state),
                since: view.next_run_at.unwrap_or(view.updated_at),
                until: None,
                position: None,
            });
            return;
        }
        if view.status != TaskStatus::Ready || !self.workers.sessions().may_scan() {
            return;
        }
        // A run that has begun keeps its queue, type and requirements when its task is edited.
        let task = state.find(&view.id).filter(|task| task.serial.0 == view.serial);
        let run = task.and_then(|task| state.queued_run_of(task));
        let profile = run.and_then(|run| state.profile_of(run)).unwrap_or(&view.profile);
        let needs = run.and_then(|run| self.dispatcher.needs_of(state, run));
        let needs = needs.as_ref().unwrap_or(&profile.conditions().needs);
        let (code, message) = self.wait_reason(&profile.queue, &profile.kind, needs);
        let since = view.updated_at;
        view.wait = Some(WaitView { code, message, since, until: None, position: None });
    }
}
