//! Measures the memory that is held only until history stores it (P9.5): finished records, closed
//! attempts, appended rows and the outbox itself. All nodes compute the same values.

use crate::state::State;

/// The overhead of a finished record, a closed attempt or an appended row beyond its variable parts.
const ROW_BYTES: u64 = 192;
const REFERENCE_BYTES: u64 = 24;

impl State {
    pub const fn finished_in_memory(&self) -> u64 {
        self.records.totals().finished
    }

    /// The bytes that stay in memory only until history stores them (P9.5).
    pub fn outbox_bytes(&self) -> u64 {
        let references = self.outbox.newest() - self.outbox.stored();
        let records = self.records.totals();
        let rows =
            records.finished + (self.attempts.closed_len() + self.appended.entries().len()) as u64;
        let bytes = records.finished_bytes + self.attempts.bytes() + self.appended.bytes();
        bytes + rows * ROW_BYTES + references * REFERENCE_BYTES
    }
}
