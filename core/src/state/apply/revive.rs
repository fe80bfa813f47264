//! Revives a cancelled schedule. It keeps its id, incarnation, runs and history, and fires again from now on.

use super::EntryProfiles;
use crate::state::rows::record::{Phase, flag};
use crate::state::{Applied, Past, Refusal, State};
use crate::time::Timestamp;

impl State {
    pub(super) fn revive(
        &mut self,
        past: &Past<'_>,
        next: Timestamp,
        table: &mut EntryProfiles<'_>,
    ) -> Result<Applied, Refusal> {
        // History does not keep how many of `max_runs` were used.
        if past.recurrence.as_ref().is_none_or(|rule| rule.details.max_runs.is_some()) {
            return Err(Refusal::Malformed);
        }
        // A refused command changes nothing, so these checks come before the task returns to memory.
        if next <= self.meta.at {
            return Err(Refusal::Stale);
        }
        let profile = table.resolve(self, past.profile)?;
        self.check_share(profile)?;
        self.check_live()?;
        let task = self.come_back(past, None, table)?;
        let (slot, phase, flags) = self.named(task)?;
        if flags & flag::DELETED != 0 {
            return Err(Refusal::NotFound);
        }
        if !self.has_stopped_firing(task) {
            return Ok(Applied::Done);
        }
        if self.revision(slot) != past.revision {
            return Err(Refusal::Stale);
        }
        self.check_clock(slot, Some(next))?;
        self.touch(slot);
        let at = self.meta.at;
        let Some(record) = self.slab.at_mut(slot) else { return Err(Refusal::NotFound) };
        record.phase = Phase::Scheduled;
        record.updated_at = at;
        // Runs that are still stopping have their own flag, and stay cancelled.
        record.flags &= !flag::CANCEL;
        if matches!(phase, Phase::Done(_)) {
            self.pinned.remove_record(record.body.bytes().len() as u64);
            self.live_tasks += 1;
        }
        // History does not keep these, so they must not depend on whether the task had left memory.
        if let Some(schedule) = self.schedules.at_mut(slot) {
            schedule.notified = Default::default();
        }
        self.set_clock(slot, Some(next));
        Ok(Applied::Done)
    }
}
