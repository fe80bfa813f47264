//! Revives a cancelled schedule. It keeps its id, incarnation, runs and history, and fires again
//! from now on.

use super::details::reset_next_fire;
use crate::state::entry_profiles::EntryProfiles;
use crate::state::rows::record::flag;
use crate::state::{Applied, ArchivedTaskRef, Refusal, State, calendars};
use crate::time::Timestamp;

pub(in crate::state) fn revive(
    state: &mut State,
    archived: &ArchivedTaskRef<'_>,
    next: Timestamp,
    table: &mut EntryProfiles<'_>,
) -> Result<Applied, Refusal> {
    let counted = archived.progress.counted_runs;
    let has_runs_left = |max| counted.is_some_and(|counted| counted < max);
    if !archived.recurrence.as_ref().is_some_and(|it| it.details.max_runs.is_none_or(has_runs_left))
    {
        return Err(Refusal::Malformed);
    }
    // A refused command changes nothing, so these checks come before the task returns to memory.
    if next <= state.meta.at {
        return Err(Refusal::Stale);
    }
    archived.recurrence.iter().try_for_each(|it| calendars::check_calendars(state, it))?;
    let profile = table.resolve(state, archived.profile)?;
    state.check_quota(profile)?;
    state.check_live_task_limit()?;
    let task = state.load_archived(archived, None, table)?;
    let (slot, _, flags) = state.locate(task)?;
    if flags & flag::DELETED != 0 {
        return Err(Refusal::NotFound);
    }
    if !state.has_stopped_firing(task) {
        return Ok(Applied::Done);
    }
    let is_used_up = state.records.series(slot).is_some_and(|schedule| schedule.is_used_up());
    if state.records.revision(slot) != archived.revision || is_used_up {
        return Err(Refusal::Stale);
    }
    state.check_next_fire(slot, Some(next))?;
    state.reactivate(slot);
    // History does not keep these, so reset them even if the task never left memory.
    if let Some(schedule) = state.edit(slot).series() {
        (schedule.notified, schedule.missed_before_closure) = Default::default();
    }
    state.edit(slot).reindex();
    calendars::set_position(state, slot, &archived.progress.position);
    reset_next_fire(state, slot, Some(next));
    Ok(Applied::Done)
}
