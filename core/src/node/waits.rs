//! Clients that wait for a run to finish. Any node serves them from the entries that it applies.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::api::{Rejection, Reply};
use crate::id::{RecordRef, RunNumber, Ticket};
use crate::limits;
use crate::state::State;
use crate::state::view::TaskView;

/// The waiting clients of one node, indexed by task and by ticket.
#[derive(Debug, Default)]
pub(super) struct Waits {
    by_task: BTreeMap<RecordRef, TaskWaiters>,
    tasks: BTreeMap<Ticket, RecordRef>,
}

/// The clients that wait for one task, each for a given run or for the latest.
#[derive(Debug)]
struct TaskWaiters {
    id: Box<str>,
    waiters: Vec<(Ticket, Option<RunNumber>)>,
}

impl Waits {
    /// Registers a waiter. Returns the reply instead if the wait is already over or is refused.
    pub(super) fn wait(
        &mut self,
        ticket: Ticket,
        id: &str,
        run: Option<RunNumber>,
        state: &State,
    ) -> Option<Reply> {
        let missing = || Some(Reply::missing(id, state));
        let Some(task) = state.find(id) else { return missing() };
        let Some(view) = state.task_brief(task) else { return missing() };
        if is_over(&view, task, run, state) {
            return state.task_view(task).map(|view| Reply::Task(Box::new(view)));
        }
        if self.tasks.len() >= limits::WAITERS_MAX {
            return Some(Reply::Rejected(Rejection::full(
                alloc::format!(
                    "{} clients are already waiting for tasks on this node, which is the limit; \
                     try another node",
                    limits::WAITERS_MAX
                ),
                1_000,
            )));
        }
        let first = || TaskWaiters { id: id.into(), waiters: Vec::new() };
        self.by_task.entry(task).or_insert_with(first).waiters.push((ticket, run));
        self.tasks.insert(ticket, task);
        None
    }

    pub(super) fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    pub(super) fn is_awaited(&self, task: RecordRef) -> bool {
        self.by_task.contains_key(&task)
    }

    /// Removes the task's waiters whose wait is over, and returns their replies.
    pub(super) fn take_finished(&mut self, task: RecordRef, state: &State) -> Vec<(Ticket, Reply)> {
        let Some(waiting) = self.by_task.get_mut(&task) else { return Vec::new() };
        let view = state.task_view(task);
        let mut over = Vec::new();
        waiting.waiters.retain(|(ticket, run)| {
            let reply = match &view {
                Some(view) if is_over(view, task, *run, state) => {
                    Reply::Task(Box::new(view.clone()))
                }
                Some(_) => return true,
                None => Reply::not_live(state),
            };
            over.push((*ticket, reply));
            false
        });
        if waiting.waiters.is_empty() {
            self.by_task.remove(&task);
        }
        for (ticket, _) in &over {
            self.tasks.remove(ticket);
        }
        over
    }

    /// Checks every waiter again after a snapshot has replaced the state.
    pub(super) fn take_all_finished(&mut self, state: &State) -> Vec<(Ticket, Reply)> {
        // Upholds S19: a task that finished, left memory and was rerun is in a different slot.
        for (was, waiting) in core::mem::take(&mut self.by_task) {
            let task = state.find(&waiting.id).filter(|it| it.serial == was.serial).unwrap_or(was);
            self.tasks.extend(waiting.waiters.iter().map(|(ticket, _)| (*ticket, task)));
            self.by_task.insert(task, waiting);
        }
        let tasks: Vec<RecordRef> = self.by_task.keys().copied().collect();
        tasks.into_iter().flat_map(|task| self.take_finished(task, state)).collect()
    }

    pub(super) fn take_all(&mut self) -> Vec<Ticket> {
        self.by_task.clear();
        core::mem::take(&mut self.tasks).into_keys().collect()
    }

    pub(super) fn abandon(&mut self, ticket: Ticket) {
        let Some(task) = self.tasks.remove(&ticket) else { return };
        if let Some(waiting) = self.by_task.get_mut(&task) {
            waiting.waiters.retain(|(other, _)| *other != ticket);
            if waiting.waiters.is_empty() {
                self.by_task.remove(&task);
            }
        }
    }
}

/// Whether `run`, or else the task's latest run, has finished.
fn is_over(view: &TaskView, task: RecordRef, run: Option<RunNumber>, state: &State) -> bool {
    if view.status.is_terminal() {
        return true;
    }
    let latest = view.last_run.as_ref();
    match run {
        None => latest.is_some_and(|run| run.status.is_terminal()),
        Some(run) if latest.is_some_and(|latest| latest.run == run) => {
            latest.is_some_and(|run| run.status.is_terminal())
        }
        // An older run has finished unless it is still live. A later run has not started.
        Some(run) => {
            latest.is_some_and(|latest| run < latest.run) && state.live_run(task, run).is_none()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leader::tests::one_attempt;

    #[test]
    fn evicted_run_counts_as_finished_and_a_later_one_is_awaited() {
        let (mut waits, state) = (Waits::default(), one_attempt());
        let mut wait = |run: u32| waits.wait(Ticket(run.into()), "a", Some(RunNumber(run)), &state);
        assert!(matches!(wait(0), Some(Reply::Task(_))));
        assert_eq!((wait(1), wait(2)), (None, None));
    }

    #[test]
    fn abandoned_waiter_gets_no_reply_and_others_get_one() {
        let (mut waits, state) = (Waits::default(), one_attempt());
        for ticket in [1, 2] {
            assert_eq!(waits.wait(Ticket(ticket), "a", None, &state), None);
        }
        waits.abandon(Ticket(1));
        assert_eq!(waits.take_all_finished(&state), [], "the task is still running");
        // A snapshot replaces the state and does not contain the task.
        let other = State::new(crate::id::IndexKey([7; 16]));
        let reported: Vec<Ticket> =
            waits.take_all_finished(&other).into_iter().map(|it| it.0).collect();
        assert_eq!(reported, [Ticket(2)]);
        assert!(waits.is_empty());
    }
}
