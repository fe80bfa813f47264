//! Runs that share a key: who of them stands in line, and who follows. Nothing is handed from one to
//! the next: a key that a command has touched is asked again at its end, and whoever may stand by then
//! does. Nobody who stands steps back: his place is the time that he has waited.

use alloc::vec::Vec;

use crate::state::State;
use crate::state::index::keys::{KeyId, Member};
use crate::state::index::queues::QueueId;
use crate::state::rows::record::{NONE, Phase};

impl State {
    /// A run among those that share its key; `None` for one without.
    pub(in crate::state) fn keyed(&self, slot: u32) -> Option<Member> {
        let record = self.slab.at(slot)?;
        let held = self.profiles.at(record.profile)?;
        let (key, class, priority) = (held.key?, held.class, record.priority);
        Some(Member { key, class, priority, serial: record.serial, slot })
    }

    /// Whether a run that comes must wait for others of its key.
    pub(in crate::state::apply) fn is_behind(&self, run: &Member) -> bool {
        !self.classes.keys.is_clear(run) || self.room_of_key(run.key) == 0
    }

    /// Asks again for each key that something has changed for. Upholds S32.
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

    /// One of each class and priority comes to the end of its line, if none stands there. They go in the
    /// order in which they were made: the numbers of classes differ from node to node.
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

    /// More of each key of a queue may run: those are asked again that may have been full. It is the one
    /// command that may look at more than a thousand rows, one for each open attempt, at an operator's
    /// word.
    pub(in crate::state) fn touch_keys(&mut self, queue: QueueId) {
        for key in self.classes.keys.running_in(queue) {
            self.classes.keys.touch(key);
        }
    }
}
