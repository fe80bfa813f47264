//! The leader's entry points for submits and mutations, and the wait reasons that only it knows.

use alloc::boxed::Box;
use alloc::sync::Arc;

use super::admission::{Asked, Share};
use crate::ask::{Rejection, Reply};
use crate::effect::Effect;
use crate::id::{RecordRef, Serial, Ticket};
use crate::leader::{Leader, firing};
use crate::machine::Outbox;
use crate::pass::Asker;
use crate::spec::NewTask;
use crate::state::State;
use crate::state::view::{TaskStatus, TaskView, WaitCode, WaitView};

/// P9.5: whether the history backlog is so large that new work is refused.
pub fn is_full_of_history(state: &State, outbox_bytes_max: u64) -> bool {
    state.outbox_bytes() > outbox_bytes_max / 4 * 3
}

impl Leader {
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

    /// Admits a mutation, or replies with a rejection. A cancel is never refused for load, because
    /// it frees more than it uses (P8.4).
    pub fn change(&mut self, asked: Asked, state: &State, out: &mut Outbox<Effect>) {
        let ticket = asked.ticket;
        if asked.mutation.adds_work()
            && let Some(full) = self.outbox_bound(state)
        {
            out.push(Effect::reject(ticket, full));
            return;
        }
        if let Some(reply) = self.admission.change(asked, self.share()) {
            out.push(Effect::Answer { ticket, reply });
        }
    }

    const fn share(&self) -> Share {
        Share { taken: self.pipeline.bytes(), max: self.terms.inflight_bytes_max }
    }

    /// P9.5: new work is refused above 75% of the backlog limit. Fire times, reports and cancels
    /// continue.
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

    /// A task's view, including the wait reasons that only the leader knows.
    pub fn task_view(&self, task: RecordRef, state: &State) -> Option<Box<TaskView>> {
        let mut view = Box::new(state.task_view(task)?);
        self.explain(&mut view);
        Some(view)
    }

    /// The number of due schedules whose time zone this binary does not know.
    pub fn schedules_left(&self) -> u64 {
        self.firing.left() as u64
    }

    /// Adds the reason why a ready task is not running (S27), or why a due schedule does not fire.
    pub fn explain(&self, view: &mut TaskView) {
        // A pause or a limit takes precedence over a lack of workers.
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
        if view.status != TaskStatus::Ready || !self.workers.sessions().may_scan() {
            return;
        }
        let profile = &view.profile;
        let (code, message) = self.lack(&profile.queue, &profile.kind, &profile.conditions().needs);
        let since = view.updated_at;
        view.wait = Some(WaitView { code, message, since, until: None, position: None });
    }
}
