//! Linearizable reads (P3.7): one ReadIndex round serves every question of a turn, begun after
//! their receipt; a question is ready when this node has applied what the round returned.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::time::Duration;

use crate::ask::Request;
use crate::consensus::ReadId;
use crate::id::Ticket;
use crate::leader::Confirm;
use crate::leader::callers::admission::Asked;
use crate::time::Instant;

/// Rounds under way at once: more only wait in raft instead of here.
const ROUNDS_MAX: usize = 4;
/// Without a leader a caller waits this long, two elections' worth, before it is told so.
const PATIENCE: Duration = Duration::from_secs(3);

/// A question that must not be answered by a node that was deposed or lags.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Question {
    /// A caller's.
    Ask(Ticket, Request),
    /// A worker's, or the history database's word.
    Confirm(Confirm),
    /// A change of a task that the leader does not know.
    Unknown(Asked),
}

#[derive(Clone, Debug)]
struct Asking {
    since: Instant,
    question: Question,
}

/// The questions of one node.
#[derive(Debug, Default)]
pub(super) struct Reads {
    fresh: Vec<Asking>,
    rounds: BTreeMap<ReadId, Vec<Asking>>,
    /// Rounds that have ended, by the index to be applied.
    waiting: VecDeque<(u64, Vec<Asking>)>,
}

impl Reads {
    /// Takes a question in.
    pub(super) fn ask(&mut self, now: Instant, question: Question) {
        self.fresh.push(Asking { since: now, question });
    }

    /// Whether a round should begin.
    pub(super) fn wants_round(&self) -> bool {
        !self.fresh.is_empty() && self.rounds.len() < ROUNDS_MAX
    }

    /// A round began: it serves every question that has arrived.
    pub(super) fn begin(&mut self, id: ReadId) {
        self.rounds.insert(id, core::mem::take(&mut self.fresh));
    }

    /// A round ended: its questions wait until `index` is applied.
    pub(super) fn ended(&mut self, id: ReadId, index: u64) {
        if let Some(asking) = self.rounds.remove(&id) {
            self.waiting.push_back((index, asking));
        }
    }

    /// Takes the questions that this node may answer, having applied up to `applied`.
    pub(super) fn ready(&mut self, applied: u64) -> Vec<Question> {
        let mut ready = Vec::new();
        while self.waiting.front().is_some_and(|(index, _)| *index <= applied) {
            let (_, asking) = self.waiting.pop_front().unwrap_or_default();
            ready.extend(asking.into_iter().map(|asking| asking.question));
        }
        ready
    }

    /// Forgets a caller.
    pub(super) fn abandon(&mut self, ticket: Ticket) {
        let is = |asking: &Asking| matches!(&asking.question, Question::Ask(t, _) if *t == ticket);
        self.retain(|asking| !is(asking));
    }

    /// Forgets what only a leader answers; the callers among them are returned.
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

    /// Takes the callers whose patience has ended: no round has served them, or this node was cut
    /// off before it had applied what their round returned.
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

    /// When to call [`Reads::impatient`] next.
    pub(super) fn next(&self) -> Option<Instant> {
        // Each round keeps the order of its questions; rounds may end in another order than they
        // began.
        let rounds = self.rounds.values().chain(self.waiting.iter().map(|(_, asking)| asking));
        let oldest = rounds.chain([&self.fresh]).filter_map(|asking| {
            asking.iter().find(|asking| matches!(asking.question, Question::Ask(..)))
        });
        oldest.map(|asking| asking.since + PATIENCE).min()
    }

    /// Looks at every question, the freshest first.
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
    fn reader_is_told_when_its_index_is_never_applied() {
        let mut reads = Reads::default();
        let (id, caller) = (ReadId(1), Ticket(7));
        reads.ask(at(0), Question::Ask(caller, Request::Barrier));
        reads.begin(id);
        // The leader has answered; then this node is cut off, at an older index.
        reads.ended(id, 10);
        assert_eq!(reads.ready(9), []);
        assert_eq!(reads.next(), Some(at(0) + PATIENCE));
        assert_eq!(reads.impatient(at(0) + PATIENCE), [caller]);
        assert_eq!(reads.next(), None);
        assert_eq!(reads.ready(10), []);
    }

    #[test]
    fn a_round_serves_what_came_before_it_and_nothing_after() {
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
    fn a_leader_that_steps_down_still_owes_its_readers_an_answer() {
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
