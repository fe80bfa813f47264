//! Cancelled schedules that are resumed (S61).

use dtask_core::state::Applied;
use dtask_core::time::Timestamp;

use super::{Entry, Kind, Ledger, Meaning};
use crate::check::timetable::Timetable;
use crate::check::{Violation, hold};

impl Ledger {
    /// S61: a revived schedule was not deleted, and goes on with its first fire time after the revival. From
    /// there S15 checks its fire times as usual, so none that it took before the cancel can repeat.
    pub(super) fn revive(
        &mut self,
        entry: Entry<'_>,
        serial: u64,
        first: Timestamp,
        answer: Applied,
    ) -> Result<Meaning, Violation> {
        if answer != Applied::Done {
            return Ok(Meaning::Nothing);
        }
        let at_rest = self.is_at_rest(serial);
        let Some(task) = self.records.get_mut(&serial) else {
            return Err(Violation::new("S8", format!("unknown {serial} is revived")));
        };
        let id = &task.id;
        hold!("S61", !task.deleted, "{id} is revived after it was deleted");
        let Kind::Recurring { recurrence, timetable, next, closing, rests, .. } = &mut task.kind
        else {
            return Err(Violation::new("S61", format!("{id} is revived and has no schedule")));
        };
        if closing.take().is_none() {
            return Ok(Meaning::Nothing);
        }
        *timetable = Timetable::of(recurrence, first);
        hold!("S61", first > entry.at, "{id} is revived at {} with fire time {first}", entry.at);
        if let Some(timetable) = timetable {
            hold!("S61", timetable.names(first), "{id} goes on with {first}, no fire time of it");
        }
        *rests = recurrence.details.from_finish && !at_rest;
        *next = Some(first).filter(|_| !*rests);
        (task.cancelled, task.resumed_at) = (false, entry.at);
        if task.done.take().is_some() {
            task.back_at = entry.index;
        }
        self.touched.tasks.insert(serial);
        self.end_streaks(serial);
        Ok(Meaning::Revived)
    }
}
