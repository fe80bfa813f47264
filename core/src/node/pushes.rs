//! Sends the results of tasks to the clients that submitted them, without a read (P8.9).
//!
//! A serial names one task forever, and its first run ends once, so any node can report that end
//! from the entries that it applies. Delivery is best effort, because a client falls back to a wait.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use bytes::Bytes;

use crate::api::Reply;
use crate::effect::Effect;
use crate::id::{RecordRef, Serial, Ticket};
use crate::limits;
use crate::machine::Outbox;
use crate::state::{Changes, State};

/// The size of a reply above which another one begins. The host limits only their number.
const REPLY_BYTES_MAX: usize = 64 << 10;

type Pushed = (Serial, Option<Bytes>);

/// The tasks whose results this node is to push.
#[derive(Debug, Default)]
pub(super) struct Pushes {
    /// May still name abandoned tickets, so that abandoning one needs no scan.
    tasks: BTreeMap<Serial, Ticket>,
    tickets: BTreeSet<Ticket>,
}

impl Pushes {
    /// Replies for the tasks that have finished, and remembers the others.
    pub(super) fn add(
        &mut self,
        ticket: Ticket,
        tasks: &[(Box<str>, Serial)],
        state: &State,
        out: &mut Outbox<Effect>,
    ) {
        self.tickets.insert(ticket);
        let mut finished = Vec::new();
        for (id, serial) in tasks {
            match state.find(id).filter(|task| task.serial == *serial) {
                Some(task) if state.has_finished(task) => finished.push(result_of(task, state)),
                // A follower may not have created the task yet.
                None if *serial < state.next_serial() => finished.push((*serial, None)),
                Some(_) | None => drop(self.tasks.insert(*serial, ticket)),
            }
        }
        while self.tasks.len() > limits::PUSHES_MAX {
            self.tasks.pop_first();
        }
        send(ticket, finished, out);
    }

    pub(super) fn on_applied(
        &mut self,
        state: &State,
        changes: &Changes,
        out: &mut Outbox<Effect>,
    ) {
        if self.tasks.is_empty() {
            return;
        }
        let mut replies = BTreeMap::<Ticket, Vec<Pushed>>::new();
        for task in changes.finished.iter().map(|finished| finished.task) {
            if let Some(ticket) = self.tasks.remove(&task.serial)
                && self.tickets.contains(&ticket)
            {
                replies.entry(ticket).or_default().push(result_of(task, state));
            }
        }
        for (ticket, finished) in replies {
            send(ticket, finished, out);
        }
    }

    pub(super) fn abandon(&mut self, ticket: Ticket) {
        if self.tickets.remove(&ticket) && self.tickets.is_empty() {
            self.clear();
        }
    }

    pub(super) fn clear(&mut self) {
        self.tasks.clear();
    }
}

/// Upholds S94: only the result of the run that the submit created is pushed.
fn result_of(task: RecordRef, state: &State) -> Pushed {
    let result = state.sole_result(task).filter(|it| it.len() <= limits::PUSHED_RESULT_BYTES_MAX);
    (task.serial, result.map(Bytes::copy_from_slice))
}

fn send(ticket: Ticket, finished: Vec<Pushed>, out: &mut Outbox<Effect>) {
    let (mut part, mut bytes) = (Vec::new(), 0);
    let mut finished = finished.into_iter().peekable();
    while let Some(pushed) = finished.next() {
        bytes += size_of::<Pushed>() + pushed.1.as_ref().map_or(0, Bytes::len);
        part.push(pushed);
        if bytes >= REPLY_BYTES_MAX || finished.peek().is_none() {
            out.push(Effect::Reply { ticket, reply: Reply::Results(core::mem::take(&mut part)) });
            bytes = 0;
        }
    }
}
