//! Checks triggers and manual retries, also of finished tasks (P8.5).

use std::collections::BTreeSet;

use dtask_core::id::{RecordRef, RunNumber};
use dtask_core::spec::workflows::steps;
use dtask_core::state::view::RunCause;
use dtask_core::state::{Applied, ArchivedTaskRef, Refusal, Rerun, RerunKind};
use dtask_core::time::Timestamp;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    EntryContext, FinalStatus, Ledger, LedgerEvent, LedgerRecord, RecordKind, RequestContent,
};
use crate::check::{Verdict, Violation, hold};

impl Ledger {
    /// Runs `action` for a command that carries a task from history. S9: that task must be the newest
    /// one with its id.
    pub(super) fn with_archived_task(
        &mut self,
        past: &ArchivedTaskRef<'_>,
        answer: Applied,
        action: impl FnOnce(&mut Self) -> Result<LedgerEvent, Violation>,
    ) -> Result<LedgerEvent, Violation> {
        let serial = past.serial.0;
        if !matches!(answer, Applied::Refused(_) | Applied::Repeated { .. }) {
            let newest = self.by_id.get(past.id) == Some(&serial);
            hold!("S9", newest, "{} comes back as serial {serial}, an older task", past.id);
            if let Some(LedgerRecord {
                kind: RecordKind::Recurring { counted, .. },
                done: Some(_),
                ..
            }) = self.records.get_mut(&serial)
            {
                // A row has the count only if the schedule has `max_runs` (S66).
                if past.progress.counted_runs.is_none() {
                    *counted = 0;
                }
                self.end_streaks(serial);
            }
        }
        Ok(match action(self)? {
            LedgerEvent::Rerun { .. } => LedgerEvent::Rerun { from_history: true },
            LedgerEvent::Nothing if answer == Applied::Refused(Refusal::Stale) => {
                LedgerEvent::StaleRow
            }
            other => other,
        })
    }

    /// Applies a trigger or a manual retry.
    pub(super) fn rerun(
        &mut self,
        entry: EntryContext<'_>,
        serial: u64,
        rerun: Rerun<'_>,
        answer: Applied,
    ) -> Result<LedgerEvent, Violation> {
        if answer == Applied::Refused(Refusal::UniqueKeyHeld) {
            return Ok(LedgerEvent::RerunMetHolder);
        }
        if let Some(key) = rerun.key {
            // The steps that a retry takes over are not part of the request.
            let own = rerun.payload.filter(|payload| !steps::is_table(payload)).map(xxh3_64);
            let said = RequestContent::Run(self.id_of(serial), rerun.kind, rerun.concurrent, own);
            let meaning = self.request(entry.at, (key.request, key.is_resend), said, answer)?;
            if meaning != LedgerEvent::Nothing {
                return Ok(meaning);
            }
        }
        let Applied::Fired { run: Some(run), opened } = answer else {
            return Ok(LedgerEvent::Nothing);
        };
        self.s111_rerun_finds_its_key_free(serial)?;
        self.touched.tasks.insert(serial);
        let ended = self.records.get(&serial).is_some_and(|task| task.done.is_some());
        if run.serial.0 == serial || self.records.contains_key(&run.serial.0) {
            self.bring_forward(serial, run)?;
        } else {
            self.add_manual_run(entry.index, serial, run, rerun)?;
        }
        if let Some(token) = opened {
            self.open(entry, run, token, rerun.open.unwrap_or_default())?;
        }
        if !rerun.concurrent {
            self.displace_runs(serial, run.serial.0, entry.at);
        }
        Ok(if ended { LedgerEvent::Rerun { from_history: false } } else { LedgerEvent::Triggered })
    }

    /// The fire time and the hash of the own payload that a retry must keep, from the ledger's own record of
    /// the repeated run. They are compared with what the handler is given (S60, S33).
    fn inputs_of_repeated_run(
        &self,
        serial: u64,
        wish: RerunKind,
    ) -> (Option<Timestamp>, Option<u64>) {
        let run = match wish {
            RerunKind::Trigger => return (None, None),
            RerunKind::RetryLatest => self.run_count(serial),
            RerunKind::Retry(run) => run.0,
        };
        let Some(task) = self.records.get(&serial) else { return (None, None) };
        // A retry of a workflow runs its steps, even if the repeated run had a payload of its own.
        let keeps_payload = *task.profile.kind != *steps::KIND;
        match task.runs.get((run as usize).wrapping_sub(1)).copied().flatten() {
            Some(run) => (
                self.records[&run].fire_time,
                self.stored_payload(&self.records[&run]).filter(|_| keeps_payload),
            ),
            // The first run of a one-off task is the task itself. An edit may have moved it.
            None => (task.fire_time.filter(|_| run == 1 && task.revision == 1), None),
        }
    }

    /// The hash of a run's own payload, unless that is empty or a table of steps, which history omits.
    pub(super) fn stored_payload(&self, run: &LedgerRecord) -> Option<u64> {
        run.payload_override
            .filter(|hash| *hash != xxh3_64(b"") && !self.flows.tables.contains_key(hash))
    }

    /// S60: a retry keeps a payload override only for the type and queue for which it was authorized.
    fn s60_payload_keeps_its_type(&self, serial: u64, number: RunNumber) -> Verdict {
        let task = &self.records[&serial];
        let Some(run) = self.run_record(task, number.0) else { return Ok(()) };
        let is_same =
            (&run.profile.kind, &run.profile.queue) == (&task.profile.kind, &task.profile.queue);
        hold!(
            "S60",
            is_same,
            "{} reuses the payload of run {number} in another type or queue",
            task.id
        );
        Ok(())
    }

    /// The run that a retry repeats, and the fire time of the new run.
    fn origin_of_rerun(&self, serial: u64, rerun: &Rerun<'_>) -> (Option<RunNumber>, Timestamp) {
        let number = match rerun.kind {
            RerunKind::Trigger => return (None, self.at),
            RerunKind::RetryLatest => RunNumber(self.run_count(serial)),
            RerunKind::Retry(run) => run,
        };
        let Some(task) = self.record(serial) else {
            return (Some(number), self.at);
        };
        // Without the row of an edited one-off task's first run, the leader uses the task's creation.
        let assumed = rerun.original.filter(|original| {
            let is_creation =
                task.visible.at.is_none() && original.scheduled_for == task.visible.created_at;
            number.0 == 1 && task.revision > 1 && is_creation
        });
        let assumed = assumed.map(|original| original.scheduled_for);
        let repeated = self.numbered_run(task, number.0).map(|run| run.scheduled_for);
        (Some(number), assumed.or(repeated).unwrap_or(self.at))
    }

    /// Makes the only run of a one-off task due now.
    fn bring_forward(&mut self, serial: u64, run: RecordRef) -> Verdict {
        let Some(record) = self.records.get_mut(&run.serial.0) else { return Ok(()) };
        let own = match record.kind {
            RecordKind::OneOff => run.serial.0 == serial,
            RecordKind::Run { parent } => parent == serial,
            RecordKind::Recurring { .. } | RecordKind::Rerun { .. } => false,
        };
        hold!("S8", own, "a trigger of serial {serial} runs {}, another task", record.id);
        hold!("S13", record.done.is_none(), "{} is triggered after its end", record.id);
        (record.not_before, record.due_by) = Default::default();
        // A trigger also resumes the task.
        record.paused = None;
        record.burst.is_triggered = true;
        self.paused.remove(&run.serial.0);
        Ok(())
    }

    /// Adds a manual run. S13: finished runs stay unchanged, and a one-off task has at most one
    /// unfinished run.
    fn add_manual_run(
        &mut self,
        index: u64,
        serial: u64,
        run: RecordRef,
        rerun: Rerun<'_>,
    ) -> Verdict {
        let (fire_time, own) = self.inputs_of_repeated_run(serial, rerun.kind);
        let (retry_of, scheduled_for) = self.origin_of_rerun(serial, &rerun);
        if let (Some(_), None, Some(number)) = (own, rerun.payload, retry_of) {
            self.s60_payload_keeps_its_type(serial, number)?;
        }
        let repeated = retry_of.and_then(|run| self.numbered_run(self.record(serial)?, run.0));
        let moved_from = repeated.and_then(|run| run.moved_from);
        let first_run = self.record(serial).map(|task| (1, self.run_view(task)));
        let Some(task) = self.records.get_mut(&serial) else {
            return Err(Violation::new("S8", format!("unknown {serial} is triggered")));
        };
        let id = task.id.clone();
        hold!("S13", !task.deleted, "{id} runs after it was deleted");
        match &mut task.kind {
            RecordKind::OneOff => {
                hold!("S13", task.done.is_some(), "{id} gets a second run beside its first");
                task.kind = RecordKind::Rerun { unfinished: BTreeSet::new() };
                task.runs.push(None);
                task.visible.closed_runs.extend(first_run);
            }
            RecordKind::Rerun { unfinished } => {
                hold!("S13", unfinished.is_empty(), "{id} gets a second run beside another");
            }
            RecordKind::Recurring { closing, .. } => {
                if task.done.is_some() {
                    *closing = Some(FinalStatus::Exhausted);
                }
            }
            RecordKind::Run { .. } => {
                return Err(Violation::new("S8", format!("{id}: a run is given a run")));
            }
        }
        task.cancelled &= task.done.is_none();
        task.reopen(index, self.at);
        hold!("S17", !task.cancelled, "{id} gets a run after its cancel");
        let profile = task.profile.clone();
        let kind = RecordKind::Run { parent: serial };
        self.add(run, id, kind, profile, Timestamp::default())?;
        if let Some(run) = self.records.get_mut(&run.serial.0) {
            run.is_manual = true;
            (run.beside, run.payload_override) =
                (rerun.concurrent, rerun.payload.map(xxh3_64).or(own));
            (run.fire_time, run.is_retry) = (fire_time, rerun.kind != RerunKind::Trigger);
            run.visible.cause = if run.is_retry { RunCause::Retry } else { RunCause::Trigger };
            (run.visible.retry_of, run.visible.scheduled_for) = (retry_of, scheduled_for);
            run.visible.moved_from = moved_from;
            run.visible.records_payload = true;
        }
        self.add_run(serial, run.serial.0);
        let reuses = !rerun.journal().is_empty() && self.records[&serial].is_durable();
        match retry_of.and_then(|number| self.run_and_serial(serial, number.0)).filter(|_| reuses) {
            Some((_, old)) => self.s125_reused_entries_are_true(run.serial.0, old, rerun.journal()),
            None => Ok(()),
        }
    }
}
