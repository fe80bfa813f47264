//! Models what the API layer adds to a request. If a task has finished and left memory, it reads
//! history and repeats the request with the result (P8.5). It also supplies the outcomes of
//! upstream tasks and of a workflow's steps.

use bytes::Bytes;
use dtask_core::api::{ArchivedTask, Mutation, Rejection, Reply, Request};
use dtask_core::id::{RunNumber, Ticket};
use dtask_core::spec::workflows::steps;
use dtask_core::spec::{ArchivedUpstreams, Profile, UpstreamOutcome, UpstreamResult};
use dtask_core::state::view::TaskView;
use dtask_core::state::{RerunKind, RunInput};

use super::World;
use super::config::around;
use super::event::SimEvent;
use super::handlers::result_of;
use super::trace::Probe;
use crate::check::Verdict;

/// How often history is read for one request. Other commands can overtake each read.
pub(super) const READS_MAX: u32 = 3;
/// The duration of a read. A slow one lets other commands come in between.
pub(super) const READ_MICROS: u64 = 3_000;
pub(super) const SLOW_READ_MICROS: u64 = 4_000_000;

impl World {
    /// Handles a reply that the task is not in memory. Returns the reply for the client, or `None`
    /// if the request is repeated with the task's row.
    pub(super) fn retry_with_history(
        &mut self,
        node: usize,
        ticket: Ticket,
        (stored, ended): (u64, u64),
    ) -> Option<Reply> {
        let Some(call) = self.calls.get_mut(ticket) else { return Some(history_unavailable()) };
        let mut request = call.request.clone();
        let Request::Mutate(
            Mutation::Trigger { id, past, .. }
            | Mutation::Delete { id, past, .. }
            | Mutation::Resume { id, past, .. },
        ) = &mut request
        else {
            return Some(Reply::NotLive { stored, ended });
        };
        // P8.6: a database that is unavailable or behind proves nothing.
        let behind = self.history.down_until > self.at || self.history.through() < stored;
        if behind || call.history_reads == READS_MAX {
            self.probes.hit(Probe::EdgeHistoryAway);
            return Some(history_unavailable());
        }
        call.history_reads += 1;
        let forwarded = call.via.is_some();
        let Some(row) = self.history.task(id).filter(|row| !row.deleted) else {
            return Some(Reply::Rejected(Rejection::NotFound { id: id.clone() }));
        };
        let before_gap = self.history.gaps().any(|gap| gap.to > row.number);
        // If there is a gap, the task's end may be lost permanently.
        if !row.view.status.is_terminal() && !before_gap {
            return Some(history_unavailable());
        }
        *past = Some(Box::new(ArchivedTask { view: row.view.clone(), as_of: ended, before_gap }));
        let slow = self.rng.history.chance(1, 6);
        let time = if slow { SLOW_READ_MICROS } else { READ_MICROS };
        let at = self.at + 1 + around(&mut self.rng.history, time);
        self.probes.hit(Probe::EdgeReadHistory);
        self.note(node as u32 + 1, "API reads history", [ticket.0, stored, ended]);
        self.agenda.push(at, SimEvent::Request(node, ticket, Box::new(request), forwarded));
        None
    }

    /// Handles a retry of a run that the leader does not know. Returns whether the request was
    /// repeated with the run's row from history.
    pub(super) fn retry_with_stored_run(&mut self, node: usize, ticket: Ticket) -> bool {
        let Some(call) = self.calls.get_mut(ticket) else { return false };
        let mut request = call.request.clone();
        let Request::Mutate(Mutation::Trigger { id, kind, stored_run, .. }) = &mut request else {
            return false;
        };
        let Some(task) = self.history.task(id).map(|row| &row.view) else { return false };
        let run = match *kind {
            RerunKind::Retry(run) => run,
            RerunKind::RetryLatest | RerunKind::Trigger => RunNumber(task.runs_count),
        };
        let row = self.history.run((id, task.serial, run));
        let found =
            row.map(|row| Box::new(RunInput::of(task.serial, &row.view, row.payload.clone())));
        if found == *stored_run || call.history_reads == READS_MAX {
            return false;
        }
        *stored_run = found;
        call.history_reads += 1;
        call.request = request.clone();
        let at = self.at + 1 + around(&mut self.rng.history, READ_MICROS);
        self.agenda
            .push(at, SimEvent::Request(node, ticket, Box::new(request), call.via.is_some()));
        true
    }

    /// Adds the outcomes of finished upstream tasks to a trigger or to a repeated submit (P18.6).
    pub(super) fn recall_upstreams(&self, request: &mut Request, tries: u32) {
        match request {
            Request::Submit(tasks) | Request::Resubmit(tasks) if tries > 0 => {
                tasks
                    .iter_mut()
                    .for_each(|task| task.archived_upstreams = self.upstreams(&task.profile));
            }
            Request::Mutate(Mutation::Trigger { id, upstreams, .. }) => {
                *upstreams =
                    self.lookup(id).map_or(Vec::new(), |task| self.upstreams(&task.profile));
            }
            _ => {}
        }
    }

    /// The step table for a retry of `workflow`, in which steps that succeeded in its latest run
    /// are taken over (P18.5). Returns `None` if that is no step or every step.
    pub(super) fn steps_for_retry(&self, workflow: &TaskView) -> Option<Bytes> {
        let token = workflow.last_run.as_ref().filter(|run| run.status.is_terminal())?.token?;
        let mut table = steps::read(&workflow.payload).ok()?;
        let success = |name: &str| {
            let outcome = self.outcome_of(&steps::id_of(&workflow.id, token, name));
            outcome.filter(|outcome| outcome.outcome == UpstreamOutcome::Succeeded)
        };
        let taken = steps::reusable_steps(&table, |name| success(name).is_some());
        if taken.is_empty() || taken.len() == table.len() {
            return None;
        }
        for step in table.iter_mut().filter(|step| taken.contains(&step.name)) {
            (step.work.reused_result, step.work.payload) = (success(&step.name), Bytes::new());
        }
        steps::table(&table).ok()
    }

    fn upstreams(&self, task: &Profile) -> ArchivedUpstreams {
        let ids = task.conditions().after.iter();
        ids.filter_map(|id| Some((id.clone(), self.outcome_of(id)?))).collect()
    }

    /// S130: a later dependent of any failed task would read its true error from history.
    pub(super) fn s130_history_gives_true_errors(&self) -> Verdict {
        let ledger = self.chain.ledger();
        for id in ledger.ids_from("") {
            let Some(((_, task), told)) = ledger.find(id).zip(self.outcome_of(id)) else {
                continue;
            };
            task.s130_error_is_true(&told)?;
        }
        Ok(())
    }

    /// How a task finished. A database that is behind or has gaps may hold an outdated row.
    fn outcome_of(&self, id: &str) -> Option<UpstreamResult> {
        let state = self.chain.state();
        let is_exact =
            self.history.through() >= state.stored() && self.history.gaps().next().is_none();
        let task = self.lookup(id).filter(|_| is_exact || state.find(id).is_some())?;
        let run = task.last_run.as_ref();
        let fate = task.status.fate(run.map_or("", |run| &run.reason))?;
        let token = run.and_then(|run| run.token);
        // The result of a workflow is its graph, which the simulator does not reproduce.
        let result = token.filter(|_| !task.profile.has_steps()).map(result_of);
        let outcome = UpstreamResult::new(fate, token, result.as_deref());
        let Some(run) = run else { return Some(outcome) };
        let live = state.find(id).map_or(Vec::new(), |task| state.attempt_views(task));
        let stored = token.and_then(|token| self.history.attempt(token)).map(|row| &row.view);
        let attempt = live.iter().find(|it| Some(it.token) == token).or(stored);
        let error = attempt.map(|it| (&*it.error, &*it.error_class));
        Some(outcome.with_archived_error(&run.reason, error))
    }
}

fn history_unavailable() -> Reply {
    Reply::Rejected(Rejection::Unavailable { reason: "history is unavailable".into() })
}
