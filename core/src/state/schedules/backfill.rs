//! Backfills. A backfill cursor advances over a schedule's past fire times, independently of its
//! next fire time. Backfill runs are exempt from the overlap policy and from `max_runs`.

use super::recurring::{NewRun, new_run};
use crate::id::RecordRef;
use crate::limits;
use crate::seeded_bugs::Bug;
use crate::state::changes::Changes;
use crate::state::rows::record::{Phase, flag};
use crate::state::rows::schedules::RunSeries;
use crate::state::view::{BackfillView, RunCause};
use crate::state::{Applied, Backfill, Fire, Refusal, State};

/// Starts a backfill, or stops the current one. Existing runs continue.
pub(in crate::state) fn backfill(
    state: &mut State,
    backfill: &Backfill<'_>,
    changes: &mut Changes,
) -> Result<Applied, Refusal> {
    if let Some(answer) = state.repeated_request(backfill.key) {
        return answer;
    }
    let (slot, phase, flags) = state.locate(backfill.target)?;
    let recurs = |schedule: &&RunSeries| schedule.recurrence.is_some();
    let Some(schedule) = state.records.series(slot).filter(recurs) else {
        return Err(Refusal::Malformed);
    };
    if matches!(phase, Phase::Done(_)) || flags & flag::CANCEL != 0 {
        return Err(Refusal::Terminal);
    }
    if let Some(cursor) = &backfill.cursor {
        if schedule.backfill.is_some() {
            return Err(Refusal::Backfilling);
        }
        // Upholds S39: the range is in the past and ends before the schedule's next fire time.
        let is_in_range = schedule.next_run_at.is_none_or(|next| cursor.end <= next)
            && cursor.end <= state.meta.at.plus_micros(1)
            && cursor.next < cursor.end;
        if schedule.revision != backfill.revision || !is_in_range {
            return Err(Refusal::Stale);
        }
        if cursor.parallel == 0 || cursor.parallel > limits::BACKFILL_PARALLEL_MAX {
            return Err(Refusal::Malformed);
        }
        state.check_quota_of(slot)?;
    }
    state.edit(slot).set_backfill(backfill.cursor);
    state.finish_schedule_if_done(slot, changes);
    state.remember_request(backfill.key);
    Ok(Applied::Done)
}

/// Creates the run for the backfill cursor's fire time, and advances the cursor.
pub(in crate::state) fn fire_backfill(
    state: &mut State,
    fire: &Fire<'_>,
    changes: &mut Changes,
) -> Result<Applied, Refusal> {
    let (slot, phase, _) = state.locate(fire.target)?;
    if matches!(phase, Phase::Done(_)) {
        return Err(Refusal::Terminal);
    }
    if state.pause_of("").is_some() {
        return Err(Refusal::Paused);
    }
    let Some(schedule) = state.records.series(slot) else { return Err(Refusal::Malformed) };
    let Some(cursor) = schedule.backfill else { return Err(Refusal::Stale) };
    let later = fire.next.is_none_or(|next| next > fire.fire_time && next < cursor.end);
    if schedule.revision != fire.revision
        || cursor.next != fire.fire_time
        || !later
        || !schedule.may_backfill()
    {
        return Err(Refusal::Stale);
    }
    state.check_record_limit()?;
    state.edit(slot).set_backfill(fire.next.map(|next| BackfillView { next, ..cursor }));
    let new = NewRun {
        cause: RunCause::Backfill,
        concurrent: !Bug::BackfillCountsAsOverlap.is_on(),
        moved_from: fire.moved_from,
        ..NewRun::scheduled(fire.fire_time, None)
    };
    new_run(state, fire.target, &new, fire.open, changes)
}

/// Removes the backfill cursor of a touched schedule.
pub(in crate::state) fn stop_backfill(state: &mut State, task: RecordRef) {
    state.edit(task.slot).set_backfill(None);
}
