//! Tracks the log records that are not durable yet, and what must wait for each of them.

use alloc::collections::VecDeque;

/// The `Persist`s that the host has not confirmed yet, oldest first.
#[derive(Default)]
pub(super) struct Unsynced(VecDeque<UnsyncedRecord>);

struct UnsyncedRecord {
    n: u64,
    written: WriteReason,
}

pub(super) enum WriteReason {
    /// The raft-rs `Ready` with this number had to be synced.
    Ready {
        number: u64,
        /// The record has a new term or vote, so a leader's messages wait for it (P3.3).
        votes: bool,
        /// Elections wait for a record that adds to the log (P3.4).
        adds: Option<Appended>,
    },
    /// The log was compacted. raft-rs does not know of this record, and nothing waits for it.
    Compaction,
}

#[derive(PartialEq, Eq)]
pub(super) enum Appended {
    Entries,
    /// A snapshot that replaces the log, possibly followed by entries.
    Snapshot,
}

impl Unsynced {
    pub(super) fn push(&mut self, n: u64, written: WriteReason) {
        self.0.push_back(UnsyncedRecord { n, written });
    }

    /// Removes the records up to `n`, which are durable. Returns whether one installed a snapshot.
    pub(super) fn confirm(&mut self, n: u64) -> bool {
        let mut installed = false;
        while let Some(done) = self.0.pop_front_if(|record| record.n <= n) {
            installed |= done.adds() == Some(&Appended::Snapshot);
        }
        installed
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether any unsynced record has entries or a snapshot.
    pub(super) fn adds_to_log(&self) -> bool {
        self.0.iter().any(|record| record.adds().is_some())
    }

    pub(super) fn has_snapshot(&self) -> bool {
        self.0.iter().any(|record| record.adds() == Some(&Appended::Snapshot))
    }

    /// The number of the oldest `Ready` that is not durable.
    pub(super) fn oldest_ready(&self) -> Option<u64> {
        self.0.iter().find_map(UnsyncedRecord::ready)
    }

    pub(super) fn newest_ready_persist(&self) -> Option<u64> {
        self.0.iter().rev().find(|record| record.ready().is_some()).map(|record| record.n)
    }

    /// The number of the newest `Persist` with a new term or vote.
    pub(super) fn newest_vote(&self) -> Option<u64> {
        let votes = |record: &&UnsyncedRecord| {
            matches!(record.written, WriteReason::Ready { votes: true, .. })
        };
        self.0.iter().rev().find(votes).map(|record| record.n)
    }
}

impl UnsyncedRecord {
    const fn ready(&self) -> Option<u64> {
        match self.written {
            WriteReason::Ready { number, .. } => Some(number),
            WriteReason::Compaction => None,
        }
    }

    const fn adds(&self) -> Option<&Appended> {
        match &self.written {
            WriteReason::Ready { adds, .. } => adds.as_ref(),
            WriteReason::Compaction => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ready(number: u64, votes: bool, adds: Option<Appended>) -> WriteReason {
        WriteReason::Ready { number, votes, adds }
    }

    #[test]
    fn nothing_waits_for_a_compaction() {
        let mut unsynced = Unsynced::default();
        unsynced.push(1, ready(7, true, None));
        unsynced.push(2, WriteReason::Compaction);
        assert_eq!((unsynced.newest_ready_persist(), unsynced.newest_vote()), (Some(1), Some(1)));
        assert!(!unsynced.confirm(1));
        assert_eq!((unsynced.newest_ready_persist(), unsynced.oldest_ready()), (None, None));
        assert!(!unsynced.is_empty() && !unsynced.adds_to_log());
    }

    #[test]
    fn snapshot_install_is_reported_once_durable() {
        let mut unsynced = Unsynced::default();
        unsynced.push(1, ready(7, false, Some(Appended::Entries)));
        unsynced.push(2, ready(8, false, Some(Appended::Snapshot)));
        assert!(!unsynced.confirm(1) && unsynced.has_snapshot());
        assert_eq!(unsynced.oldest_ready(), Some(8));
        assert!(unsynced.confirm(2) && !unsynced.has_snapshot());
    }
}
