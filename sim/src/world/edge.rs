//! What a node's edge does about a task that has ended and left memory: it reads history and asks
//! again with what it found (P8.5).

use dtask_core::ask::{Rejection, Reply, Request, StoredTask};
use dtask_core::id::{RunNumber, Ticket};
use dtask_core::state::{RunInput, Wish};

use super::World;
use super::config::around;
use super::event::Event;
use super::trace::Probe;

/// Looks at history for one question: each may be overtaken by others' commands.
const LOOKS_MAX: u32 = 3;
/// How long a look takes; a slow one lets others come between.
const LOOK_MICROS: u64 = 3_000;
const SLOW_LOOK_MICROS: u64 = 4_000_000;

impl World {
    /// The node does not hold the task. `None` when it is asked again, else the answer to give.
    pub(super) fn edge_looks(
        &mut self,
        node: usize,
        ticket: Ticket,
        (stored, ended): (u64, u64),
    ) -> Option<Reply> {
        let Some(call) = self.calls.get_mut(ticket) else { return Some(away()) };
        let mut request = call.request.clone();
        let (Request::Trigger { id, past, .. }
        | Request::Delete { id, past, .. }
        | Request::Resume { id, past, .. }) = &mut request
        else {
            return Some(Reply::NotLive { stored, ended });
        };
        // P8.6: a database that is away, or behind, proves nothing.
        let behind = self.history.down_until > self.at || self.history.through() < stored;
        if behind || call.looks == LOOKS_MAX {
            self.probes.hit(Probe::EdgeHistoryAway);
            return Some(away());
        }
        call.looks += 1;
        let forwarded = call.via.is_some();
        let Some(row) = self.history.task(id).filter(|row| !row.deleted) else {
            return Some(Reply::Rejected(Rejection::NotFound { id: id.clone() }));
        };
        let before_gap = self.history.gaps().any(|gap| gap.to > row.number);
        // In a gap its end may be lost for good.
        if !row.view.status.is_terminal() && !before_gap {
            return Some(away());
        }
        *past = Some(Box::new(StoredTask { view: row.view.clone(), as_of: ended, before_gap }));
        let slow = self.rng.history.chance(1, 6);
        let time = if slow { SLOW_LOOK_MICROS } else { LOOK_MICROS };
        let at = self.at + 1 + around(&mut self.rng.history, time);
        self.probes.hit(Probe::EdgeReadHistory);
        self.note(node as u32 + 1, "edge reads history", [ticket.0, stored, ended]);
        self.agenda.push(at, Event::Ask(node, ticket, Box::new(request), forwarded));
        None
    }

    /// The leader does not know the run that `ticket` retries. Asks again if history has it, and tells
    /// whether it did.
    pub(super) fn edge_looks_for_run(&mut self, node: usize, ticket: Ticket) -> bool {
        let Some(call) = self.calls.get_mut(ticket) else { return false };
        let mut request = call.request.clone();
        let Request::Trigger { id, wish, stored_run, .. } = &mut request else { return false };
        let Some(task) = self.history.task(id).map(|row| &row.view) else { return false };
        let run = match *wish {
            Wish::Retry(run) => run,
            Wish::RetryLatest | Wish::Trigger => RunNumber(task.runs_count),
        };
        let row = self.history.run((id, task.serial, run));
        let found =
            row.map(|row| Box::new(RunInput::of(task.serial, &row.view, row.payload.clone())));
        if found == *stored_run || call.looks == LOOKS_MAX {
            return false;
        }
        *stored_run = found;
        call.looks += 1;
        call.request = request.clone();
        let at = self.at + 1 + around(&mut self.rng.history, LOOK_MICROS);
        self.agenda.push(at, Event::Ask(node, ticket, Box::new(request), call.via.is_some()));
        true
    }
}

fn away() -> Reply {
    Reply::Rejected(Rejection::Unavailable { reason: "history is away".into() })
}
