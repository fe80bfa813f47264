//! Debounce: of a burst of one-off tasks with the same concurrency key, only one runs.
//!
//! Tasks are debounced only against tasks with the same policy, so one client's policy cannot drop
//! another's task. Each key and policy has at most one candidate, so a command touches at most one
//! other task. A task stops being a candidate once it has started, was edited or triggered, or has
//! reached its maximum delay. The next task then starts a new burst.

use core::time::Duration;

use crate::id::RecordRef;
use crate::spec::Debounce;
use crate::state::State;
use crate::state::apply::Changes;
use crate::state::index::keys::KeyId;
use crate::state::rows::record::flag;
use crate::state::view::TaskStatus;
use crate::time::Timestamp;

impl State {
    /// Debounces a new, unlinked task against the waiting task with the same key. Returns the
    /// latest time at which the new task is due, or `None` if it must be skipped.
    pub(in crate::state::apply) fn apply_debounce(
        &mut self,
        slot: u32,
        changes: &mut Changes,
    ) -> Option<Timestamp> {
        let Some((key, debounce)) = self.debounce_of(slot) else { return Some(Timestamp::MAX) };
        let (own, overlap) = (self.reference(slot), debounce.overlap());
        let waiting =
            self.classes.keys.newest(key, overlap).filter(|it| self.is_debounce_candidate(*it));
        if let Some(waiting) = waiting.map(|it| it.slot.0) {
            if debounce == Debounce::BufferOne {
                return None;
            }
            let since = self.burst_start(waiting);
            self.touch(waiting);
            self.unlink(waiting);
            self.finish(waiting, TaskStatus::Skipped, changes);
            self.extras_mut(slot).burst_start = Some(since);
        }
        self.classes.keys.set_newest(key, overlap, own);
        Some(self.debounce_deadline(slot, debounce))
    }

    pub(in crate::state) fn debounce_of(&self, slot: u32) -> Option<(KeyId, Debounce)> {
        let record = self.slab.get(slot)?;
        let interned = self.profiles.get(record.profile)?;
        let (key, debounce) = (interned.key?, interned.profile.debounce?);
        (!record.has(flag::RUN | flag::RECURRING)).then_some((key, debounce))
    }

    /// Whether a new task would be debounced against this one.
    fn is_debounce_candidate(&self, task: RecordRef) -> bool {
        let slot = task.slot.0;
        let (Some(record), Some((_, debounce))) = (self.record(task), self.debounce_of(slot))
        else {
            return false;
        };
        // A client that edits or triggers a task wants that specific task to run.
        let is_exempt =
            self.extras.get(&slot).is_some_and(|own| own.debounce_exempt || own.edits > 0);
        let waits = record.attempts == 0 && !record.is_done();
        waits && !is_exempt && self.debounce_deadline(slot, debounce) > self.meta.at
    }

    /// The latest time at which a task is due, however many tasks follow it (P6.5).
    fn debounce_deadline(&self, slot: u32, debounce: Debounce) -> Timestamp {
        match debounce.postpone_max_ms() {
            Some(max_ms) => self.burst_start(slot) + Duration::from_millis(max_ms),
            None => Timestamp::MAX,
        }
    }

    /// When the first task of this task's burst was submitted.
    fn burst_start(&self, slot: u32) -> Timestamp {
        let since = self.extras.get(&slot).and_then(|own| own.burst_start);
        since.or_else(|| Some(self.slab.get(slot)?.created_at)).unwrap_or_default()
    }

    /// Exempts a triggered task from being replaced by a later one.
    pub(in crate::state::apply) fn exempt_from_debounce(&mut self, slot: u32) {
        if self.debounce_of(slot).is_some() {
            self.touch(slot);
            self.extras_mut(slot).debounce_exempt = true;
        }
    }

    /// Registers a task from a snapshot as the debounce candidate of its key.
    pub(in crate::state) fn index_debounce_candidate(&mut self, slot: u32) {
        let task = self.reference(slot);
        if let Some((key, debounce)) = self.debounce_of(slot)
            && self.is_debounce_candidate(task)
        {
            self.classes.keys.set_newest(key, debounce.overlap(), task);
        }
    }

    /// For the consistency check: whether a debounce candidate is in the key index.
    pub(in crate::state) fn is_debounce_indexed(&self, slot: u32) -> bool {
        let task = self.reference(slot);
        self.debounce_of(slot).is_none_or(|(key, debounce)| {
            !self.is_debounce_candidate(task)
                || self.classes.keys.newest(key, debounce.overlap()) == Some(task)
        })
    }
}
