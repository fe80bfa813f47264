//! Linearizable reads (P3.7). One ReadIndex round serves all reads that arrived before it began. A
//! read is ready once this node has applied the index that the round returned.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::time::Duration;

use crate::api::Request;
use crate::consensus::ReadId;
use crate::id::Ticket;
use crate::leader::Unconfirmed;
use crate::leader::requests::admission::PendingMutation;
use crate::time::Instant;

/// The most rounds in flight. Further rounds would only wait inside Raft.
const ROUNDS_MAX: usize = 4;
/// How long a client waits before it gets `NoLeader`: enough for 2 elections.
const READ_TIMEOUT: Duration = Duration::from_secs(3);

/// Work that must wait for a ReadIndex round, because a deposed or lagging node must not do it.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum PendingRead {
    Request(Ticket, Request),
    Confirm(Unconfirmed),
    /// A mutation of a task that the leader did not find.
    UnknownTask(PendingMutation),
}

#[derive(Clone, Debug)]
struct TimedRead {
    since: Instant,
    read: PendingRead,
}

/// The pending reads of one node, grouped by ReadIndex round.
#[derive(Debug, Default)]
pub(super) struct Reads {
    unassigned: Vec<TimedRead>,
    rounds: BTreeMap<ReadId, Vec<TimedRead>>,
    /// Completed rounds, each with the index that must be applied first.
    waiting: VecDeque<(u64, Vec<TimedRead>)>,
}

impl Reads {
    pub(super) fn push(&mut self, now: Instant, read: PendingRead) {
        self.unassigned.push(TimedRead { since: now, read });
    }

    pub(super) fn wants_round(&self) -> bool {
        !self.unassigned.is_empty() && self.rounds.len() < ROUNDS_MAX
    }

    /// Assigns all new reads to the round `id`.
    pub(super) fn begin_round(&mut self, id: ReadId) {
        self.rounds.insert(id, core::mem::take(&mut self.unassigned));
    }

    pub(super) fn complete_round(&mut self, id: ReadId, index: u64) {
        if let Some(reads) = self.rounds.remove(&id) {
            self.waiting.push_back((index, reads));
        }
    }

    /// Removes the reads that can be served now that the log is applied up to `applied`.
    pub(super) fn take_ready(&mut self, applied: u64) -> Vec<PendingRead> {
        let mut ready = Vec::new();
        while self.waiting.front().is_some_and(|(index, _)| *index <= applied) {
            let (_, reads) = self.waiting.pop_front().unwrap_or_default();
            ready.extend(reads.into_iter().map(|reads| reads.read));
        }
        ready
    }

    pub(super) fn abandon(&mut self, ticket: Ticket) {
        let is =
            |reads: &TimedRead| matches!(&reads.read, PendingRead::Request(t, _) if *t == ticket);
        self.retain(|reads| !is(reads));
    }

    /// Drops the work that only a leader can do, and returns the tickets of the affected clients.
    pub(super) fn step_down(&mut self) -> Vec<Ticket> {
        let mut tickets = Vec::new();
        self.retain(|reads| match &reads.read {
            PendingRead::Request(..) => true,
            PendingRead::Confirm(_) => false,
            PendingRead::UnknownTask(asked) => {
                tickets.push(asked.ticket);
                false
            }
        });
        tickets
    }

    /// Removes the client reads that have timed out, because their round did not complete or this
    /// node never applied its index.
    pub(super) fn take_expired(&mut self, now: Instant) -> Vec<Ticket> {
        let mut tickets = Vec::new();
        if self.next_deadline().is_none_or(|next| next > now) {
            return tickets;
        }
        self.retain(|reads| match &reads.read {
            PendingRead::Request(ticket, _) if reads.since + READ_TIMEOUT <= now => {
                tickets.push(*ticket);
                false
            }
            PendingRead::Request(..) | PendingRead::Confirm(_) | PendingRead::UnknownTask(_) => {
                true
            }
        });
        tickets
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        // Reads within a round are in arrival order, but rounds may complete out of order.
        let rounds = self.rounds.values().chain(self.waiting.iter().map(|(_, reads)| reads));
        let oldest = rounds.chain([&self.unassigned]).filter_map(|reads| {
            reads.iter().find(|reads| matches!(reads.read, PendingRead::Request(..)))
        });
        oldest.map(|reads| reads.since + READ_TIMEOUT).min()
    }

    fn retain(&mut self, mut keep: impl FnMut(&TimedRead) -> bool) {
        self.unassigned.retain(&mut keep);
        let asked = self.rounds.values_mut().chain(self.waiting.iter_mut().map(|(_, it)| it));
        asked.for_each(|reads| reads.retain(&mut keep));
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
        reads.push(at(0), PendingRead::Request(caller, Request::Barrier));
        reads.begin_round(id);
        // The round completes, and then this node is cut off at an older index.
        reads.complete_round(id, 10);
        assert_eq!(reads.take_ready(9), []);
        assert_eq!(reads.next_deadline(), Some(at(0) + READ_TIMEOUT));
        assert_eq!(reads.take_expired(at(0) + READ_TIMEOUT), [caller]);
        assert_eq!(reads.next_deadline(), None);
        assert_eq!(reads.take_ready(10), []);
    }

    #[test]
    fn round_serves_only_earlier_reads() {
        let mut reads = Reads::default();
        let [early, late] =
            [Ticket(1), Ticket(2)].map(|it| PendingRead::Request(it, Request::Barrier));
        reads.push(at(0), early.clone());
        reads.begin_round(ReadId(1));
        reads.push(at(1), late.clone());
        reads.complete_round(ReadId(1), 10);
        assert_eq!(reads.take_ready(10), [early]);
        reads.begin_round(ReadId(2));
        reads.complete_round(ReadId(2), 10);
        assert_eq!(reads.take_ready(10), [late]);
    }

    #[test]
    fn client_reads_survive_a_step_down() {
        let mut reads = Reads::default();
        let reader = PendingRead::Request(Ticket(1), Request::Barrier);
        reads.push(at(0), PendingRead::Confirm(Unconfirmed::Hello(SessionId(5))));
        reads.push(at(0), reader.clone());
        reads.begin_round(ReadId(1));
        assert_eq!(reads.step_down(), []);
        reads.complete_round(ReadId(1), 0);
        assert_eq!(reads.take_ready(0), [reader]);
    }
}
