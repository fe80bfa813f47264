//! Queries on waiting runs that are cheap enough to repeat often, as forecasts and the leader's
//! samples do.

use crate::id::{RecordRef, Slot};
use crate::state::view::WaitCode;
use crate::state::{ClassId, State, keys};

impl State {
    /// Why a run waits, unless the reason depends on workers.
    pub(crate) fn wait_code(&self, run: RecordRef) -> Option<WaitCode> {
        let (slot, record) = (run.slot, self.record(run)?);
        let wait = match self.is_ready(run) {
            true => self.explain_queued(slot, record.updated_at),
            false => self.wait_of(slot, record, self.task_pause(self.task_of(run)?.slot)),
        };
        wait.map(|wait| wait.code)
    }

    /// The lowest priority among the ready runs of a class.
    pub(crate) fn lowest_priority(&self, class: ClassId) -> Option<u8> {
        (0..).zip(self.classes.heads(class)).find(|(_, head)| *head != Slot::NONE).map(|it| it.0)
    }

    /// The queues and names of the full concurrency keys that runs wait for, among the first
    /// `scanned` keys with an open attempt.
    pub(crate) fn contended_keys(&self, scanned: usize) -> impl Iterator<Item = (&str, &str)> {
        let keys = &self.classes.keys;
        let full = keys.running().take(scanned).filter(|key| keys::free_in_key(self, *key) == 0);
        full.filter(|key| keys.queued(*key).chain(keys.promotable(*key)).next().is_some())
            .filter_map(|key| self.names_of_key(key))
    }

    /// Counts of the runs that are ready or wait for their concurrency key. A queue can appear
    /// several times, and its depth is the sum.
    pub fn queue_depths(&self) -> impl Iterator<Item = (&str, u64)> {
        let ready = self.nonempty_classes().map(|class| (class.queue, class.len as u64));
        let keyed = self.classes.keys.waiting().iter();
        ready.chain(
            keyed.filter_map(|(id, runs)| Some((&*self.classes.queues.get(*id)?.name, *runs))),
        )
    }
}
