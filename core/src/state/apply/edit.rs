//! Edits of tasks. A started run keeps its original spec, also for its retries. An edit applies to
//! all other runs and loses no fire time.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::rerun::check_not_step;
use crate::id::Slot;
use crate::limits;
use crate::seeded_bugs::Bug;
use crate::spec::calendars::Position;
use crate::spec::{ReasonCode, Recurrence};
use crate::state::changes::Changes;
use crate::state::entry_profiles::EntryProfiles;
use crate::state::rows::dedup::SpecTexts;
use crate::state::rows::extras::TaskExtras;
use crate::state::rows::record::{PackedBody, Phase, Record, flag};
use crate::state::tables::Records;
use crate::state::{Applied, Refusal, Start, State, Update, calendars, keys, schedules, workflows};
use crate::time::Timestamp;

/// A payload, and the numbers of the runs that use it.
type PayloadForRuns = (Box<[u8]>, Vec<u32>);

/// The rule that an edit gives a schedule.
#[derive(Clone, Copy)]
struct EditedRule<'a> {
    recurrence: &'a Recurrence,
    /// The next fire time under this rule. It applies only if the edit changes the fire times.
    next: Option<Timestamp>,
    /// The calendar position that belongs to `next`.
    position: &'a Position,
}

impl State {
    pub(super) fn update(
        &mut self,
        update: &Update<'_>,
        table: &mut EntryProfiles<'_>,
        changes: &mut Changes,
    ) -> Result<Applied, Refusal> {
        let (slot, phase, flags) = self.locate(update.target)?;
        if flags & flag::RUN != 0
            || update.payload.len() > limits::PAYLOAD_BYTES_MAX
            || update.priority > 9
        {
            return Err(Refusal::Malformed);
        }
        if matches!(phase, Phase::Done(_)) || flags & flag::CANCEL != 0 {
            return Err(Refusal::Terminal);
        }
        let id = self.records.require(slot).map_or("", |record| record.body.id());
        Self::check_names(id, update.name)?;
        check_not_step(id)?;
        let profile = table.resolve(self, update.profile)?;
        // A client that lost the reply resends the edit with the old revision.
        if self.same_spec(slot, update, profile) {
            return Ok(Applied::Done);
        }
        // Upholds S34: of two edits based on the same revision, only one succeeds.
        if self.records.revision(slot) != update.revision && !Bug::StaleRevisionAccepted.is_on() {
            return Err(Refusal::RevisionMismatch);
        }
        // P18.6: upstream tasks always predate their dependents, which rules out cycles.
        if self.records.require(slot).is_some_and(|task| {
            !workflows::upstream_ids(self, task.profile).eq(workflows::upstream_ids(self, profile))
        }) {
            return Err(Refusal::UpstreamsChanged);
        }
        let unique = |profile| {
            let conditions = self.records.profile(profile)?.profile.conditions();
            Some((keys::unique_key(self, "", profile)?, conditions.unique_for_ms))
        };
        if self.records.require(slot).is_some_and(|task| unique(task.profile) != unique(profile)) {
            return Err(Refusal::UniqueKeyChanged);
        }
        if self.is_at_hard_quota(slot) {
            return Err(Refusal::NamespaceFull);
        }
        match &update.start {
            Start::Recurring { recurrence, next, position } => {
                let rule = EditedRule { recurrence, next: *next, position };
                self.update_recurring(update, profile, rule, changes)
            }
            Start::Ready => self.update_one_off(update, profile, None, changes),
            Start::At(at) => self.update_one_off(update, profile, Some(*at), changes),
        }
    }

    /// Edits a one-off task that has not started. Its record is also its run.
    fn update_one_off(
        &mut self,
        update: &Update<'_>,
        profile: u32,
        due: Option<Timestamp>,
        changes: &mut Changes,
    ) -> Result<Applied, Refusal> {
        let slot = update.target.slot;
        let Some(record) = self.records.require(slot) else { return Err(Refusal::NotFound) };
        if self.records.series(slot).is_some_and(|schedule| schedule.recurrence.is_some()) {
            return Err(Refusal::Malformed);
        }
        // Upholds S33: a started run keeps its spec.
        if record.attempts > 0 || record.has(flag::RECURRING) {
            return Err(Refusal::AlreadyStarted);
        }
        let at = self.meta.at;
        self.edit(slot).touch();
        self.edit(slot).unlink();
        keys::unindex_debounced(self, slot);
        self.replace_spec(slot, update, profile);
        keys::index_debounced(self, slot);
        self.edit(slot).extras(|extras| extras.edits = extras.edits.saturating_add(1));
        self.edit(slot).record(|record| {
            record.flags =
                record.flags & !flag::HAS_AT | if due.is_some() { flag::HAS_AT } else { 0 };
            // A task that was due later is due now, and its deadline counts from now.
            record.scheduled_for =
                due.unwrap_or(record.scheduled_for.clamp(record.created_at.min(at), at));
        });
        match due {
            Some(due) if due > at => self.edit(slot).make_wait(due, false),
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
        EditedRule { recurrence, next, position }: EditedRule<'_>,
        changes: &mut Changes,
    ) -> Result<Applied, Refusal> {
        let task = update.target;
        let slot = task.slot;
        let Some(stored) = self.records.series(slot).filter(|stored| stored.recurrence.is_some())
        else {
            return Err(Refusal::Malformed);
        };
        self.records.check_type_and_queue(slot, profile)?;
        // Upholds S34: an edit that keeps the rule keeps the next fire time. A change of the rule
        // is refused while a fire time is due, unless the edit records it as skipped.
        let new_rule = stored.is_rescheduled_by(recurrence);
        let is_same_interval = stored
            .recurrence
            .as_ref()
            .is_some_and(|it| it.needs_phase() && it.rule == recurrence.rule);
        let skipped = self.due_fire_time(slot).filter(|_| new_rule).map(|_| update.skipped);
        if new_rule {
            // Upholds S156: the backfill's remaining fire times belong to the old rule.
            if stored.backfill.is_some()
                && self.rules().refuses_edit_during_backfill()
                && !Bug::EditEndsBackfill.is_on()
            {
                return Err(Refusal::Backfilling);
            }
            self.check_next_fire(slot, next)?;
            calendars::check_calendars(self, recurrence)?;
        }
        let skipped = match skipped {
            Some(skipped) => {
                let skipped = skipped.ok_or(Refusal::Stale)?;
                self.check_skipped_fires(slot, skipped)?;
                Some(skipped)
            }
            None => None,
        };
        let kept = self.records.payload_to_retain(
            slot,
            update.payload,
            profile,
            self.rules().retains_payload_of_reused_journal(),
        )?;
        self.edit(slot).touch();
        if let Some((payload, runs)) = kept {
            self.edit(slot).retain_payload(payload, runs);
        }
        self.replace_spec(slot, update, profile);
        self.edit(slot).revise(recurrence);
        if new_rule {
            schedules::stop_backfill(self, task);
            calendars::set_position(self, slot, position);
        }
        match skipped {
            Some(skipped) => self.skip_fires(task, skipped, next, ReasonCode::Edited, changes)?,
            None if new_rule => schedules::reset_next_fire(self, slot, next),
            None => {}
        }
        // The phase that was just kept belongs to the old rule.
        if let Some(schedule) = self.edit(slot).series().filter(|_| !is_same_interval) {
            schedule.phase = None;
        }
        schedules::apply_details(self, slot);
        self.update_runs(slot, update.priority, profile, changes);
        self.finish_schedule_if_done(slot, changes);
        Ok(Applied::Done)
    }

    /// Applies an edit to the unstarted runs, which go to the back of their new ready queue.
    fn update_runs(&mut self, task: Slot, priority: u8, profile: u32, changes: &mut Changes) {
        let has_started =
            |run: Slot| self.records.require(run).is_none_or(|record| record.attempts > 0);
        let mut runs = self.records.unfinished_slots(task);
        runs.retain(|run| !has_started(*run));
        // Unlink all runs first, so that a new overlap policy admits only the oldest.
        for &run in &runs {
            self.touch_run(run);
            // A run that is not due yet keeps its timer.
            let waits = |record: &Record| matches!(record.phase, Phase::Waiting { .. });
            let waits = self.records.require(run).is_some_and(waits);
            if !waits {
                self.edit(run).unlink();
            }
            self.edit(run).set_profile(profile);
            self.edit(run).record(|record| {
                record.priority = priority;
                record.phase = if waits { record.phase } else { Phase::Held };
            });
        }
        for run in runs {
            if self.records.require(run).is_some_and(|record| record.phase == Phase::Held) {
                self.admit(run, None, changes);
            }
        }
    }

    /// Gives a touched, unlinked task its new spec, except for its start time or recurrence.
    fn replace_spec(&mut self, slot: Slot, update: &Update<'_>, profile: u32) {
        let Some(record) = self.records.require(slot) else { return };
        let first = self.spec_hash(slot, record);
        let body =
            PackedBody::task(record.body.id(), update.name, record.body.trace(), update.payload);
        self.edit(slot).replace_body(body);
        self.edit(slot).record(|record| record.priority = update.priority);
        self.edit(slot).set_profile(profile);
        let edited_at = self.rules().records_edit_time().then_some(self.meta.at);
        self.edit(slot).extras(|extras| {
            extras.first_spec.get_or_insert(first);
            extras.edited_at = edited_at;
        });
    }

    fn same_spec(&self, slot: Slot, update: &Update<'_>, profile: u32) -> bool {
        let Some(record) = self.records.require(slot) else { return false };
        let texts = SpecTexts { id: record.body.id(), name: update.name, payload: update.payload };
        let new = self.spec_hash_of(texts, update.priority, profile, &update.start);
        self.spec_hash(slot, record) == new
    }
}

impl Records {
    /// Refuses a change of type or queue while an unstarted run has its own payload. That payload
    /// was authorized for the old type and queue. The edit could otherwise run another client's
    /// payload as a command, or on other machines.
    fn check_type_and_queue(&self, slot: Slot, profile: u32) -> Result<(), Refusal> {
        let (Some(extras), Some(schedule)) = (self.extras(slot), self.series(slot)) else {
            return Ok(());
        };
        let mut own = schedule.live.iter().filter(|(run, _)| extras.retained_for(**run).is_some());
        let changes = own.any(|(_, run)| self.would_move(*run, profile));
        if changes { Err(Refusal::TypeOrQueueChanged) } else { Ok(()) }
    }

    /// Whether an edit to this profile gives a run another type or queue.
    fn would_move(&self, run: Slot, profile: u32) -> bool {
        let kind = |profile| self.profile(profile).map(|it| (&it.profile.kind, &it.profile.queue));
        self.require(run).is_some_and(|run| run.attempts == 0 && kind(run.profile) != kind(profile))
    }

    /// The old payload and the started runs that must retain it, if an edit changes the payload.
    /// With `counts_retries`, so must a queued retry, whose journal has the results of that
    /// payload.
    fn payload_to_retain(
        &self,
        slot: Slot,
        new: &[u8],
        profile: u32,
        counts_retries: bool,
    ) -> Result<Option<PayloadForRuns>, Refusal> {
        let Some(payload) = self.require(slot).map(|record| record.body.payload()) else {
            return Err(Refusal::NotFound);
        };
        let Some(schedule) = self.series(slot).filter(|_| payload != new) else {
            return Ok(None);
        };
        let extras = self.extras(slot);
        let has_started = |run: Slot| self.require(run).is_some_and(|record| record.attempts > 0);
        let own = |run: u32| extras.is_none_or(|extras| extras.retained_for(run).is_none());
        let is_retry = |run: Slot| {
            counts_retries && !has_started(run) && self.journal(run).is_some_and(|it| it.len() > 0)
        };
        let runs = schedule
            .live
            .iter()
            .filter(|&(&run, &slot)| (has_started(slot) || is_retry(slot)) && own(run));
        if runs.clone().any(|(_, run)| is_retry(*run) && self.would_move(*run, profile)) {
            return Err(Refusal::TypeOrQueueChanged);
        }
        let runs: Vec<u32> = runs.map(|(run, _)| *run).collect();
        if runs.is_empty() {
            return Ok(None);
        }
        if extras.map_or(0, TaskExtras::bytes) + payload.len() as u64 > limits::KEPT_PAYLOADS_MAX {
            return Err(Refusal::RetainedPayloadsFull);
        }
        Ok(Some((payload.into(), runs)))
    }
}
