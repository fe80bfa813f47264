//! What comes next: schedules by their next fire time, and tasks that wait for a moment.

use crate::id::{RecordRef, Serial, Slot};
use crate::spec::Recurrence;
use crate::state::State;
use crate::state::rows::record::{Phase, flag};
use crate::time::Timestamp;

/// A task's place in the order of what comes next: its moment, then its age.
pub type Moment = (Timestamp, Serial);

/// A schedule's stored next fire time, with the facts that a leader needs to verify it.
#[derive(Clone, Copy, Debug)]
pub struct StoredFire<'a> {
    /// The rule and its policies.
    pub recurrence: &'a Recurrence,
    /// The task's `next_run_at`.
    pub next: Timestamp,
    /// The latest fire time that was taken.
    pub last: Option<Timestamp>,
    /// When the task last changed. No occurrence after this time has been taken or passed over.
    pub updated_at: Timestamp,
}

impl State {
    /// The stored next fire time of a schedule, if it has one.
    pub fn stored_fire(&self, task: RecordRef) -> Option<StoredFire<'_>> {
        let (record, schedule) = (self.record(task)?, self.schedules.at(task.slot.0)?);
        Some(StoredFire {
            recurrence: schedule.recurrence.as_ref()?,
            next: schedule.next_run_at?,
            last: schedule.last_fire_time,
            updated_at: record.updated_at,
        })
    }

    /// Schedules whose clocks go, behind a place, by their next fire time. A pause of the cluster
    /// changes nothing: the order stays when it ends.
    pub fn next_schedules(
        &self,
        after: Option<Moment>,
    ) -> impl Iterator<Item = (Moment, RecordRef)> + '_ {
        let after = after.map(|(at, serial)| (at, serial.0));
        self.schedules.due_after(after).map(|(at, serial, slot)| {
            let serial = Serial(serial);
            ((at, serial), RecordRef { slot: Slot(slot), serial })
        })
    }

    /// Tasks that run once and wait for their moment, behind a place. At most `most` waiting runs are
    /// looked at, those before the place too; `None` is the last word when there are more.
    pub fn next_waiting(
        &self,
        after: Option<Moment>,
        most: usize,
    ) -> impl Iterator<Item = Option<(Moment, RecordRef)>> + '_ {
        let after = after.map(|(at, serial)| (at, serial.0));
        self.timers.in_order(&self.slab, after, most).filter_map(|slot| {
            let Some(slot) = slot else { return Some(None) };
            let record = self.slab.at(slot)?;
            // A retry is no moment that anybody has named.
            let Phase::Waiting { until, backoff: false, .. } = record.phase else { return None };
            let hidden = record.has(flag::RUN | flag::NAMELESS);
            (!hidden).then(|| Some(((until, Serial(record.serial)), record.named(slot))))
        })
    }
}
