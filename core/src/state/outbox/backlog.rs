//! Measures the memory that is held only until history stores it (P9.5): finished records, closed
//! attempts, appended rows and the outbox itself. All nodes compute the same values.

use crate::id::Slot;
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
        let kept = self.records.all_conditions().kept_attempt_bytes();
        (bytes + rows * ROW_BYTES + references * REFERENCE_BYTES).saturating_sub(kept)
    }

    /// The memory of a run's last attempt, if that is closed and has not been freed.
    pub(in crate::state) fn last_attempt_bytes(&self, slot: Slot) -> u64 {
        let last = self.records.get(slot).and_then(|run| self.attempts.get(run.last_token));
        last.and_then(|it| it.result.as_ref()).map_or(0, |result| ROW_BYTES + result.bytes())
    }
}
