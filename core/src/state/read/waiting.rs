//! Queries on waiting runs that are cheap enough to repeat after every entry of a forecast.

use crate::id::RecordRef;
use crate::state::State;
use crate::state::view::WaitCode;

impl State {
    /// Why a run waits, unless the reason depends on workers.
    pub(crate) fn wait_code(&self, run: RecordRef) -> Option<WaitCode> {
        let (slot, record) = (run.slot.0, self.record(run)?);
        let wait = match self.is_ready(run) {
            true => self.explain_queued(slot, record.updated_at),
            false => self.wait_of(slot, record, self.task_pause(self.task_of(run)?.slot.0)),
        };
        wait.map(|wait| wait.code)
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
