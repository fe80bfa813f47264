//! The records that are on their way to this node's disk, and what each of them holds up.

use alloc::collections::VecDeque;

/// What the host was asked to persist and has not confirmed, oldest first.
#[derive(Default)]
pub(super) struct Unsynced(VecDeque<Pending>);

/// One `Persist`.
struct Pending {
    n: u64,
    written: Written,
}

/// Why a record was written.
pub(super) enum Written {
    /// raft's Ready of this number had to be synced.
    Ready {
        number: u64,
        /// It has a new term or vote, so a leader's messages wait for it (P3.3).
        votes: bool,
        /// What it adds to the log: elections wait for that (P3.4).
        adds: Option<Added>,
    },
    /// Older segments may go. raft does not know of it, and nothing waits.
    Compaction,
}

/// What a record adds to the log.
#[derive(PartialEq, Eq)]
pub(super) enum Added {
    Entries,
    /// A snapshot in the log's place, perhaps with entries behind it.
    Snapshot,
}

impl Unsynced {
    pub(super) fn push(&mut self, n: u64, written: Written) {
        self.0.push_back(Pending { n, written });
    }

    /// Every `Persist` up to `n` is durable. Whether a snapshot was installed by one of them.
    pub(super) fn confirm(&mut self, n: u64) -> bool {
        let mut installed = false;
        while let Some(done) = self.0.pop_front_if(|record| record.n <= n) {
            installed |= done.adds() == Some(&Added::Snapshot);
        }
        installed
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Entries or a snapshot are on their way.
    pub(super) fn adds_to_log(&self) -> bool {
        self.0.iter().any(|record| record.adds().is_some())
    }

    /// A snapshot is on its way.
    pub(super) fn installs(&self) -> bool {
        self.0.iter().any(|record| record.adds() == Some(&Added::Snapshot))
    }

    /// The oldest of raft's Readies that is not durable.
    pub(super) fn oldest_ready(&self) -> Option<u64> {
        self.0.iter().find_map(Pending::ready)
    }

    /// The newest `Persist` that raft has asked for.
    pub(super) fn newest_of_raft(&self) -> Option<u64> {
        self.0.iter().rev().find(|record| record.ready().is_some()).map(|record| record.n)
    }

    /// The newest `Persist` with a new term or vote.
    pub(super) fn newest_vote(&self) -> Option<u64> {
        let votes =
            |record: &&Pending| matches!(record.written, Written::Ready { votes: true, .. });
        self.0.iter().rev().find(votes).map(|record| record.n)
    }
}

impl Pending {
    const fn ready(&self) -> Option<u64> {
        match self.written {
            Written::Ready { number, .. } => Some(number),
            Written::Compaction => None,
        }
    }

    const fn adds(&self) -> Option<&Added> {
        match &self.written {
            Written::Ready { adds, .. } => adds.as_ref(),
            Written::Compaction => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ready(number: u64, votes: bool, adds: Option<Added>) -> Written {
        Written::Ready { number, votes, adds }
    }

    #[test]
    fn a_compaction_holds_nothing_up() {
        let mut unsynced = Unsynced::default();
        unsynced.push(1, ready(7, true, None));
        unsynced.push(2, Written::Compaction);
        assert_eq!((unsynced.newest_of_raft(), unsynced.newest_vote()), (Some(1), Some(1)));
        assert!(!unsynced.confirm(1));
        assert_eq!((unsynced.newest_of_raft(), unsynced.oldest_ready()), (None, None));
        assert!(!unsynced.is_empty() && !unsynced.adds_to_log());
    }

    #[test]
    fn an_installation_is_told_once_it_is_durable() {
        let mut unsynced = Unsynced::default();
        unsynced.push(1, ready(7, false, Some(Added::Entries)));
        unsynced.push(2, ready(8, false, Some(Added::Snapshot)));
        assert!(!unsynced.confirm(1) && unsynced.installs());
        assert_eq!(unsynced.oldest_ready(), Some(8));
        assert!(unsynced.confirm(2) && !unsynced.installs());
    }
}
