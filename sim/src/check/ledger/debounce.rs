//! Models debounce (S35): which task of a burst with one concurrency key runs, and by when. It
//! scans all unfinished tasks instead of keeping an index.

use dtask_core::spec::Debounce;
use dtask_core::time::Timestamp;

use super::{FinalStatus, Ledger, LedgerRecord, RecordKind};

/// The debounce state of a one-off task.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DebounceState {
    /// When the first task of its burst arrived.
    since: Timestamp,
    /// Whether it was triggered while it waited.
    pub(super) is_triggered: bool,
    /// Whether `postpone_max` made it due earlier than it asked.
    is_capped: bool,
}

impl Ledger {
    /// Whether `postpone_max` shortened a task's wait.
    pub fn is_debounce_capped(&self, serial: u64) -> bool {
        self.records.get(&serial).is_some_and(|task| task.burst.is_capped)
    }

    /// S35: a new task replaces the waiting task of its key, or is skipped for it, if both have the
    /// same policy. It is due by the burst's `postpone_max`.
    pub(super) fn apply_debounce(&mut self, serial: u64, at: Timestamp) {
        let Some(new) = self.records.get_mut(&serial) else { return };
        new.burst.since = at;
        let Some(debounce) =
            new.profile.debounce.filter(|_| matches!(new.kind, RecordKind::OneOff))
        else {
            return;
        };
        let new = new.clone();
        let others = self.unfinished().filter(|(other, _)| *other != serial);
        let met = others.filter(|(_, other)| other.is_debounced_by(&new, at));
        let met: Vec<(u64, Timestamp)> =
            met.map(|(other, task)| (other, task.burst.since)).collect();
        self.touched.tasks.insert(serial);
        if debounce == Debounce::BufferOne && !met.is_empty() {
            return self.skip(serial, at);
        }
        let first = met.iter().map(|(_, since)| *since).min();
        for (other, _) in met {
            self.skip(other, at);
        }
        if let Some(new) = self.records.get_mut(&serial) {
            new.burst.since = first.unwrap_or(at);
            let latest = new.postpone_limit();
            new.burst.is_capped = first.is_some() && latest < new.not_before;
            new.not_before = new.not_before.min(latest);
            new.due_by = new.not_before;
        }
    }

    fn skip(&mut self, serial: u64, at: Timestamp) {
        self.touched.skipped.insert(serial);
        if let Some(task) = self.records.get_mut(&serial) {
            let is_first_kept = task.profile.debounce == Some(Debounce::BufferOne);
            task.visible.reason = if is_first_kept { "overlap" } else { "replaced" }.into();
        }
        self.end(serial, FinalStatus::Skipped, at);
    }
}

impl LedgerRecord {
    /// Whether `new` is debounced against this task.
    fn is_debounced_by(&self, new: &Self, at: Timestamp) -> bool {
        let burst_of = |task: &Self| {
            let overlap = task.profile.debounce.map(Debounce::overlap);
            (task.profile.queue.clone(), task.profile.key.clone(), overlap)
        };
        // A task that was edited or triggered is no longer replaced.
        let is_pinned = self.revision > 1 || self.burst.is_triggered;
        let waits = matches!(self.kind, RecordKind::OneOff) && self.began.is_none();
        waits && !is_pinned && burst_of(self) == burst_of(new) && self.postpone_limit() > at
    }

    fn postpone_limit(&self) -> Timestamp {
        let most = self.profile.debounce.and_then(Debounce::postpone_max_ms);
        most.map_or(Timestamp::MAX, |ms| self.burst.since.plus_micros(1_000 * ms as i64))
    }
}
