//! Applies a schedule's optional settings: `max_runs`, periods that count from the end of a run,
//! and pausing after failures.

use crate::id::{RecordRef, Slot};
use crate::spec::{Recurrence, RecurrenceRule, ScheduleDetails};
use crate::state::changes::Changes;
use crate::state::rows::record::flag;
use crate::state::rows::schedules::RunSeries;
use crate::state::view::ScheduleProgress;
use crate::state::{AuditAction, State};
use crate::stored_text;
use crate::time::Timestamp;

impl RunSeries {
    pub(in crate::state) fn details(&self) -> Option<&ScheduleDetails> {
        self.recurrence.as_ref().map(|recurrence| &recurrence.details)
    }

    /// Whether an edit to `new` resets the next fire time: it changes the fire times, or allows
    /// more runs after `max_runs` was reached.
    pub(in crate::state) fn is_rescheduled_by(&self, new: &Recurrence) -> bool {
        let more = new.details.max_runs.is_none_or(|max| self.counted < max);
        let same = self.recurrence.as_ref().is_some_and(|stored| stored.same_fire_times(new));
        !same || more && self.is_used_up()
    }

    pub(in crate::state) fn progress(&self) -> ScheduleProgress {
        let counts = self.details().is_some_and(|it| it.max_runs.is_some());
        let (phase, position) = (self.phase, self.position.clone());
        ScheduleProgress { counted_runs: counts.then_some(self.counted), phase, position }
    }

    /// Takes over the progress from a history row. If the row is too old to have a count, every run
    /// counts, so that the schedule never exceeds `max_runs`.
    pub(in crate::state) fn set_progress(&mut self, progress: &ScheduleProgress) {
        let max = self.details().and_then(|details| details.max_runs);
        self.counted = max.map_or(0, |max| progress.counted_runs.unwrap_or(self.runs.min(max)));
        self.phase = progress.phase.filter(|_| self.needs_phase() && self.next_run_at.is_none());
        if self.calendar_rule().is_some() {
            self.position.clone_from(&progress.position);
        }
    }

    fn needs_phase(&self) -> bool {
        self.recurrence.as_ref().is_some_and(Recurrence::needs_phase)
    }

    pub(in crate::state) fn is_used_up(&self) -> bool {
        let max = self.details().and_then(|details| details.max_runs);
        max.is_some_and(|max| self.counted >= max)
    }
}

/// Sets the next fire time of a touched schedule. Upholds S39: an interval that stops firing
/// keeps its phase.
pub(in crate::state) fn set_next_fire(state: &mut State, slot: Slot, next: Option<Timestamp>) {
    let keeps = next.is_none() && state.rules().keeps_phase();
    let Some(schedule) = state.edit(slot).series() else { return };
    let keeps = keeps && schedule.needs_phase();
    schedule.phase = schedule.next_run_at.or(schedule.phase).filter(|_| keeps);
    state.edit(slot).set_next_run(next);
}

/// Counts a fire time of a touched schedule, and returns the next fire time to store. `next` is
/// the rule's next occurrence, and `runs` is false if the fire time was skipped.
pub(super) fn advance_schedule(
    state: &mut State,
    slot: Slot,
    next: Option<Timestamp>,
    runs: bool,
) -> Option<Timestamp> {
    let schedule = state.edit(slot).series()?;
    let (counts, from_finish) =
        schedule.details().map_or((false, false), |it| (it.max_runs.is_some(), it.from_finish));
    schedule.counted += u32::from(runs && counts && !schedule.is_used_up());
    let has_runs_left = !schedule.is_used_up();
    schedule.awaits_run_end = from_finish && has_runs_left;
    next.filter(|_| has_runs_left && !from_finish)
}

/// Sets the next fire time of a touched schedule whose period counts from the end of a run,
/// once no such run is unfinished.
pub(in crate::state) fn start_period_after_run(state: &mut State, slot: Slot) {
    let stops = state.records.require(slot).is_none_or(|task| task.has(flag::CANCEL));
    if !state
        .records
        .series(slot)
        .is_some_and(|it| it.awaits_run_end && it.has_only_backfill_runs())
    {
        return;
    }
    let at = state.meta.at;
    let Some(schedule) = state.edit(slot).series() else { return };
    schedule.awaits_run_end = false;
    let Some(recurrence) = &schedule.recurrence else { return };
    let RecurrenceRule::Every { period_ms, .. } = recurrence.rule else { return };
    let period = i64::try_from(period_ms).unwrap_or(i64::MAX).saturating_mul(1_000);
    let next = at.plus_micros(period);
    let over = stops || recurrence.details.ends_at.is_some_and(|end| next > end);
    set_next_fire(state, slot, (!over).then_some(next));
}

/// Sets the next fire time of a touched schedule after an edit or revival. If the period counts
/// from the end of a run that is in progress, it is set only when that run finishes.
pub(in crate::state) fn reset_next_fire(state: &mut State, slot: Slot, next: Option<Timestamp>) {
    let Some(schedule) = state.edit(slot).series() else { return };
    let from_finish = schedule.details().is_some_and(|details| details.from_finish);
    let rests = from_finish && schedule.next_run_at.is_none() && !schedule.has_only_backfill_runs();
    schedule.awaits_run_end = rests;
    set_next_fire(state, slot, next.filter(|_| !rests));
}

/// Updates a touched schedule after an edit of its details, which may reset its run count or
/// lower `max_runs` to it.
pub(in crate::state) fn apply_details(state: &mut State, slot: Slot) {
    let Some(schedule) = state.edit(slot).series() else { return };
    let details = schedule.details().map(|it| (it.max_runs.is_some(), it.from_finish));
    let (counts, from_finish) = details.unwrap_or_default();
    if !counts {
        schedule.counted = 0;
    }
    schedule.awaits_run_end &= from_finish && schedule.next_run_at.is_none();
    if schedule.is_used_up() {
        schedule.awaits_run_end = false;
        set_next_fire(state, slot, None);
    }
}

/// Pauses a touched schedule that has reached `pause_after_failures`.
pub(in crate::state) fn pause_if_failing(
    state: &mut State,
    task: RecordRef,
    changes: &mut Changes,
) {
    let Some(schedule) = state.records.require_series(task.slot) else { return };
    let max = schedule.details().and_then(|details| details.pause_after_failures);
    if !schedule.is_paused && max.is_some_and(|max| schedule.failures >= max) {
        let note = stored_text::failures_note(schedule.failures);
        // The pause is refused if the schedule has finished or is stopping.
        if state.pause(task, &note, changes).is_ok() {
            state.audit_automatic(task.slot, AuditAction::Pause, &note);
        }
    }
}
