//! Debounce: of a burst of tasks that share a key one runs.
//!
//! Only tasks that run once meet, and only where both want the same: nobody loses a task to another's
//! wish. Of a key and a policy at most one can be met, so that one command touches one task more. What has
//! begun, was changed or asked for by somebody, or was put off for long enough can never be met again: the
//! next one that comes begins a row of its own.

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
    /// Lets a new task, which is in no structure yet, meet the one of its key that waits. Gives the moment
    /// at which it is due at the latest; `None` when it is the one to be skipped.
    pub(in crate::state::apply) fn meet(
        &mut self,
        slot: u32,
        changes: &mut Changes,
    ) -> Option<Timestamp> {
        let Some((key, debounce)) = self.debounce_of(slot) else { return Some(Timestamp::MAX) };
        let (own, overlap) = (self.reference(slot), debounce.overlap());
        let waiting = self.classes.keys.newest(key, overlap).filter(|it| self.can_be_met(*it));
        if let Some(waiting) = waiting.map(|it| it.slot.0) {
            if debounce == Debounce::BufferOne {
                return None;
            }
            let since = self.row_since(waiting);
            self.touch(waiting);
            self.unlink(waiting);
            self.finish(waiting, TaskStatus::Skipped, changes);
            self.extras_mut(slot).row_since = Some(since);
        }
        self.classes.keys.set_newest(key, overlap, own);
        Some(self.put_off_until(slot, debounce))
    }

    /// What a task wants when it meets another one of its key; `None` for nearly all.
    pub(in crate::state) fn debounce_of(&self, slot: u32) -> Option<(KeyId, Debounce)> {
        let record = self.slab.at(slot)?;
        let held = self.profiles.at(record.profile)?;
        let (key, debounce) = (held.key?, held.profile.debounce?);
        (!record.has(flag::RUN | flag::RECURRING)).then_some((key, debounce))
    }

    /// Whether a new task would meet this one.
    fn can_be_met(&self, task: RecordRef) -> bool {
        let slot = task.slot.0;
        let (Some(record), Some((_, debounce))) = (self.record(task), self.debounce_of(slot))
        else {
            return false;
        };
        // Whoever changes a task, or triggers it, means this one.
        let meant = self.extras.get(&slot).is_some_and(|own| own.asked || own.changes > 0);
        let waits = record.attempts == 0 && !record.is_done();
        waits && !meant && self.put_off_until(slot, debounce) > self.meta.at
    }

    /// When a task is due, however many come after it (P6.5).
    fn put_off_until(&self, slot: u32, debounce: Debounce) -> Timestamp {
        match debounce.postpone_max_ms() {
            Some(most) => self.row_since(slot) + Duration::from_millis(most),
            None => Timestamp::MAX,
        }
    }

    /// When the first task of a row came, whose latest this one is.
    fn row_since(&self, slot: u32) -> Timestamp {
        let since = self.extras.get(&slot).and_then(|own| own.row_since);
        since.or_else(|| Some(self.slab.at(slot)?.created_at)).unwrap_or_default()
    }

    /// Somebody triggers a task that waits: no other takes its place any more.
    pub(in crate::state::apply) fn ask_for(&mut self, slot: u32) {
        if self.debounce_of(slot).is_some() {
            self.touch(slot);
            self.extras_mut(slot).asked = true;
        }
    }

    /// Tells the key of a task, which has come with a snapshot, that the next one meets it.
    pub(in crate::state) fn recall_newest(&mut self, slot: u32) {
        let task = self.reference(slot);
        if let Some((key, debounce)) = self.debounce_of(slot)
            && self.can_be_met(task)
        {
            self.classes.keys.set_newest(key, debounce.overlap(), task);
        }
    }

    /// Whether a task's key knows it, if the next one is to meet it: for the audit.
    pub(in crate::state) fn is_known_to_key(&self, slot: u32) -> bool {
        let task = self.reference(slot);
        self.debounce_of(slot).is_none_or(|(key, debounce)| {
            !self.can_be_met(task)
                || self.classes.keys.newest(key, debounce.overlap()) == Some(task)
        })
    }
}
