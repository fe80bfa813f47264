//! Applies a newly committed entry to the reference state and to the ledger, and compares the two.

use dtask_core::state::command::entry::{DecodeError, EntryRef};
use dtask_core::state::{Applied, Command, Refusal};

use super::{CommittedLog, LedgerEvents};

use crate::check::clients::ClientRecord;
use crate::check::ledger::{EntryContext, LedgerEvent};
use crate::check::queued::{s34_next_fire_time_matches, s35_skips_have_a_cause};
use crate::check::{Verdict, Violation, hold};

/// The rows that are read from the state at a time.
const BATCH_ROWS: usize = 1_000;

fn undecodable(index: u64, error: DecodeError) -> Violation {
    Violation::new("S65", format!("entry {index} cannot be decoded: {error}"))
}

impl CommittedLog {
    pub(super) fn apply(
        &mut self,
        index: u64,
        data: &[u8],
        promises: &ClientRecord,
        meanings: &mut LedgerEvents,
    ) -> Verdict {
        self.changes.clear();
        let observed = meanings.len();
        let (stored, newest) = (self.state.stored(), self.state.changes());

        let result = self.state.apply(index, data, &mut self.changes);

        hold!("S24", result.is_ok(), "entry {index} is refused: {:?}", result.err());
        self.digests.push(self.state.digest());
        self.failures.record(&self.state, &self.changes);
        self.ledger.begin_entry(&self.state, &self.changes, newest);
        if !data.is_empty() {
            let bytes = EntryRef::parse(data).map_err(|error| undecodable(index, error))?;
            self.apply_commands(index, &bytes, promises, meanings)?;
        }
        meanings.extend(self.ledger.finish_entry(&self.state, &self.changes)?);
        if meanings[observed..].contains(&LedgerEvent::Dropped) {
            self.departed.on_dropped(stored, self.state.stored());
        }
        self.check_changed_rows(newest)?;
        self.check_waiting_runs(meanings)?;
        self.ledger.check_tokens_and_queues(&self.state, self.changes.grants_changed)?;
        self.ledger.l17_ids_expire(&self.state)?;
        // These scan all unfinished runs, which is too slow for every entry.
        if index.is_multiple_of(16) {
            let failing = self.failures.failing(self.state.at(), &self.state);
            self.ledger.s46_failures_are_reported(&failing)?;
        }
        if index.is_multiple_of(32) {
            self.ledger.s46_troubles_are_exact(&self.state, &self.failures)?;
        }
        if index.is_multiple_of(8) && self.state.stored() == self.state.changes() {
            self.ledger.l17_finished_records_are_evicted(&self.state)?;
        }
        Ok(())
    }

    fn apply_commands(
        &mut self,
        index: u64,
        bytes: &EntryRef<'_>,
        promises: &ClientRecord,
        meanings: &mut LedgerEvents,
    ) -> Verdict {
        self.ledger.s16_time_never_decreases(index, bytes.at())?;
        let level = self.level.now();
        let mut entry = EntryContext { index, at: bytes.at(), bytes, by: None, level };
        for (command, &answer) in bytes.commands().zip(&self.changes.answers) {
            let command = command.map_err(|error| undecodable(index, error))?;
            // Only `apply` finds out that the task of a backfill is not a schedule.
            let is_malformed = answer == Applied::Refused(Refusal::Malformed)
                && !matches!(command, Command::Backfill(_));
            hold!("S67", !is_malformed, "a leader proposed the malformed {command:?}");
            match (&command, answer) {
                (Command::OnBehalfOf(by), _) => {
                    entry.by = *by;
                    continue;
                }
                (Command::Create(create), Applied::Created { task, .. }) => {
                    promises.s8_created_was_invoked(create.id, create.payload)?;
                    self.created.insert(task.serial.0, index);
                }
                (Command::Update(update), Applied::Done) => {
                    let id = self.ledger.id_of(update.target.serial.0);
                    promises.s8_created_was_invoked(&id, update.payload)?;
                }
                (
                    Command::Rerun { archived, .. }
                    | Command::Revive { archived, .. }
                    | Command::DeleteArchived { archived, .. },
                    _,
                ) => self.times.forget(archived.serial.0),
                _ => {}
            }
            self.level.apply(index, &command, answer, &self.members)?;
            entry.level = self.level.now();
            self.intents.s65_command_matches_a_request(entry, &command, answer, &self.ledger)?;
            self.worker_messages.s65_command_matches_a_message(&command, answer, &self.ledger)?;
            let meaning = self.ledger.apply(entry, &command, answer)?;
            meanings.extend((meaning != LedgerEvent::Nothing).then_some(meaning));
        }
        Ok(())
    }

    /// Checks the history rows of all changes after number `newest` (S31, S64, S66, S81).
    fn check_changed_rows(&mut self, newest: u64) -> Verdict {
        let (mut after, mut waits) = (newest, Vec::new());
        while let Some(batch) = self.state.history_batch(after, BATCH_ROWS) {
            self.ledger.s66_rows_match(&batch)?;
            self.departed.on_rows(&batch);
            for row in &batch.tasks {
                self.times.s64_task_times_match(&row.view, self.state.at())?;
            }
            self.audit_entries
                .extend(batch.audit_entries.into_iter().map(|row| (row.number, row.entry)));
            waits.extend(batch.waits);
            after = batch.through;
        }
        self.ledger.s81_wait_rows_match(waits)?;
        self.ledger.s31_audit_matches(self.audit_entries.range(newest + 1..).map(|(_, act)| act))
    }

    /// Checks which runs are queued, and why the others wait (S27, S32, S34, S35).
    fn check_waiting_runs(&mut self, meanings: &mut LedgerEvents) -> Verdict {
        let touched = self.ledger.take_touched();
        let (state, ledger) = (&self.state, &self.ledger);
        s34_next_fire_time_matches(state, ledger, &touched)?;
        s35_skips_have_a_cause(&self.changes.finished, ledger, &touched)?;
        self.round.s32_due_runs_are_queued(state, ledger, &touched)?;
        // Besides the tasks that the entry changed, each entry checks the task of one more run.
        let next = ledger.unfinished_after(self.reason_cursor).next();
        self.reason_cursor = next.unwrap_or_default();
        for serial in touched.tasks.iter().copied().chain(next) {
            let task = ledger.record(serial).and_then(|it| state.find(&it.id));
            if let Some(view) = task.and_then(|task| state.task_brief(task)) {
                meanings.push(ledger.s27_wait_reason_is_true(&view)?);
            }
        }
        Ok(())
    }
}
