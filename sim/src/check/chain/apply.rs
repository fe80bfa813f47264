//! Applies a newly committed entry to the reference state and to the ledger, and compares the two.

use dtask_core::state::command::entry::EntryRef;
use dtask_core::state::{Applied, Command};

use super::{Chain, Meanings};

use crate::check::ledger::{Entry, Meaning};
use crate::check::promises::Promises;
use crate::check::standing::{s34_nothing_else_changes, s35_nobody_loses_a_task_to_another_s_wish};
use crate::check::{Verdict, hold};

/// The rows that are read from the state at a time.
const BATCH_ROWS: usize = 1_000;

impl Chain {
    pub(super) fn apply(
        &mut self,
        index: u64,
        data: &[u8],
        promises: &Promises,
        meanings: &mut Meanings,
    ) -> Verdict {
        self.changes.clear();
        let observed = meanings.len();
        let (stored, newest) = (self.state.stored(), self.state.changes());

        let result = self.state.apply(index, data, &mut self.changes);

        hold!("S24", result.is_ok(), "entry {index} is refused: {:?}", result.err());
        self.digests.push(self.state.digest());
        self.failures.record(&self.state, &self.changes);
        if !data.is_empty() {
            let Ok(bytes) = EntryRef::parse(data) else { return Ok(()) };
            self.apply_commands(index, &bytes, promises, meanings)?;
        }
        meanings.extend(self.ledger.entry_ends(&self.state, &self.changes)?);
        if meanings[observed..].contains(&Meaning::Dropped) {
            self.departed.on_dropped(stored, self.state.stored());
        }
        self.check_changed_rows(newest)?;
        self.check_waiting_runs(meanings)?;
        self.ledger.check_tokens_and_queues(&self.state, self.changes.passes)?;
        self.ledger.l17_ids_expire(&self.state)?;
        // These scan all unfinished runs, which is too slow for every entry.
        if index.is_multiple_of(16) {
            let failing = self.failures.failing(self.state.at(), &self.state);
            self.ledger.s46_failures_are_reported(&failing)?;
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
        promises: &Promises,
        meanings: &mut Meanings,
    ) -> Verdict {
        self.ledger.s16_replicated_time_never_falls(index, bytes.at())?;
        let mut entry = Entry { index, at: bytes.at(), bytes, by: None };
        for (command, &answer) in bytes.commands().zip(&self.changes.answers) {
            let Ok(command) = command else { break };
            match (&command, answer) {
                (Command::By(by), _) => {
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
                    Command::Again { past, .. }
                    | Command::Revive { past, .. }
                    | Command::DeletePast { past, .. },
                    _,
                ) => self.times.forget(past.serial.0),
                _ => {}
            }
            self.level.take(index, &command, answer, &self.members)?;
            self.intents.s65_command_matches_a_request(entry, &command, answer, &self.ledger)?;
            self.worker_messages.s65_command_matches_a_message(&command, answer, &self.ledger)?;
            let meaning = self.ledger.take(entry, &command, answer)?;
            meanings.extend((meaning != Meaning::Nothing).then_some(meaning));
        }
        Ok(())
    }

    /// Checks the history rows of all changes after number `newest` (S31, S64, S66).
    fn check_changed_rows(&mut self, newest: u64) -> Verdict {
        let mut after = newest;
        while let Some(batch) = self.state.history_batch(after, BATCH_ROWS) {
            self.ledger.s66_rows_match(&batch)?;
            self.departed.on_rows(&batch);
            for row in &batch.tasks {
                self.times.s64_times_are_the_task_s_own(
                    &row.view,
                    self.state.at(),
                    self.state.level(),
                )?;
            }
            self.acts.extend(batch.acts.into_iter().map(|row| (row.number, row.act)));
            after = batch.through;
        }
        self.ledger.s31_audit_matches(self.acts.range(newest + 1..).map(|(_, act)| act))
    }

    /// Checks which runs are queued, and why the others wait (S27, S32, S34, S35).
    fn check_waiting_runs(&mut self, meanings: &mut Meanings) -> Verdict {
        let touched = self.ledger.take_touched();
        let (state, ledger) = (&self.state, &self.ledger);
        s34_nothing_else_changes(state, ledger, &touched)?;
        s35_nobody_loses_a_task_to_another_s_wish(&self.changes.finished, ledger, &touched)?;
        self.round.s32_a_run_is_held_by_rule_alone(state, ledger, &touched)?;
        // Besides the tasks that the entry changed, each entry checks the task of one more run.
        let next = ledger.unfinished_after(self.asked).next();
        self.asked = next.unwrap_or_default();
        for serial in touched.tasks.iter().copied().chain(next) {
            let task = ledger.record(serial).and_then(|it| state.find(&it.id));
            if let Some(view) = task.and_then(|task| state.task_brief(task)) {
                meanings.push(ledger.s27_a_reason_is_true(&view)?);
            }
        }
        Ok(())
    }
}
