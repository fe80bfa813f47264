//! Compares the history rows of journals with those that the model predicts (S119). After a log
//! entry's commands, the rows also tell in which order its alarms acted, and each needs a cause.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use dtask_core::id::{RecordRef, RunNumber, Token};
use dtask_core::spec::StopReason;
use dtask_core::spec::durable::{EntryKind, EntryState, Identity};
use dtask_core::state::view::TaskStatus;
use dtask_core::state::{Changes, JournalAction, JournalChange, State};

use super::{Ledger, LedgerEvent};
use crate::check::{Verdict, Violation, hold, is_left_out};

/// The history rows of all journals, and what the current log entry has done to them.
#[derive(Clone, Debug, Default)]
pub(super) struct JournalRows {
    /// All rows, by change number.
    rows: BTreeMap<u64, JournalChange>,
    found: Vec<JournalChange>,
    expected: Vec<JournalChange>,
    /// The new children and compensations that the ledger has not added yet.
    pub(super) spawned: VecDeque<RecordRef>,
    /// Whether the ledger has applied all commands.
    pub(super) is_in_alarms: bool,
    pub(super) observed: Vec<LedgerEvent>,
}

impl JournalRows {
    /// The first row that the ledger has not predicted.
    pub(super) fn next(&self) -> Option<JournalChange> {
        self.found.get(self.expected.len()).cloned()
    }
}

pub(super) const fn action_of(state: EntryState) -> JournalAction {
    match state {
        EntryState::Pending => JournalAction::Waiting,
        EntryState::Succeeded => JournalAction::Succeeded,
        EntryState::Failed => JournalAction::Failed,
        EntryState::TimedOut => JournalAction::TimedOut,
        EntryState::Cancelled => JournalAction::Cancelled,
        EntryState::Oversized => JournalAction::Oversized,
        EntryState::Reset => JournalAction::Reset,
    }
}

/// The invariant that a missing or wrong row violates.
fn invariant_of(row: &JournalChange) -> &'static str {
    match (row.kind, row.action) {
        (Some(EntryKind::First), _) | (Some(EntryKind::Event), JournalAction::Cancelled) => "S124",
        (Some(EntryKind::Event), JournalAction::Succeeded | JournalAction::Buffered) => "S120",
        (Some(EntryKind::Child), _) | (_, JournalAction::Ending) => "S122",
        (Some(EntryKind::Undo | EntryKind::Compensation), _) => "S123",
        _ => "S119",
    }
}

impl Ledger {
    /// Notes what an entry has done to journals. `newest` is the last change number before it.
    pub fn begin_entry(&mut self, state: &State, changes: &Changes, newest: u64) {
        let journals = &mut self.journals;
        for (number, row) in state.journal_changes_after(newest) {
            journals.found.push(row.clone());
            journals.rows.insert(number, row.clone());
        }
        let is_relative = |task: &&RecordRef| {
            state.id_of(**task).is_some_and(|id| id.contains("~child.") || id.contains("~undo."))
        };
        journals.spawned = changes.spawned.iter().filter(is_relative).copied().collect();
        journals.is_in_alarms = false;
    }

    /// Expects the history row of a change, and returns it for the remaining fields.
    pub(super) fn expect_row(
        &mut self,
        run: u64,
        token: Option<Token>,
        action: JournalAction,
        (name, kind): (&str, Option<EntryKind>),
    ) -> &mut JournalChange {
        let (task, number) = self.task_and_number(run);
        self.touched.tasks.insert(task);
        let (task_id, last) = (self.id_of(run), self.journals.expected.len());
        self.journals.expected.push(JournalChange {
            at: self.at,
            task_id,
            incarnation: task,
            run: RunNumber(number),
            token,
            name: name.into(),
            kind,
            action,
            identity: Identity::default(),
            payload_hash: None,
            due: None,
            error_class: Box::default(),
            value: Bytes::new(),
        });
        &mut self.journals.expected[last]
    }

    /// S119: a log entry changes journals as its commands say, and after them only with a cause.
    pub(super) fn s119_journal_rows_match(&mut self, state: &State, changes: &Changes) -> Verdict {
        self.journals.is_in_alarms = true;
        // A deadline can stop a child just before its parent does.
        for &(token, _, why) in &changes.stops {
            let run = self.attempt(token).map(|attempt| &self.records[&attempt.serial]);
            let is_late = run.and_then(|run| run.deadline()).is_some_and(|end| end <= self.at);
            if is_late && why == StopReason::TimedOut {
                self.time_out(token);
            }
        }
        let mut place = 0;
        while let Some(row) = self.journals.found.get(place).cloned() {
            if place == self.journals.expected.len() {
                self.apply_alarm(&row)?;
            }
            self.compare_row(place)?;
            place += 1;
        }
        if !state.has_overdue_alarms() {
            self.cancel_unwanted_children();
        }
        self.compare_row(place)?;
        let left = &self.journals.spawned;
        hold!("S122", left.is_empty(), "the tasks {left:?} are created without an entry");
        (self.journals.found, self.journals.expected) = Default::default();
        Ok(())
    }

    /// Applies the alarm that explains a row, if one does.
    fn apply_alarm(&mut self, row: &JournalChange) -> Verdict {
        let run = self.run_and_serial(row.incarnation, row.run.0).map(|(_, run)| run);
        let Some(run) = run.filter(|run| self.unfinished.contains(run)) else { return Ok(()) };
        let statuses = [TaskStatus::Succeeded, TaskStatus::Failed, TaskStatus::Cancelled];
        let named = |name: &[u8]| statuses.into_iter().find(|it| it.name().as_bytes() == name);
        let record = &self.records[&run];
        let task = match (row.kind, row.action) {
            (Some(EntryKind::Compensation), JournalAction::Waiting) => {
                return self.s123_compensation_is_due(run, &row.name);
            }
            (_, JournalAction::Ending) => {
                return named(&row.value)
                    .map_or(Ok(()), |status| self.conclude_by_alarm(run, status));
            }
            (Some(EntryKind::Compensation), _) => record.compensations().last().map(|it| it.1),
            (Some(EntryKind::Child), _) => record.child(&row.name),
            _ => {
                self.expire_due_waits(run);
                None
            }
        };
        let status = named(row.action.name().as_bytes());
        task.zip(status).map_or(Ok(()), |(task, status)| self.finish_by_alarm(task, status))
    }

    fn compare_row(&self, place: usize) -> Verdict {
        let (found, expected) = (self.journals.found.get(place), self.journals.expected.get(place));
        match expected.or(found).map(invariant_of) {
            Some(id) if found != expected && !is_left_out(id, file!()) => {
                Err(Violation::new(id, format!("history gets {found:?} for {expected:?}")))
            }
            _ => Ok(()),
        }
    }

    /// The history rows of all journals, ordered by change number.
    pub fn journal_rows(&self) -> impl Iterator<Item = (u64, &JournalChange)> {
        self.journals.rows.iter().map(|(number, row)| (*number, row))
    }
}
