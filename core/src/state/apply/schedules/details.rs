//! Applies a schedule's optional settings: `max_runs`, periods that count from the end of a run,
//! pausing after failures, and jitter.

use crate::id::RecordRef;
use crate::rng::mix;
use crate::spec::{Details, Recurrence, Rule};
use crate::state::apply::Changes;
use crate::state::rows::record::flag;
use crate::state::rows::schedules::Series;
use crate::state::{State, digest};
use crate::stored_text;
use crate::time::Timestamp;

impl Series {
    pub(in crate::state) fn details(&self) -> Option<&Details> {
        self.recurrence.as_ref().map(|recurrence| &recurrence.details)
    }

    /// Whether an edit to `new` resets the next fire time: it changes the fire times, or allows
    /// more runs after `max_runs` was reached.
    pub(in crate::state) fn is_set_by(&self, new: &Recurrence) -> bool {
        let more = new.details.max_runs.is_none_or(|most| self.counted < most);
        let same = self.recurrence.as_ref().is_some_and(|held| held.same_clock(new));
        !same || more && self.is_used_up()
    }

    /// Whether the schedule has reached `max_runs`.
    fn is_used_up(&self) -> bool {
        let most = self.details().and_then(|details| details.max_runs);
        most.is_some_and(|most| self.counted >= most)
    }
}

impl State {
    /// Counts a fire time of a touched schedule, and returns the next fire time to store. `next` is
    /// the rule's next occurrence, and `runs` is false if the fire time was skipped.
    pub(super) fn follow_up(
        &mut self,
        slot: u32,
        next: Option<Timestamp>,
        runs: bool,
    ) -> Option<Timestamp> {
        let schedule = self.schedules.at_mut(slot)?;
        let (counts, from_finish) =
            schedule.details().map_or((false, false), |it| (it.max_runs.is_some(), it.from_finish));
        schedule.counted += u32::from(runs && counts && !schedule.is_used_up());
        let goes_on = !schedule.is_used_up();
        schedule.rests = from_finish && goes_on;
        next.filter(|_| goes_on && !from_finish)
    }

    /// Sets the next fire time of a touched schedule whose period counts from the end of a run,
    /// once no such run is unfinished.
    pub(in crate::state::apply) fn wind(&mut self, slot: u32) {
        let stops = self.slab.at(slot).is_none_or(|task| task.has(flag::CANCEL));
        let (at, serial) = (self.meta.at, self.slab.at(slot).map_or(0, |task| task.serial));
        if !self.schedules.at(slot).is_some_and(|it| it.rests && it.is_at_rest()) {
            return;
        }
        let Some(schedule) = self.schedules.at_mut(slot) else { return };
        schedule.rests = false;
        let Some(recurrence) = &schedule.recurrence else { return };
        let Rule::Every { period_ms, .. } = recurrence.rule else { return };
        let period = i64::try_from(period_ms).unwrap_or(i64::MAX).saturating_mul(1_000);
        let next = at.plus_micros(period);
        let over = stops || recurrence.details.ends_at.is_some_and(|end| next > end);
        self.schedules.set_next(slot, serial, (!over).then_some(next));
    }

    /// Sets the next fire time of a touched schedule after an edit or revival. If the period counts
    /// from the end of a run that is in progress, it is set only when that run finishes.
    pub(in crate::state::apply) fn set_clock(&mut self, slot: u32, next: Option<Timestamp>) {
        let serial = self.slab.at(slot).map_or(0, |task| task.serial);
        let Some(schedule) = self.schedules.at(slot) else { return };
        let from_finish = schedule.details().is_some_and(|details| details.from_finish);
        let rests = from_finish && schedule.next_run_at.is_none() && !schedule.is_at_rest();
        if let Some(schedule) = self.schedules.at_mut(slot) {
            schedule.rests = rests;
        }
        self.schedules.set_next(slot, serial, next.filter(|_| !rests));
    }

    /// Updates a touched schedule after an edit of its details, which may reset its run count or
    /// lower `max_runs` to it.
    pub(in crate::state::apply) fn take_details(&mut self, slot: u32) {
        let serial = self.slab.at(slot).map_or(0, |task| task.serial);
        let Some(schedule) = self.schedules.at_mut(slot) else { return };
        let details = schedule.details().map(|it| (it.max_runs.is_some(), it.from_finish));
        let (counts, from_finish) = details.unwrap_or_default();
        if !counts {
            schedule.counted = 0;
        }
        schedule.rests &= from_finish && schedule.next_run_at.is_none();
        if schedule.is_used_up() {
            schedule.rests = false;
            self.schedules.set_next(slot, serial, None);
        }
    }

    /// Pauses a touched schedule that has reached `pause_after_failures`.
    pub(in crate::state::apply) fn pause_if_failing(
        &mut self,
        task: RecordRef,
        changes: &mut Changes,
    ) {
        let Some(schedule) = self.schedules.at(task.slot.0) else { return };
        let most = schedule.details().and_then(|details| details.pause_after_failures);
        if !schedule.stands && most.is_some_and(|most| schedule.failures >= most) {
            let note = stored_text::failures_note(schedule.failures);
            // The pause is refused if the schedule has finished or is stopping.
            let _ = self.pause(task, &note, changes);
        }
    }

    /// The time at which the run for a fire time is due. The jitter comes from a keyed hash, so
    /// every node computes the same time.
    pub(in crate::state::apply) fn spread(
        &self,
        task: RecordRef,
        fire_time: Timestamp,
    ) -> Timestamp {
        let details = self.schedules.at(task.slot.0).and_then(Series::details);
        let jitter = details.map_or(0, |details| details.jitter_ms).saturating_mul(1_000);
        if jitter == 0 {
            return fire_time;
        }
        let key = digest::seed(self.key);
        let draw =
            mix(mix(key ^ task.serial.0).wrapping_add(fire_time.as_micros().cast_unsigned()));
        let wait = ((u128::from(draw) * (u128::from(jitter) + 1)) >> 64) as u64;
        fire_time.plus_micros(i64::try_from(wait).unwrap_or(i64::MAX))
    }
}
