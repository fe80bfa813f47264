//! Checks that an acknowledged edit or pause is in the log (S42) and visible to later reads (S19).

use std::collections::BTreeMap;

use dtask_core::api::{Mutation, QueueView, Reply, Request};
use dtask_core::state::view::TaskView;

use super::ledger::Ledger;
use super::{Verdict, hold};

/// The acknowledged edits and pauses, each with the time of its first acknowledgment.
#[derive(Debug, Default)]
pub struct AcknowledgedChanges {
    /// The newest revision, by the task's serial.
    revisions: BTreeMap<u64, (u32, u64)>,
    /// The index of the pausing entry, by the task's serial.
    paused: BTreeMap<u64, (u64, u64)>,
    /// The index of the pausing entry, by queue. The empty name stands for the cluster.
    queue_pauses: BTreeMap<Box<str>, (u64, u64)>,
}

impl AcknowledgedChanges {
    /// S42: an acknowledged edit or pause is in the log. Otherwise a paused task could still start
    /// a run.
    pub fn s42_a_change_is_in_the_log(
        &mut self,
        at: u64,
        request: &Request,
        reply: &Reply,
        ledger: &Ledger,
    ) -> Verdict {
        match (request, reply) {
            (Request::Mutate(Mutation::Update { expected, .. }), Reply::Task(view)) => {
                let own = expected.serial.is_none_or(|serial| serial.0 == view.serial);
                hold!(
                    "S34",
                    own,
                    "an edit of {:?} is told to have changed {view:?}",
                    expected.serial
                );
                let Some(task) = ledger.record(view.serial) else { return Ok(()) };
                let (id, told, is) = (&view.id, view.revision, task.revision);
                hold!("S42", told <= is, "{id} is said to have revision {told}; the log gave {is}");
                let on = expected.revision.unwrap_or_default();
                hold!("S42", told >= on, "{id} is changed at revision {on} and shown at {told}");
                let newest = self.revisions.entry(view.serial).or_insert((told, at));
                if newest.0 < told {
                    *newest = (told, at);
                }
            }
            (Request::Mutate(Mutation::Pause { .. }), Reply::Task(view)) => {
                let Some(task) = ledger.record(view.serial) else { return Ok(()) };
                let over = task.done.is_some() || task.rerun_index > 0;
                hold!(
                    "S42",
                    task.pauses > 0 || over,
                    "{} is said to be paused, which the log does not know",
                    view.id
                );
                if let Some(since) = task.paused.filter(|_| view.paused.is_some()) {
                    note(&mut self.paused, view.serial, since, at);
                }
            }
            (
                Request::Mutate(Mutation::SetQueuePause { queue, pause: Some(_) }),
                Reply::Queues(views),
            ) => {
                let ever = ledger.was_queue_paused(queue);
                hold!("S42", ever, "queue {queue:?} is said to be paused, and never was");
                if let Some(since) = ledger.queue_paused_at(queue).filter(|_| shows(views, queue)) {
                    note(&mut self.queue_pauses, queue.clone(), since, at);
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// S19: a read that begins after an edit or pause was acknowledged shows it.
    pub fn s19_a_read_sees_a_change(
        &self,
        asked_at: u64,
        view: &TaskView,
        ledger: &Ledger,
    ) -> Verdict {
        let (id, serial) = (&view.id, view.serial);
        if let Some((told, _)) = self.revisions.get(&serial).filter(|told| told.1 < asked_at) {
            let is = view.revision;
            hold!("S19", is >= *told, "{id} is read at revision {is}; a client was told {told}");
        }
        let now = ledger.record(serial).and_then(|task| task.paused);
        let told = self.paused.get(&serial).filter(|told| told.1 < asked_at);
        if told.is_some_and(|(since, _)| now == Some(*since)) {
            hold!("S19", view.paused.is_some(), "{id}, which is paused, is read as not paused");
        }
        Ok(())
    }

    /// S19 for the pause of a queue.
    pub fn s19_a_read_sees_a_paused_queue(
        &self,
        asked_at: u64,
        views: &[QueueView],
        ledger: &Ledger,
    ) -> Verdict {
        for (queue, (since, _)) in self.queue_pauses.iter().filter(|(_, told)| told.1 < asked_at) {
            let stands = ledger.queue_paused_at(queue) == Some(*since);
            let shown = !stands || shows(views, queue);
            hold!("S19", shown, "queue {queue:?}, which is paused, is read as not paused");
        }
        Ok(())
    }
}

/// Keeps the time of the first acknowledgment of each pause.
fn note<K: Ord>(told: &mut BTreeMap<K, (u64, u64)>, what: K, since: u64, at: u64) {
    let held = told.entry(what).or_insert((since, at));
    if held.0 != since {
        *held = (since, at);
    }
}

fn shows(views: &[QueueView], queue: &str) -> bool {
    views.iter().any(|view| *view.name == *queue && view.paused.is_some())
}
