//! Measures the memory that is held only until history stores it (P9.5): finished records, closed
//! attempts, journal entries and the outbox itself. All nodes compute the same values.

use crate::state::State;

/// The overhead of a finished record beyond its body: its row, id entry and part of a page.
const RECORD_BYTES: u64 = 192;
/// The overhead of a closed attempt or a journal entry beyond its text.
const ATTEMPT_BYTES: u64 = 192;
const REFERENCE_BYTES: u64 = 24;

/// The size of the finished rows that wait for history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BacklogSize {
    /// The number of finished tasks and runs.
    pub(crate) records: u64,
    /// The size of those records, the closed attempts and the journal entries.
    pub(crate) bytes: u64,
}

impl BacklogSize {
    /// Counts a finished record whose body has this size.
    pub(crate) const fn add_record(&mut self, bytes: u64) {
        self.records += 1;
        self.bytes += RECORD_BYTES + bytes;
    }

    pub(crate) const fn remove_record(&mut self, bytes: u64) {
        self.records -= 1;
        self.bytes -= RECORD_BYTES + bytes;
    }

    /// Counts a closed attempt or a journal entry whose text has this size.
    pub(crate) const fn add_attempt(&mut self, bytes: u64) {
        self.bytes += ATTEMPT_BYTES + bytes;
    }

    pub(crate) const fn remove_attempt(&mut self, bytes: u64) {
        self.bytes -= ATTEMPT_BYTES + bytes;
    }
}

impl State {
    pub const fn finished_in_memory(&self) -> u64 {
        self.backlog.records
    }

    /// The bytes that stay in memory only until history stores them (P9.5).
    pub const fn outbox_bytes(&self) -> u64 {
        let references = self.outbox.newest() - self.outbox.stored();
        self.backlog.bytes + references * REFERENCE_BYTES
    }
}
