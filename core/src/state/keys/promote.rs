//! Promotes runs that wait behind others with the same concurrency key.
//!
//! Runs do not hand over to each other. Instead, each key that a command touched is re-evaluated
//! after the command. A queued run keeps its position while its key is at the per-key limit. It is
//! demoted if it waits for the key's rate or order, because dispatch would have to skip it in every
//! plan, and any number of keys can wait for those.

use alloc::vec::Vec;

use crate::id::Slot;
use crate::state::State;
use crate::state::index::keys::{KeyId, KeyedRun};
use crate::state::index::queues::QueueId;
use crate::state::rows::record::Phase;

impl State {
    /// Whether a run that is being admitted must wait for others with its concurrency key.
    pub(in crate::state) fn must_wait_for_key(&self, run: &KeyedRun) -> bool {
        !self.classes.keys.is_group_empty(run)
            || self.key_capacity(run.key) == 0
            || self.next_in_order(run.key).is_some()
    }

    /// Makes a touched, unlinked run wait for its concurrency key.
    pub(in crate::state) fn put_behind_key(&mut self, run: KeyedRun) {
        self.edit(run.slot).set_phase(Phase::BehindKey);
        self.classes.keys.add_waiter(run);
        if self.limits_of_key(run.key).is_some_and(|limits| limits.ordered) {
            self.classes.keys.touch(run.key);
        }
    }

    /// Promotes waiting runs of every touched key that has capacity. Upholds S32.
    pub(in crate::state) fn promote_touched_keys(&mut self) {
        // A demotion touches its key again, and the second visit changes nothing.
        while !self.classes.keys.is_settled() {
            for key in self.classes.keys.take_touched() {
                if self.key_closed_until(key).is_some() {
                    self.demote_key(key, None);
                } else if let Some(next) = self.next_in_order(key) {
                    self.demote_key(key, Some(next));
                    let waits =
                        self.records.require(next).map(|it| it.phase) == Some(Phase::BehindKey);
                    if waits && self.key_capacity(key) > 0 {
                        self.records.keyed_run(next).into_iter().for_each(|run| self.promote(run));
                    }
                } else if self.key_capacity(key) > 0 {
                    self.promote_key(key);
                }
            }
        }
    }

    /// Takes the runs of a key out of their ready queues, other than `except`.
    fn demote_key(&mut self, key: KeyId, except: Option<Slot>) {
        let queued = self.classes.keys.queued(key).filter(|slot| Some(*slot) != except);
        for run in self.oldest_first(queued) {
            self.touch_run(run.slot);
            self.edit(run.slot).unlink();
            self.edit(run.slot).conditions_head(|head| head.was_demoted = true);
            self.put_behind_key(run);
        }
    }

    /// Queues the first waiting run of each class and priority that has none queued.
    fn promote_key(&mut self, key: KeyId) {
        for run in self.oldest_first(self.classes.keys.promotable(key)) {
            self.promote(run);
        }
    }

    fn promote(&mut self, run: KeyedRun) {
        self.touch_run(run.slot);
        let sequence = self.meta.next_sequence;
        self.meta.next_sequence += 1;
        self.classes.keys.promote(run);
        self.edit(run.slot).enqueue(run.class, sequence);
    }

    /// Sorts runs in order of creation, because class ids differ between nodes.
    fn oldest_first(&self, slots: impl Iterator<Item = Slot>) -> Vec<KeyedRun> {
        let mut runs = Vec::from_iter(slots.filter_map(|slot| self.records.keyed_run(slot)));
        runs.sort_unstable_by_key(|run| run.serial);
        runs
    }

    /// Touches the keys of a queue that may have been full, after its per-key limit was raised, or
    /// `all` its keys. Only this operator command can visit more than 1,000 rows.
    pub(in crate::state) fn touch_keys(&mut self, queue: QueueId, all: bool) {
        let keys = &mut self.classes.keys;
        for key in if all { keys.all_in(queue) } else { keys.running_in(queue) } {
            keys.touch(key);
        }
    }
}
