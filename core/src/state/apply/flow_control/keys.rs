//! Promotes runs that wait behind others with the same concurrency key.
//!
//! Runs do not hand over to each other. Instead, each key that a command touched is re-evaluated
//! after the command. A queued run is never demoted, so it keeps its position.

use alloc::vec::Vec;

use crate::state::State;
use crate::state::index::keys::{KeyId, KeyedRun};
use crate::state::index::queues::QueueId;

impl State {
    /// Whether a run that is being admitted must wait for others with its concurrency key.
    pub(in crate::state::apply) fn must_wait_for_key(&self, run: &KeyedRun) -> bool {
        !self.classes.keys.is_group_empty(run) || self.key_capacity(run.key) == 0
    }

    /// Promotes waiting runs of every touched key that has capacity. Upholds S32.
    pub(in crate::state::apply) fn promote_touched_keys(&mut self) {
        if self.classes.keys.is_settled() {
            return;
        }
        for key in self.classes.keys.take_touched() {
            if self.key_capacity(key) > 0 {
                self.promote_key(key);
            }
        }
    }

    /// Queues the first waiting run of each class and priority that has none queued. Runs are
    /// queued in order of creation, because class ids differ between nodes.
    fn promote_key(&mut self, key: KeyId) {
        let firsts =
            self.classes.keys.promotable(key).filter_map(|slot| self.records.keyed_run(slot));
        let mut next: Vec<KeyedRun> = firsts.collect();
        next.sort_unstable_by_key(|run| run.serial);
        for run in next {
            self.touch_run(run.slot);
            let sequence = self.meta.next_sequence;
            self.meta.next_sequence += 1;
            self.classes.keys.promote(run);
            self.edit(run.slot).enqueue(run.class, sequence);
        }
    }

    /// Touches the keys of a queue that may have been full, after its per-key limit was raised.
    /// Only this operator command can visit more than 1,000 rows: one per open attempt.
    pub(in crate::state) fn touch_keys(&mut self, queue: QueueId) {
        for key in self.classes.keys.running_in(queue) {
            self.classes.keys.touch(key);
        }
    }
}
