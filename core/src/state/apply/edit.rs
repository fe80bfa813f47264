//! Edits of tasks. A started run keeps its original spec, also for its retries. An edit applies to
//! all other runs and loses no fire time.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::EntryProfiles;
use super::again::check_own;
use crate::id::RunNumber;
use crate::limits;
use crate::member::SECOND;
use crate::seeded_bugs::Bug;
use crate::spec::Recurrence;
use crate::state::apply::Changes;
use crate::state::rows::extras::{Extras, Kept};
use crate::state::rows::record::{Body, Phase, Record, flag};
use crate::state::{Applied, Refusal, Start, State, Update};
use crate::time::Timestamp;

impl State {
    pub(super) fn update(
        &mut self,
        update: &Update<'_>,
        table: &mut EntryProfiles<'_>,
        changes: &mut Changes,
    ) -> Result<Applied, Refusal> {
        let (slot, phase, flags) = self.named(update.target)?;
        if flags & flag::RUN != 0
            || update.payload.len() > limits::PAYLOAD_BYTES_MAX
            || update.priority > 9
        {
            return Err(Refusal::Malformed);
        }
        if matches!(phase, Phase::Done(_)) || flags & flag::CANCEL != 0 {
            return Err(Refusal::Terminal);
        }
        let id = self.slab.at(slot).map_or("", |record| record.body.id());
        Self::check_names(id, update.name)?;
        check_own(id)?;
        let profile = table.resolve(self, update.profile)?;
        // A client that lost the reply resends the edit with the old revision.
        if self.same_spec(slot, update, profile) {
            return Ok(Applied::Done);
        }
        // Upholds S34: of two edits based on the same revision, only one succeeds.
        if self.revision(slot) != update.revision && !Bug::StaleRevisionAccepted.is_on() {
            return Err(Refusal::Revision);
        }
        // P18.6: upstream tasks always predate their dependents, which rules out cycles.
        if self
            .slab
            .at(slot)
            .is_some_and(|task| !self.ids_before(task.profile).eq(self.ids_before(profile)))
        {
            return Err(Refusal::OtherUpstreams);
        }
        if self.overflows(slot) {
            return Err(Refusal::NamespaceFull);
        }
        match &update.start {
            Start::Recurring { recurrence, next } => {
                self.update_recurring(update, profile, recurrence, *next, changes)
            }
            Start::Ready => self.update_once(update, profile, None, changes),
            Start::At(at) => self.update_once(update, profile, Some(*at), changes),
        }
    }

    /// Edits a one-off task that has not started. Its record is also its run.
    fn update_once(
        &mut self,
        update: &Update<'_>,
        profile: u32,
        due: Option<Timestamp>,
        changes: &mut Changes,
    ) -> Result<Applied, Refusal> {
        let slot = update.target.slot.0;
        let Some(record) = self.slab.at(slot) else { return Err(Refusal::NotFound) };
        if self.schedules.at(slot).is_some_and(|schedule| schedule.recurrence.is_some()) {
            return Err(Refusal::Malformed);
        }
        // Upholds S33: a started run keeps its spec.
        if record.attempts > 0 || record.has(flag::RECURRING) {
            return Err(Refusal::Begun);
        }
        let at = self.meta.at;
        self.touch(slot);
        self.unlink(slot);
        self.replace_spec(slot, update, profile);
        let extras = self.extras_mut(slot);
        extras.changes = extras.changes.saturating_add(1);
        let Some(record) = self.slab.at_mut(slot) else { return Err(Refusal::NotFound) };
        record.flags = record.flags & !flag::HAS_AT | if due.is_some() { flag::HAS_AT } else { 0 };
        // A task that was due later is due now, and its deadline counts from now.
        record.scheduled_for =
            due.unwrap_or(record.scheduled_for.clamp(record.created_at.min(at), at));
        match due {
            Some(due) if due > at => self.make_wait(slot, due, false),
            Some(_) | None => {
                self.admit(slot, None, changes);
            }
        }
        Ok(Applied::Done)
    }

    fn update_recurring(
        &mut self,
        update: &Update<'_>,
        profile: u32,
        recurrence: &Recurrence,
        next: Option<Timestamp>,
        changes: &mut Changes,
    ) -> Result<Applied, Refusal> {
        let task = update.target;
        let slot = task.slot.0;
        let Some(held) = self.schedules.at(slot).filter(|held| held.recurrence.is_some()) else {
            return Err(Refusal::Malformed);
        };
        self.check_kind(slot, profile)?;
        // Upholds S34: an edit that keeps the rule keeps the next fire time. An edit that changes
        // the rule is refused while a fire time is due, unless it records that fire time as
        // skipped.
        let new_rule = held.is_set_by(recurrence);
        let passed = self.due_at(slot).filter(|_| new_rule).map(|_| update.passed);
        if new_rule {
            self.check_clock(slot, next)?;
        }
        let passed = match passed {
            Some(passed) => {
                let passed = passed.ok_or(Refusal::Stale)?;
                self.check_passed(slot, passed)?;
                Some(passed)
            }
            None => None,
        };
        let kept = self.payload_to_keep(slot, update.payload)?;
        self.touch(slot);
        if let Some(kept) = kept {
            self.retain_payload(slot, kept);
        }
        self.replace_spec(slot, update, profile);
        self.revise_schedule(slot, recurrence);
        if new_rule {
            self.drop_hand(task);
        }
        match passed {
            Some(passed) => self.pass_over(task, passed, next, "edited", changes)?,
            None if new_rule => self.set_clock(slot, next),
            None => {}
        }
        self.take_details(slot);
        self.update_runs(slot, update.priority, profile, changes);
        self.end_schedule_if_over(slot, changes);
        Ok(Applied::Done)
    }

    /// Applies an edit to the unstarted runs, which go to the back of their new ready queue.
    fn update_runs(&mut self, task: u32, priority: u8, profile: u32, changes: &mut Changes) {
        let begun = |run: u32| self.slab.at(run).is_none_or(|record| record.attempts > 0);
        let mut runs = self.waiting_runs(task);
        runs.retain(|run| !begun(*run));
        // Unlink all runs first, so that a new overlap policy admits only the oldest.
        for &run in &runs {
            self.touch_run(run);
            // A run that is not due yet keeps its timer.
            let waits = |record: &Record| matches!(record.phase, Phase::Waiting { .. });
            let waits = self.slab.at(run).is_some_and(waits);
            if !waits {
                self.unlink(run);
            }
            self.set_profile(run, profile);
            if let Some(record) = self.slab.at_mut(run) {
                record.priority = priority;
                record.phase = if waits { record.phase } else { Phase::Held };
            }
        }
        for run in runs {
            if self.slab.at(run).is_some_and(|record| record.phase == Phase::Held) {
                self.admit(run, None, changes);
            }
        }
    }

    /// Gives a touched, unlinked task its new spec, except for its start time or recurrence.
    fn replace_spec(&mut self, slot: u32, update: &Update<'_>, profile: u32) {
        let Some(record) = self.slab.at(slot) else { return };
        let first = self.spec_hash(slot, record);
        let body = Body::task(record.body.id(), update.name, record.body.trace(), update.payload);
        self.replace_body(slot, body);
        if let Some(record) = self.slab.at_mut(slot) {
            record.priority = update.priority;
        }
        self.set_profile(slot, profile);
        let edited_at = (self.meta.level >= SECOND).then_some(self.meta.at);
        let extras = self.extras_mut(slot);
        extras.first_spec.get_or_insert(first);
        extras.edited_at = edited_at;
    }

    /// Refuses a change of type or queue while an unstarted run has its own payload. That payload
    /// was authorized for the old type and queue. The edit could otherwise run another client's
    /// payload as a command, or on other machines.
    fn check_kind(&self, slot: u32, profile: u32) -> Result<(), Refusal> {
        let (Some(extras), Some(schedule)) = (self.extras.get(&slot), self.schedules.at(slot))
        else {
            return Ok(());
        };
        let kind =
            |profile| self.profiles.at(profile).map(|it| (&it.profile.kind, &it.profile.queue));
        let own = schedule.live.iter().filter(|(run, _)| extras.kept_for(**run).is_some());
        let mut own = own.filter_map(|(_, run)| self.slab.at(*run));
        let changes = own.any(|run| run.attempts == 0 && kind(run.profile) != kind(profile));
        if changes { Err(Refusal::OtherKind) } else { Ok(()) }
    }

    /// The old payload and the started runs that must retain it, if an edit changes the payload.
    fn payload_to_keep(&self, slot: u32, new: &[u8]) -> Result<Option<Kept>, Refusal> {
        let Some(payload) = self.slab.at(slot).map(|record| record.body.payload()) else {
            return Err(Refusal::NotFound);
        };
        let Some(schedule) = self.schedules.at(slot).filter(|_| payload != new) else {
            return Ok(None);
        };
        let extras = self.extras.get(&slot).map(Box::as_ref);
        let begun = |run: u32| self.slab.at(run).is_some_and(|record| record.attempts > 0);
        let own = |run: u32| extras.is_none_or(|extras| extras.kept_for(run).is_none());
        let runs = schedule.live.iter().filter(|&(&run, &slot)| begun(slot) && own(run));
        let runs: Vec<u32> = runs.map(|(run, _)| *run).collect();
        if runs.is_empty() {
            return Ok(None);
        }
        if extras.map_or(0, Extras::bytes) + payload.len() as u64 > limits::KEPT_PAYLOADS_MAX {
            return Err(Refusal::PayloadsKept);
        }
        Ok(Some(Kept { hash: self.digest.content(payload), payload: payload.into(), runs }))
    }

    /// Gives a run of a touched task its own payload, which edits do not change.
    pub(super) fn keep_own_payload(&mut self, task: u32, run: RunNumber, own: &[u8]) {
        let hash = self.digest.content(own);
        let kept = Kept { hash, payload: own.into(), runs: alloc::vec![run.0] };
        self.retain_payload(task, kept);
    }

    /// The extras of a touched task, created on first use.
    pub(in crate::state) fn extras_mut(&mut self, slot: u32) -> &mut Extras {
        if let Some(record) = self.slab.at_mut(slot) {
            record.flags |= flag::EXTRAS;
        }
        self.extras.entry(slot).or_default()
    }

    /// Removes a touched task's extras if they are empty.
    pub(in crate::state) fn shed_extras(&mut self, slot: u32) {
        if self.extras.get(&slot).is_some_and(|extras| extras.is_empty()) {
            self.extras.remove(&slot);
            if let Some(record) = self.slab.at_mut(slot) {
                record.flags &= !flag::EXTRAS;
            }
        }
    }

    fn same_spec(&self, slot: u32, update: &Update<'_>, profile: u32) -> bool {
        let Some(record) = self.slab.at(slot) else { return false };
        let texts = (record.body.id(), update.name, update.payload);
        let new = self.spec_hash_of(texts, update.priority, profile, &update.start);
        self.spec_hash(slot, record) == new
    }

    /// The revision of a task's spec, which starts at 1 and increases with each edit.
    pub(in crate::state) fn revision(&self, slot: u32) -> u32 {
        match self.schedules.at(slot) {
            Some(schedule) => schedule.revision,
            None => 1 + self.extras.get(&slot).map_or(0, |extras| extras.changes),
        }
    }
}
