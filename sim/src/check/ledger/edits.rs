//! Checks edits: each applies to the revision that it names, changes only runs that have not begun,
//! and loses no fire time (S33, S34).

use dtask_core::spec::calendars::Position;
use dtask_core::spec::{Profile, Recurrence, RecurrenceRule};
use dtask_core::state::{Applied, Refusal, SkippedFires, Start, Update};
use dtask_core::time::Timestamp;
use xxhash_rust::xxh3::xxh3_64;

use super::calendar_fires::Placement;
use super::ids::hash_spec;
use super::{EntryContext, FinalStatus, Ledger, LedgerEvent, LedgerRecord, RecordKind};
use crate::check::timetable::Timetable;
use crate::check::{Verdict, Violation, hold};

impl Ledger {
    /// S34: an edit applies only to the revision that it names. An identical spec changes nothing.
    pub(super) fn update(
        &mut self,
        entry: EntryContext<'_>,
        update: &Update<'_>,
        answer: Applied,
    ) -> Result<LedgerEvent, Violation> {
        let serial = update.target.serial.0;
        let Some(task) = self.records.get(&serial) else {
            hold!("S8", answer != Applied::Done, "unknown {serial} is changed");
            return Ok(LedgerEvent::Nothing);
        };
        let (id, is, on) = (task.id.clone(), task.revision, update.revision);
        match answer {
            Applied::Refused(Refusal::RevisionMismatch) => {
                hold!("S34", is != on, "an edit of {id} at revision {on} is refused as too late");
                return Ok(LedgerEvent::EditOvertaken);
            }
            Applied::Refused(_) => return Ok(LedgerEvent::Nothing),
            _ => {}
        }
        let over = task.done.is_some() || task.cancelled;
        hold!("S13", !over, "{id} is changed after its end: {:?}", task.done);
        let Ok(profile) = entry.bytes.profile(update.profile) else {
            return Err(Violation::new("S8", format!("entry {} lacks a profile", entry.index)));
        };
        let spec_hash = hash_spec(&id, update.name, update.priority, update.payload, &update.start);
        self.touched.tasks.insert(serial);
        if task.has_spec(spec_hash, &profile) {
            return Ok(LedgerEvent::Nothing);
        }
        hold!("S34", is == on, "an edit of revision {on} changes {id}, which is at {is}");
        let meaning = self.observe_edit(entry.at, serial);
        match &update.start {
            Start::Ready => self.s33_edit_one_off(serial, None)?,
            Start::At(at) => self.s33_edit_one_off(serial, Some(*at))?,
            Start::Recurring { recurrence, next, position } => {
                self.update_schedule(entry, serial, recurrence, (*next, position), update.skipped)?;
            }
        }
        self.replace_spec(serial, spec_hash, update, &profile);
        self.close_if_over(serial, entry.at);
        Ok(meaning)
    }

    fn observe_edit(&self, at: Timestamp, serial: u64) -> LedgerEvent {
        let runs = self.unfinished_runs(serial);
        let runs = || runs.iter().filter_map(|run| self.records.get(run));
        LedgerEvent::Edited {
            running: runs().any(|run| run.open.is_some()),
            queued: runs().any(|run| run.began.is_none() && run.due_by <= at),
            due: self.records.get(&serial).is_some_and(|task| task.due(at).is_some()),
        }
    }

    /// S33: a one-off task can be edited only before its run begins.
    fn s33_edit_one_off(&mut self, serial: u64, at: Option<Timestamp>) -> Verdict {
        let Some(task) = self.records.get_mut(&serial) else { return Ok(()) };
        let id = &task.id;
        hold!(
            "S34",
            matches!(task.kind, RecordKind::OneOff),
            "{id} recurs, and is made to run once"
        );
        hold!("S33", task.began.is_none(), "{id} is changed, and has begun: {:?}", task.began);
        (task.not_before, task.due_by) = (at.unwrap_or_default(), at.unwrap_or_default());
        // Without a time the task is due now, unless it has been due since its creation or later.
        let visible = &mut task.visible;
        visible.scheduled_for =
            at.unwrap_or(visible.scheduled_for.clamp(visible.created_at, self.at));
        visible.at = at;
        Ok(())
    }

    /// S34: an edit that keeps the rule keeps the next fire time, unless it raises an exhausted
    /// `max_runs`. Any other edit continues with the new rule's first fire time, and records those
    /// that are due as skipped.
    fn update_schedule(
        &mut self,
        entry: EntryContext<'_>,
        serial: u64,
        new: &Recurrence,
        (first, position): (Option<Timestamp>, &Position),
        passed: Option<SkippedFires>,
    ) -> Verdict {
        let Some(task) = self.records.get_mut(&serial) else { return Ok(()) };
        let (id, due, keeps_phase) = (task.id.clone(), task.due(entry.at), task.keeps_phase);
        let RecordKind::Recurring { recurrence, timetable, next, counted, backfill, .. } =
            &mut task.kind
        else {
            return Err(Violation::new("S34", format!("{id} runs once, and is made to recur")));
        };
        let (known, counted) = (*next, *counted);
        let spent = |it: &Recurrence| it.details.max_runs.is_some_and(|most| counted >= most);
        let more = spent(recurrence) && !spent(new);
        if recurrence.same_fire_times(new) && !more {
            **recurrence = new.clone();
            self.apply_details(serial, entry.at);
            return Ok(());
        }
        let ends_backfill = backfill.is_some() && entry.level >= dtask_core::member::LEVEL_5;
        hold!("S156", !ends_backfill, "an edit of {id} ends its backfill {backfill:?}");
        // An unchanged period keeps its phase.
        let stays = recurrence.rule == new.rule
            && !recurrence.details.from_finish
            && !new.details.from_finish;
        let stopped = timetable.as_ref().filter(|_| keeps_phase);
        let on_grid = known.or_else(|| stopped?.next_after(entry.at));
        let clock = on_grid.filter(|_| stays).and_then(|known| Timetable::of(new, known));
        if let (Some(clock), Some(first)) = (clock, first) {
            hold!("S34", clock.is_fire_time(first), "{id} continues with {first}; {clock:?} stays");
        }
        // A schedule that keeps `every_from: finish` keeps its next fire time.
        let kept = recurrence.rule == new.rule
            && recurrence.details.from_finish
            && new.details.from_finish
            && known == first;
        self.place_occurrences(
            (serial, &id),
            Placement::Edit(due.and(passed)),
            (new, first, position),
        )?;
        if let Some(due) = due {
            let Some(passed) = passed else {
                return Err(Violation::new(
                    "S34",
                    format!("an edit of {id} loses fire time {due}"),
                ));
            };
            self.skip_fire_times(entry, serial, (due, passed, first), "edited")?;
        }
        let timetable = first.and_then(|next| Timetable::of(new, next));
        if let (Some(timetable), Some(next)) = (&timetable, first) {
            let begins =
                matches!(new.rule, RecurrenceRule::Every { start: Some(at), .. } if at == next);
            let ahead = timetable.next_after(entry.at);
            hold!(
                "S34",
                next > entry.at
                    && (kept || timetable.is_fire_time(next) && (begins || ahead == Some(next))),
                "{id} is changed at {} and goes on with {next}; {timetable:?} names {ahead:?}",
                entry.at
            );
        }
        // With `every_from: finish`, the period starts when the unfinished run ends.
        let waits = new.details.from_finish && known.is_none() && !self.has_no_regular_run(serial);
        let Some(LedgerRecord {
            kind:
                RecordKind::Recurring {
                    recurrence,
                    timetable: held,
                    next,
                    closing,
                    backfill,
                    awaits_finish,
                    ..
                },
            ..
        }) = self.records.get_mut(&serial)
        else {
            return Ok(());
        };
        **recurrence = new.clone();
        (*held, *next, *backfill, *awaits_finish) =
            (timetable, first.filter(|_| !waits), None, waits);
        *closing = (first.is_none() && !waits).then_some(FinalStatus::Exhausted);
        self.apply_details(serial, entry.at);
        Ok(())
    }

    fn replace_spec(
        &mut self,
        serial: u64,
        spec_hash: u64,
        update: &Update<'_>,
        profile: &Profile,
    ) {
        let runs = self.unfinished_runs(serial);
        let old = self.records.get(&serial).map(|task| task.payload_hash);
        let old = old.filter(|old| *old != xxh3_64(update.payload));
        if let Some(task) = self.records.get_mut(&serial) {
            let before = (task.spec_hash, task.profile.clone());
            task.former_specs.push(before);
            (task.spec_hash, task.payload_hash) = (spec_hash, xxh3_64(update.payload));
            task.revision += 1;
            task.visible.name = update.name.into();
            task.set_profile(profile, update.priority);
        }
        for run in runs.into_iter().filter(|run| *run != serial) {
            if let Some(run) = self.records.get_mut(&run).filter(|run| run.began.is_none()) {
                run.set_profile(profile, update.priority);
                if run.has_entries() && run.own_payload().is_none() {
                    run.flow.family.kept_payload = old;
                }
            }
        }
        for run in self.unfinished_runs(serial) {
            self.watch(run);
        }
    }

    /// The hash of the payload that a run has, or would have if it started now.
    pub(super) fn payload_hash_of(&self, serial: u64) -> u64 {
        let run = &self.records[&serial];
        let own = run.began.map(|(_, payload)| payload).or(run.own_payload());
        own.unwrap_or_else(|| self.records[&self.task_of(serial)].payload_hash)
    }

    /// Fixes a run's revision and payload when its first attempt opens.
    pub(super) fn begin(&mut self, serial: u64) {
        let Some(run) = self.records.get(&serial) else { return };
        let task = match run.kind {
            RecordKind::Run { parent } => self.records.get(&parent).unwrap_or(run),
            RecordKind::OneOff | RecordKind::Recurring { .. } | RecordKind::Rerun { .. } => run,
        };
        let spec = (task.revision, run.own_payload().unwrap_or(task.payload_hash));
        if let Some(run) = self.records.get_mut(&serial) {
            run.began.get_or_insert(spec);
        }
    }
}

impl LedgerRecord {
    fn set_profile(&mut self, profile: &Profile, priority: u8) {
        self.priority = priority;
        let before = std::mem::replace(&mut self.profile, profile.clone());
        if before != *profile {
            self.former_profiles.push(before);
        }
    }
}
