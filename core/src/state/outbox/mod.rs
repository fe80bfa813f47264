//! The history backlog (P9.1): a queue with a reference to the changed row for each change number.
//! It is derived from the change numbers in the rows.
//!
//! A reference is skipped unless it is its row's latest change. A short task therefore costs one
//! write, and a later change is never acknowledged through an earlier reference.

mod backlog;
mod batch;
mod rows;

pub use rows::{
    AttemptRow, AuditRow, HistoryBatch, HistoryGap, JournalRow, RunRow, TaskRow, WaitRow,
};

use crate::id::Slot;
use crate::state::index::fifo::Fifo;

/// The row that a change number refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ChangeRef {
    Record {
        slot: Slot,
        serial: u64,
    },
    Attempt {
        token: u64,
    },
    /// An audit or wait entry, or a change to a journal.
    Appended,
    /// The row has changed again or left memory.
    Superseded,
}

/// The changes that history has not stored, by change number.
#[derive(Debug)]
pub(super) struct HistoryOutbox {
    changes: Fifo<ChangeRef>,
}

impl HistoryOutbox {
    /// An empty outbox for a database that has all changes up to and including `stored`.
    pub(super) const fn after(stored: u64) -> Self {
        Self { changes: Fifo::starting_at(stored + 1) }
    }

    pub(super) const fn newest(&self) -> u64 {
        self.changes.end() - 1
    }

    /// The last change number that history has stored.
    pub(super) const fn stored(&self) -> u64 {
        self.changes.first() - 1
    }

    /// Appends a change and returns its number.
    pub(super) fn push(&mut self, change: ChangeRef) -> u64 {
        self.changes.push(change);
        self.newest()
    }

    pub(super) fn get(&self, number: u64) -> Option<ChangeRef> {
        self.changes.get(number)
    }

    pub(super) fn pop(&mut self) -> Option<(u64, ChangeRef)> {
        let number = self.changes.first();
        self.changes.pop().map(|change| (number, change))
    }

    /// Sets a reference while a snapshot is loaded. Returns false if `number` is out of range.
    pub(super) fn restore(&mut self, number: u64, change: ChangeRef) -> bool {
        self.changes.set(number, change)
    }
}
