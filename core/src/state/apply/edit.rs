//! Changing a task. What has begun keeps the spec that it began with, retries included; an edit
//! reaches all runs that have not, and loses no fire time.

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
        // Whoever did not hear the answer asks again, and names the revision that he has changed.
        if self.same_spec(slot, update, profile) {
            return Ok(Applied::Done);
        }
        // Upholds S34: two who have seen the same revision do not both change it.
        if self.revision(slot) != update.revision && !Bug::StaleRevisionAccepted.is_on() {
            return Err(Refusal::Revision);
        }
        // P18.6: only what existed before it can come before it, so no cycle arises.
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

    /// A task that runs once is its own run: it is changed whole, or not any more.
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
        // Upholds S33.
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
        // What was due later is due now: its deadline counts from here.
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
        // Upholds S34: an edit that leaves the rule leaves the clock; another one waits until what is
        // due has fired, or says that it never will.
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

    /// Runs that have not begun go to the end of their new line.
    fn update_runs(&mut self, task: u32, priority: u8, profile: u32, changes: &mut Changes) {
        let begun = |run: u32| self.slab.at(run).is_none_or(|record| record.attempts > 0);
        let mut runs = self.waiting_runs(task);
        runs.retain(|run| !begun(*run));
        // All leave their lines first: by a new policy the oldest goes on, and the others wait for it.
        for &run in &runs {
            self.touch_run(run);
            // One whose moment has not come waits on.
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

    /// Gives a touched task, which is in no structure, its new spec but for its times.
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

    /// A payload that somebody gave a run was meant, and allowed, for the type and queue of its time: whoever makes
    /// the task a command, or moves it to other machines, would else run what somebody else has written.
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

    /// The payload, for the runs that have begun with it, when there are any and it changes.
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

    /// Gives a run of a touched task a payload of its own, which no edit changes.
    pub(super) fn keep_own_payload(&mut self, task: u32, run: RunNumber, own: &[u8]) {
        let hash = self.digest.content(own);
        let kept = Kept { hash, payload: own.into(), runs: alloc::vec![run.0] };
        self.retain_payload(task, kept);
    }

    /// The extras of a touched task, made if it has none.
    pub(in crate::state) fn extras_mut(&mut self, slot: u32) -> &mut Extras {
        if let Some(record) = self.slab.at_mut(slot) {
            record.flags |= flag::EXTRAS;
        }
        self.extras.entry(slot).or_default()
    }

    /// Removes a touched task's extras when they say nothing.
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

    /// Version of a task's spec: each change raises it.
    pub(in crate::state) fn revision(&self, slot: u32) -> u32 {
        match self.schedules.at(slot) {
            Some(schedule) => schedule.revision,
            None => 1 + self.extras.get(&slot).map_or(0, |extras| extras.changes),
        }
    }
}
