//! Promotes runs that wait behind others with the same concurrency key.
//!
//! Runs do not hand over to each other. Instead, each key that a command touched is re-evaluated
//! after the command. A queued run is never demoted, so it keeps the position that it has waited
//! for.

use alloc::vec::Vec;

use crate::state::State;
use crate::state::index::keys::{KeyId, Member};
use crate::state::index::queues::QueueId;
use crate::state::rows::record::{NONE, Phase};

impl State {
    /// The run's entry in the key index, or `None` if it has no concurrency key.
    pub(in crate::state) fn keyed(&self, slot: u32) -> Option<Member> {
        let record = self.slab.at(slot)?;
        let held = self.profiles.at(record.profile)?;
        let (key, class, priority) = (held.key?, held.class, record.priority);
        Some(Member { key, class, priority, serial: record.serial, slot })
    }

    /// Whether a run that is being admitted must wait for others with its concurrency key.
    pub(in crate::state::apply) fn is_behind(&self, run: &Member) -> bool {
        !self.classes.keys.is_clear(run) || self.room_of_key(run.key) == 0
    }

    /// Promotes waiting runs of every touched key that has capacity. Upholds S32.
    pub(in crate::state::apply) fn settle_keys(&mut self) {
        if self.classes.keys.is_settled() {
            return;
        }
        for key in self.classes.keys.take_touched() {
            if self.room_of_key(key) > 0 {
                self.call_up(key);
            }
        }
    }

    /// Queues the first waiting run of each class and priority that has none queued. Runs are
    /// queued in order of creation, because class ids differ between nodes.
    fn call_up(&mut self, key: KeyId) {
        let firsts = self.classes.keys.firsts(key).filter_map(|slot| self.keyed(slot));
        let mut next: Vec<Member> = firsts.collect();
        next.sort_unstable_by_key(|run| run.serial);
        for run in next {
            self.touch_run(run.slot);
            let Some(record) = self.slab.at_mut(run.slot) else { continue };
            let sequence = self.meta.next_sequence;
            record.phase = Phase::Ready { sequence, prev: NONE, next: NONE };
            self.meta.next_sequence += 1;
            self.classes.keys.step_up(run);
            self.classes.push(&mut self.slab, run.class, run.slot);
        }
    }

    /// Touches the keys of a queue that may have been full, after its per-key limit was raised.
    /// This operator command is the only one that can visit more than 1,000 rows: one per open
    /// attempt.
    pub(in crate::state) fn touch_keys(&mut self, queue: QueueId) {
        for key in self.classes.keys.running_in(queue) {
            self.classes.keys.touch(key);
        }
    }
}
