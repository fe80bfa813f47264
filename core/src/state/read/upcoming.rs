//! Lists upcoming work in order of time: schedules by next fire time, and delayed one-off tasks.

use crate::id::{RecordRef, Serial};
use crate::spec::Recurrence;
use crate::state::State;
use crate::state::rows::record::{Phase, flag};
use crate::time::Timestamp;

/// A task's position in the list of upcoming work: its due time, then its serial.
pub type DuePosition = (Timestamp, Serial);

/// A schedule's stored next fire time, with the facts that a leader needs to verify it.
#[derive(Clone, Copy, Debug)]
pub struct StoredFire<'a> {
    pub recurrence: &'a Recurrence,
    pub next: Timestamp,
    /// The latest fire time that has fired or was skipped.
    pub last: Option<Timestamp>,
    /// When the task last changed. No later occurrence has fired or been skipped.
    pub updated_at: Timestamp,
}

impl State {
    pub fn stored_fire(&self, task: RecordRef) -> Option<StoredFire<'_>> {
        let (record, schedule) = (self.record(task)?, self.records.series(task.slot)?);
        Some(StoredFire {
            recurrence: schedule.recurrence.as_ref()?,
            next: schedule.next_run_at?,
            last: schedule.last_fire_time,
            updated_at: record.updated_at,
        })
    }

    /// The schedules after a position that are neither paused nor held, by next fire time. A
    /// cluster pause is ignored, because the order is the same after it.
    pub fn next_schedules(
        &self,
        after: Option<DuePosition>,
    ) -> impl Iterator<Item = (DuePosition, RecordRef)> + '_ {
        let after = after.map(|(at, serial)| (at, serial.0));
        self.records.schedules().due_after(after).map(|(at, serial, slot)| {
            let serial = Serial(serial);
            ((at, serial), RecordRef { slot, serial })
        })
    }

    /// The delayed one-off tasks after a position. Visits at most `max` waiting runs, including
    /// those before the position, and yields a final `None` if it stops early.
    pub fn next_waiting(
        &self,
        after: Option<DuePosition>,
        max: usize,
    ) -> impl Iterator<Item = Option<(DuePosition, RecordRef)>> + '_ {
        let after = after.map(|(at, serial)| (at, serial.0));
        self.records.timers().in_order(self.records.slab(), after, max).filter_map(|slot| {
            let Some(slot) = slot else { return Some(None) };
            let record = self.records.get(slot)?;
            // A retry's backoff is not a start time that a client chose.
            let Phase::Waiting { until, backoff: false, .. } = record.phase else { return None };
            let hidden = record.has(flag::RUN | flag::ID_RELEASED);
            (!hidden).then(|| Some(((until, Serial(record.serial)), record.reference(slot))))
        })
    }
}
