//! Models what each node's disk certainly holds, to check that nothing is claimed before it is
//! durable (S4) and that crash recovery yields what was written (S25). The model is built from
//! `Persist` effects and syncs, without the log's own codec.

use std::collections::VecDeque;

use dtask_core::consensus::{HardState, RaftMessage};
use dtask_core::id::NodeId;
use dtask_core::log::{LogMetadata, Persist, Recovered};
use xxhash_rust::xxh3::xxh3_64;

use super::wire::{is_leader_message, kind};
use super::{Verdict, Violation, hold};

/// A Raft log in which each entry is reduced to its term and hash.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct LogSummary {
    /// The index and term of the snapshot that the log continues.
    snapshot: (u64, u64),
    first: u64,
    /// The term and hash of each entry, from index `first`.
    entries: VecDeque<(u64, u64)>,
    hard: HardState,
    /// Whether the disk records the founding voters.
    formed: bool,
}

impl LogSummary {
    fn last(&self) -> u64 {
        (self.first + self.entries.len() as u64).saturating_sub(1).max(self.snapshot.0)
    }

    fn term_at(&self, index: u64) -> Option<u64> {
        if index == self.snapshot.0 {
            return Some(self.snapshot.1);
        }
        let place = usize::try_from(index.checked_sub(self.first)?).ok()?;
        self.entries.get(place).map(|entry| entry.0)
    }

    fn apply(&mut self, persist: &PendingWrite) {
        self.hard = persist.hard;
        match persist.fact {
            Some(FactSummary::Reset(index, term)) => {
                self.snapshot = (index, term);
                self.entries.clear();
                self.first = index + 1;
                self.raise(term);
            }
            Some(FactSummary::Compacted(index, term)) => {
                while self.first <= index && self.entries.pop_front().is_some() {
                    self.first += 1;
                }
                self.snapshot = (index, term);
                self.first = self.first.max(index + 1);
            }
            Some(FactSummary::Formed) => self.formed = true,
            None => {}
        }
        for &(index, term, hash) in &persist.entries {
            if self.entries.is_empty() && self.first == 0 {
                self.first = index;
            }
            self.entries.truncate(index.saturating_sub(self.first) as usize);
            self.entries.push_back((term, hash));
        }
    }

    /// A snapshot's term can be above the hard state's, and the node has then not voted in it
    /// (P4.3).
    fn raise(&mut self, term: u64) {
        if term > self.hard.term {
            self.hard.term = term;
            self.hard.vote = 0;
        }
    }

    fn from_recovered(recovered: &Recovered) -> Self {
        let snapshot = recovered.meta.as_ref().map_or((0, 0), |meta| (meta.index, meta.term));
        let entries: VecDeque<(u64, u64)> =
            recovered.entries.iter().map(|entry| (entry.term, xxh3_64(&entry.data))).collect();
        Self {
            snapshot,
            first: recovered.entries.first().map_or(snapshot.0 + 1, |entry| entry.index),
            entries,
            hard: recovered.hard_state,
            formed: recovered.formed.is_some(),
        }
    }

    /// Whether `recovered` is the same log, apart from the commit index.
    fn fits(&self, recovered: &Self) -> bool {
        let mut mine = self.clone();
        mine.raise(mine.snapshot.1);
        let vote = (mine.hard.term, mine.hard.vote) == (recovered.hard.term, recovered.hard.vote);
        vote && mine.formed == recovered.formed
            && mine.last() == recovered.last()
            && mine.snapshot == recovered.snapshot
            && (recovered.snapshot.0 + 1..=recovered.last())
                .all(|index| mine.entry(index) == recovered.entry(index))
    }

    fn entry(&self, index: u64) -> Option<(u64, u64)> {
        let place = usize::try_from(index.checked_sub(self.first)?).ok()?;
        self.entries.get(place).copied()
    }
}

/// A `Persist` effect with hashes in place of the entries' data.
#[derive(Clone, Debug)]
struct PendingWrite {
    n: u64,
    hard: HardState,
    entries: Vec<(u64, u64, u64)>,
    fact: Option<FactSummary>,
}

#[derive(Clone, Copy, Debug)]
enum FactSummary {
    Formed,
    Compacted(u64, u64),
    Reset(u64, u64),
}

/// The durable and pending writes of one node's disk.
#[derive(Clone, Debug, Default)]
pub struct DiskModel {
    durable: LogSummary,
    /// Writes that are not yet synced.
    pending: VecDeque<PendingWrite>,
}

impl DiskModel {
    pub fn written(&mut self, persist: &Persist) {
        let fact = persist.metadata.as_ref().map(|fact| match fact {
            LogMetadata::Formed { .. } => FactSummary::Formed,
            LogMetadata::Compacted(meta) => FactSummary::Compacted(meta.index, meta.term),
            LogMetadata::Reset(meta) => FactSummary::Reset(meta.index, meta.term),
        });
        let entries = persist
            .entries
            .iter()
            .map(|entry| (entry.index, entry.term, xxh3_64(&entry.data)))
            .collect();
        self.pending.push_back(PendingWrite {
            n: persist.n,
            hard: persist.hard_state,
            entries,
            fact,
        });
    }

    /// The disk of a node that joined, which records the founding voters from the start.
    pub fn joined() -> Self {
        let durable = LogSummary { formed: true, ..LogSummary::default() };
        Self { durable, pending: VecDeque::new() }
    }

    /// A disk that already holds `log`.
    pub fn holding(log: &Recovered) -> Self {
        Self { durable: LogSummary::from_recovered(log), pending: VecDeque::new() }
    }

    /// Whether the disk records the founding voters.
    pub const fn is_formed(&self) -> bool {
        self.durable.formed
    }

    /// Records that every `Persist` through number `n` is synced.
    pub fn synced(&mut self, n: u64) {
        while self.pending.front().is_some_and(|mark| mark.n <= n) {
            if let Some(mark) = self.pending.pop_front() {
                self.durable.apply(&mark);
            }
        }
    }

    /// S25: crash recovery yields the durable records and then zero or more pending ones, never
    /// fewer and never a mixture. The result counts as durable, because opening the log syncs it.
    pub fn s25_recovery_yields_a_written_prefix(&mut self, recovered: &Recovered) -> Verdict {
        let found = LogSummary::from_recovered(recovered);
        let mut marks = std::mem::take(&mut self.durable);
        let pending = std::mem::take(&mut self.pending);
        let least = marks.last();
        let mut fits = marks.fits(&found);
        for mark in &pending {
            if fits {
                break;
            }
            marks.apply(mark);
            fits = marks.fits(&found);
        }
        if !fits {
            return Err(Violation::new(
                "S25",
                format!(
                    "recovered (last {}, snapshot {:?}, {:?}) is no written prefix: durable last \
                     {least}, written last {}, snapshot {:?}, {:?}, {} records under way",
                    found.last(),
                    found.snapshot,
                    found.hard,
                    marks.last(),
                    marks.snapshot,
                    marks.hard,
                    pending.len()
                ),
            ));
        }
        self.durable = found;
        Ok(())
    }

    /// S4: the disk of `from` holds what its message claims: the term, the vote, the acknowledged
    /// entries, and a leader's vote for itself.
    pub fn s4_claims_are_durable(
        &self,
        from: NodeId,
        to: NodeId,
        message: &RaftMessage,
    ) -> Verdict {
        let hard = &self.durable.hard;
        let claims_vote = match message.kind {
            kind::VOTE => Some(from),
            kind::VOTE_RESPONSE if !message.reject => Some(to),
            kind if is_leader_message(kind) => Some(from),
            _ => None,
        };
        let claims_term = claims_vote.is_some()
            || matches!(
                message.kind,
                kind::VOTE_RESPONSE | kind::APPEND_RESPONSE | kind::HEARTBEAT_RESPONSE
            );
        if claims_term {
            hold!(
                "S4",
                hard.term >= message.term,
                "node {from} sent type {} in term {} while its disk holds term {}",
                message.kind,
                message.term,
                hard.term
            );
        }
        if let Some(vote) = claims_vote {
            hold!(
                "S4",
                hard.term > message.term || hard.vote == vote.0,
                "node {from} sent type {} for node {vote} in term {} while its disk holds vote {}",
                message.kind,
                message.term,
                hard.vote
            );
        }
        if message.kind == kind::APPEND_RESPONSE && !message.reject {
            let last = self.durable.last();
            hold!(
                "S4",
                last >= message.index,
                "node {from} acknowledged index {} while its disk ends at {last}",
                message.index
            );
        }
        Ok(())
    }

    /// Whether the entry is durable.
    pub fn holds(&self, index: u64, term: u64) -> bool {
        index < self.durable.snapshot.0 || self.durable.term_at(index) == Some(term)
    }

    /// The last durable index.
    pub fn last(&self) -> u64 {
        self.durable.last()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dtask_core::consensus::LogEntry;

    fn persist(n: u64, term: u64, vote: u64, indexes: std::ops::Range<u64>) -> Persist {
        let entries = indexes.map(|index| LogEntry { index, term, ..LogEntry::default() });
        Persist {
            n,
            hard_state: HardState { term, vote, commit: 0 },
            entries: entries.collect(),
            metadata: None,
        }
    }

    #[test]
    fn acknowledgment_before_sync_is_caught() {
        let mut image = DiskModel::default();
        image.written(&persist(1, 2, 1, 1..4));
        let message = RaftMessage {
            kind: kind::APPEND_RESPONSE,
            term: 2,
            index: 3,
            ..RaftMessage::default()
        };
        let early = image.s4_claims_are_durable(NodeId(2), NodeId(1), &message);
        assert_eq!(early.map_err(|violation| violation.id), Err("S4"));
        image.synced(1);
        assert_eq!(image.s4_claims_are_durable(NodeId(2), NodeId(1), &message), Ok(()));
    }

    #[test]
    fn vote_that_is_not_durable_is_caught() {
        let mut image = DiskModel::default();
        image.written(&persist(1, 2, 3, 1..1));
        image.synced(1);
        let message = RaftMessage { kind: kind::VOTE_RESPONSE, term: 2, ..RaftMessage::default() };
        let verdict = image.s4_claims_are_durable(NodeId(2), NodeId(1), &message);
        assert_eq!(verdict.map_err(|violation| violation.id), Err("S4"));
    }

    #[test]
    fn recovery_may_keep_pending_records_but_loses_no_durable_one() {
        let mut image = DiskModel::default();
        image.written(&persist(1, 1, 1, 1..3));
        image.written(&persist(2, 1, 1, 3..4));
        image.synced(1);
        let mut recovered = Recovered {
            hard_state: HardState { term: 1, vote: 1, commit: 0 },
            entries: persist(0, 1, 0, 1..4).entries,
            ..Recovered::default()
        };
        assert_eq!(image.clone().s25_recovery_yields_a_written_prefix(&recovered), Ok(()));
        recovered.entries.truncate(2);
        assert_eq!(image.clone().s25_recovery_yields_a_written_prefix(&recovered), Ok(()));
        recovered.entries.truncate(1);
        let verdict = image.s25_recovery_yields_a_written_prefix(&recovered);
        assert_eq!(verdict.map_err(|violation| violation.id), Err("S25"));
    }
}
