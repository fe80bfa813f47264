//! Revives a cancelled schedule. It keeps its id, incarnation, runs and history, and fires again from now on.

use crate::state::entry_profiles::EntryProfiles;
use crate::state::rows::record::flag;
use crate::state::{Applied, ArchivedTaskRef, Refusal, State};
use crate::time::Timestamp;

impl State {
    pub(in crate::state) fn revive(
        &mut self,
        archived: &ArchivedTaskRef<'_>,
        next: Timestamp,
        table: &mut EntryProfiles<'_>,
    ) -> Result<Applied, Refusal> {
        let counted = archived.progress.counted_runs;
        let has_runs_left = |max| counted.is_some_and(|counted| counted < max);
        if !archived
            .recurrence
            .as_ref()
            .is_some_and(|it| it.details.max_runs.is_none_or(has_runs_left))
        {
            return Err(Refusal::Malformed);
        }
        // A refused command changes nothing, so these checks come before the task returns to memory.
        if next <= self.meta.at {
            return Err(Refusal::Stale);
        }
        archived.recurrence.iter().try_for_each(|it| self.check_calendars(it))?;
        let profile = table.resolve(self, archived.profile)?;
        self.check_quota(profile)?;
        self.check_live_task_limit()?;
        let task = self.load_archived(archived, None, table)?;
        let (slot, _, flags) = self.locate(task)?;
        if flags & flag::DELETED != 0 {
            return Err(Refusal::NotFound);
        }
        if !self.has_stopped_firing(task) {
            return Ok(Applied::Done);
        }
        let is_used_up = self.records.series(slot).is_some_and(|schedule| schedule.is_used_up());
        if self.records.revision(slot) != archived.revision || is_used_up {
            return Err(Refusal::Stale);
        }
        self.check_next_fire(slot, Some(next))?;
        self.reactivate(slot);
        // History does not keep these, so reset them even if the task never left memory.
        if let Some(schedule) = self.edit(slot).series() {
            (schedule.notified, schedule.missed_before_closure) = Default::default();
        }
        self.set_position(slot, &archived.progress.position);
        self.reset_next_fire(slot, Some(next));
        Ok(Applied::Done)
    }
}
