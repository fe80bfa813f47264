//! Linearizable reads (P3.7). One ReadIndex round serves all reads that arrived before it began. A
//! read is ready once this node has applied the index that the round returned.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::time::Duration;

use crate::ask::Request;
use crate::consensus::ReadId;
use crate::id::Ticket;
use crate::leader::Confirm;
use crate::leader::callers::admission::Asked;
use crate::time::Instant;

/// The most rounds in flight. Further rounds would only wait inside Raft.
const ROUNDS_MAX: usize = 4;
/// How long a client waits before it gets `NoLeader`: enough for 2 elections.
const PATIENCE: Duration = Duration::from_secs(3);

/// Work that must wait for a ReadIndex round, because a deposed or lagging node must not do it.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Question {
    Ask(Ticket, Request),
    /// A message from a worker or from the history database.
    Confirm(Confirm),
    /// A mutation of a task that the leader did not find.
    Unknown(Asked),
}

#[derive(Clone, Debug)]
struct Asking {
    since: Instant,
    question: Question,
}

/// The pending reads of one node, grouped by ReadIndex round.
#[derive(Debug, Default)]
pub(super) struct Reads {
    fresh: Vec<Asking>,
    rounds: BTreeMap<ReadId, Vec<Asking>>,
    /// Completed rounds, each with the index that must be applied first.
    waiting: VecDeque<(u64, Vec<Asking>)>,
}

impl Reads {
    pub(super) fn ask(&mut self, now: Instant, question: Question) {
        self.fresh.push(Asking { since: now, question });
    }

    pub(super) fn wants_round(&self) -> bool {
        !self.fresh.is_empty() && self.rounds.len() < ROUNDS_MAX
    }

    /// Assigns all new reads to the round `id`.
    pub(super) fn begin(&mut self, id: ReadId) {
        self.rounds.insert(id, core::mem::take(&mut self.fresh));
    }

    pub(super) fn ended(&mut self, id: ReadId, index: u64) {
        if let Some(asking) = self.rounds.remove(&id) {
            self.waiting.push_back((index, asking));
        }
    }

    /// Removes the reads that can be served now that the log is applied up to `applied`.
    pub(super) fn ready(&mut self, applied: u64) -> Vec<Question> {
        let mut ready = Vec::new();
        while self.waiting.front().is_some_and(|(index, _)| *index <= applied) {
            let (_, asking) = self.waiting.pop_front().unwrap_or_default();
            ready.extend(asking.into_iter().map(|asking| asking.question));
        }
        ready
    }

    pub(super) fn abandon(&mut self, ticket: Ticket) {
        let is = |asking: &Asking| matches!(&asking.question, Question::Ask(t, _) if *t == ticket);
        self.retain(|asking| !is(asking));
    }

    /// Drops the work that only a leader can do, and returns the tickets of the affected clients.
    pub(super) fn step_down(&mut self) -> Vec<Ticket> {
        let mut tickets = Vec::new();
        self.retain(|asking| match &asking.question {
            Question::Ask(..) => true,
            Question::Confirm(_) => false,
            Question::Unknown(asked) => {
                tickets.push(asked.ticket);
                false
            }
        });
        tickets
    }

    /// Removes the client reads that have timed out, because their round did not complete or this
    /// node never applied its index.
    pub(super) fn impatient(&mut self, now: Instant) -> Vec<Ticket> {
        let mut tickets = Vec::new();
        if self.next().is_none_or(|next| next > now) {
            return tickets;
        }
        self.retain(|asking| match &asking.question {
            Question::Ask(ticket, _) if asking.since + PATIENCE <= now => {
                tickets.push(*ticket);
                false
            }
            Question::Ask(..) | Question::Confirm(_) | Question::Unknown(_) => true,
        });
        tickets
    }

    pub(super) fn next(&self) -> Option<Instant> {
        // Reads within a round are in arrival order, but rounds may complete out of order.
        let rounds = self.rounds.values().chain(self.waiting.iter().map(|(_, asking)| asking));
        let oldest = rounds.chain([&self.fresh]).filter_map(|asking| {
            asking.iter().find(|asking| matches!(asking.question, Question::Ask(..)))
        });
        oldest.map(|asking| asking.since + PATIENCE).min()
    }

    fn retain(&mut self, mut keep: impl FnMut(&Asking) -> bool) {
        self.fresh.retain(&mut keep);
        let asked = self.rounds.values_mut().chain(self.waiting.iter_mut().map(|(_, it)| it));
        asked.for_each(|asking| asking.retain(&mut keep));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::SessionId;

    fn at(millis: u64) -> Instant {
        Instant::from_micros(millis * 1_000)
    }

    #[test]
    fn read_times_out_if_its_index_is_never_applied() {
        let mut reads = Reads::default();
        let (id, caller) = (ReadId(1), Ticket(7));
        reads.ask(at(0), Question::Ask(caller, Request::Barrier));
        reads.begin(id);
        // The round completes, and then this node is cut off at an older index.
        reads.ended(id, 10);
        assert_eq!(reads.ready(9), []);
        assert_eq!(reads.next(), Some(at(0) + PATIENCE));
        assert_eq!(reads.impatient(at(0) + PATIENCE), [caller]);
        assert_eq!(reads.next(), None);
        assert_eq!(reads.ready(10), []);
    }

    #[test]
    fn round_serves_only_earlier_reads() {
        let mut reads = Reads::default();
        let [early, late] = [Ticket(1), Ticket(2)].map(|it| Question::Ask(it, Request::Barrier));
        reads.ask(at(0), early.clone());
        reads.begin(ReadId(1));
        reads.ask(at(1), late.clone());
        reads.ended(ReadId(1), 10);
        assert_eq!(reads.ready(10), [early]);
        reads.begin(ReadId(2));
        reads.ended(ReadId(2), 10);
        assert_eq!(reads.ready(10), [late]);
    }

    #[test]
    fn client_reads_survive_a_step_down() {
        let mut reads = Reads::default();
        let reader = Question::Ask(Ticket(1), Request::Barrier);
        reads.ask(at(0), Question::Confirm(Confirm::Hello(SessionId(5))));
        reads.ask(at(0), reader.clone());
        reads.begin(ReadId(1));
        assert_eq!(reads.step_down(), []);
        reads.ended(ReadId(1), 0);
        assert_eq!(reads.ready(0), [reader]);
    }
}
