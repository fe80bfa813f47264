//! Reads the journals of unfinished durable runs.

use alloc::format;
use alloc::vec::Vec;

use crate::id::{RecordRef, Slot, Token};
use crate::journal::{EntryKind, JournalEntry, Suspension, event_of};
use crate::state::rows::appended::AppendedRow;
use crate::state::rows::journal::{Journal, Wait};
use crate::state::rows::record::Record;
use crate::state::tables::Records;
use crate::state::view::{WaitCode, WaitView};
use crate::state::{JournalChange, State};
use crate::time::Timestamp;

/// A durable run that has diverged, or whose journal is long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TroubledJournal<'a> {
    pub run: RecordRef,
    /// How the code differs from the journal, or empty.
    pub diverged: &'a str,
    /// The journal is half full, or the run has been suspended many times outside a loop.
    pub is_long: bool,
}

impl State {
    /// The entries of a run's journal, or `None` if the run is not durable.
    pub fn journal_of(&self, run: RecordRef) -> Option<Vec<JournalEntry>> {
        self.record(run).filter(|_| self.records.is_durable(run.slot))?;
        Some(self.records.journal(run.slot).into_iter().flat_map(Journal::entries).collect())
    }

    /// An entry of the journal of an open attempt's run.
    pub fn journal_entry(&self, token: Token, name: &str) -> Option<JournalEntry> {
        self.records.journal(self.attempts.open(token.0)?.slot)?.entry(name)
    }

    /// The work of freeing a run's journal, counted in records (P1.5).
    pub fn journal_records(&self, run: RecordRef) -> usize {
        self.records.journal(run.slot).map_or(0, |journal| journal.len() / 16)
    }

    /// The changes to journals that history has not stored yet, with their change numbers.
    pub fn journal_changes_after(
        &self,
        number: u64,
    ) -> impl Iterator<Item = (u64, &JournalChange)> {
        self.appended.entries().range(number + 1..).filter_map(|(number, row)| match row {
            AppendedRow::Journal(change) => Some((*number, &**change)),
            AppendedRow::Audit(_) | AppendedRow::Wait(_) => None,
        })
    }

    pub fn troubled_journals(&self) -> impl Iterator<Item = TroubledJournal<'_>> {
        self.records.all_conditions().troubled_journals().filter_map(|slot| {
            let (run, journal) = (self.records.reference(slot), self.records.journal(slot)?);
            Some(TroubledJournal {
                run,
                diverged: &journal.head.diverged,
                is_long: journal.is_long(),
            })
        })
    }

    /// The wait reason of a run that gets its next attempt at `until`.
    pub(super) fn wait_for_retry(&self, slot: Slot, run: &Record, until: Timestamp) -> WaitView {
        let (code, message) = match self.records.journal(slot).map_or("", |it| &it.head.diverged) {
            "" => {
                let attempt = run.attempts;
                (
                    WaitCode::Backoff,
                    format!("waiting to retry after attempt {attempt}; due at {until}"),
                )
            }
            how => (WaitCode::Diverged, format!("{how}; trying again at {until}")),
        };
        WaitView { code, message, since: run.updated_at, until: Some(until), position: None }
    }

    /// The wait reason of a suspended run.
    pub(super) fn wait_for_entry(&self, slot: Slot, since: Timestamp) -> Option<WaitView> {
        let journal = self.records.journal(slot)?;
        let Wait { name, kind, due: until } = journal.hold(&journal.head.awaits)?;
        let event = event_of(name);
        let (code, message) = match (*kind == EntryKind::Timer, until) {
            (true, Some(until)) => (WaitCode::Sleep, format!("sleeping in {name} until {until}")),
            (_, Some(until)) => {
                (WaitCode::Event, format!("waiting for the event {event} until {until}"))
            }
            (_, None) => (WaitCode::Event, format!("waiting for the event {event}")),
        };
        Some(WaitView { code, message, since, until: *until, position: None })
    }
}

impl Records {
    pub(in crate::state) fn is_durable(&self, slot: Slot) -> bool {
        self.profile_at(slot).is_some_and(|it| !it.plain && it.profile.conditions().needs.durable)
    }

    pub(in crate::state) fn journal(&self, slot: Slot) -> Option<&Journal> {
        self.conditions(slot)?.journal()
    }

    /// The wait that holds a run after an attempt has ended like this.
    pub(in crate::state) fn suspension_hold(
        &self,
        slot: Slot,
        suspension: Option<Suspension<&str>>,
    ) -> Option<&Wait> {
        let Suspension::Awaits(names) = suspension? else { return None };
        self.journal(slot)?.hold(names)
    }
}
