//! Reads the journals of unfinished durable runs.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::id::{RecordRef, Slot, Token};
use crate::spec::durable::{EntryKind, JournalEntry, Suspension, event_of, is_below};
use crate::state::rows::appended::AppendedRow;
use crate::state::rows::durable::{Awaited, Ending, Journal};
use crate::state::rows::record::{Hold, Record, flag};
use crate::state::tables::Records;
use crate::state::view::{TaskStatus, WaitCode, WaitView};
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
    /// It has half of the compensations that it may have.
    pub has_many_undos: bool,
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

    /// The number in the id of an open attempt's child, or 0.
    pub fn child_number(&self, token: Token, name: &str) -> u64 {
        let journal = self.attempts.open(token.0).and_then(|it| self.records.journal(it.slot));
        journal.map_or(0, |journal| journal.identity_of(name).child_number)
    }

    /// Whether a pause of its task, its queue or the cluster would hold a run's next attempt.
    pub fn is_run_paused(&self, run: RecordRef) -> bool {
        let Some((record, profile)) = self.record(run).zip(self.profile_of(run)) else {
            return false;
        };
        matches!(self.records.hold_of(run.slot, record), Some(Hold::Pause))
            || self.pause_of("").or_else(|| self.pause_of(&profile.queue)).is_some()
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
                has_many_undos: journal.has_many_undos(),
            })
        })
    }
}

/// Whether a run was cancelled, or is ending without success.
pub(in crate::state) fn is_aborting(state: &State, slot: Slot) -> bool {
    state.records.get(slot).is_some_and(|run| run.has(flag::CANCEL))
        || state.records.ending(slot).is_some_and(|it| it.status != TaskStatus::Succeeded)
}

/// The wait reason of a run that gets its next attempt at `until`.
pub(in crate::state) fn wait_for_retry(
    state: &State,
    slot: Slot,
    run: &Record,
    until: Timestamp,
) -> WaitView {
    let (code, message) = match state.records.journal(slot).map_or("", |it| &it.head.diverged) {
        "" => {
            let attempt = run.attempts;
            (WaitCode::Backoff, format!("waiting to retry after attempt {attempt}; due at {until}"))
        }
        how => (WaitCode::Diverged, format!("{how}; trying again at {until}")),
    };
    WaitView { code, message, since: run.updated_at, until: Some(until), position: None }
}

/// The wait reason of a run that is suspended or ending.
pub(in crate::state) fn wait_for_entry(
    state: &State,
    slot: Slot,
    since: Timestamp,
) -> Option<WaitView> {
    let journal = state.records.journal(slot)?;
    if let Some(ending) = &journal.head.ending {
        let (code, message) = wait_for_ending(state, journal, ending);
        return Some(WaitView { code, message, since, until: None, position: None });
    }
    let Awaited { name, kind, due: until } = journal.hold(&journal.head.awaits)?;
    let (code, what) = match kind {
        EntryKind::Timer => (WaitCode::Sleep, format!("sleeping in {name}")),
        EntryKind::Event => (WaitCode::Event, format!("waiting for the event {}", event_of(name))),
        EntryKind::First => {
            let events = journal.waits().iter().map(|it| &*it.name).filter(|it| is_below(it, name));
            let events = Vec::from_iter(events.map(|it| format!("the event {}", event_of(it))));
            let tasks = journal.children_below(name).map(|child| describe_child(state, child));
            let code = if events.is_empty() { WaitCode::Children } else { WaitCode::Event };
            (
                code,
                format!(
                    "waiting for {}",
                    Vec::from_iter(events.into_iter().chain(tasks)).join(" or ")
                ),
            )
        }
        _ => {
            let own = journal.children().get(name).map(|task| (name, *task));
            let child = own.or_else(|| journal.children_below(name).next())?;
            (
                WaitCode::Children,
                format!("waiting for {}", describe_children(state, journal, child)),
            )
        }
    };
    let message = until.map_or_else(|| what.clone(), |until| format!("{what} until {until}"));
    Some(WaitView { code, message, since, until, position: None })
}

fn wait_for_ending(state: &State, journal: &Journal, ending: &Ending) -> (WaitCode, String) {
    let ended = match ending.status {
        TaskStatus::Succeeded => "the function has returned",
        TaskStatus::Cancelled => "the run was cancelled",
        _ => "the run has failed",
    };
    if let Some(child) = journal.children_after("").next() {
        let children = describe_children(state, journal, child);
        return (WaitCode::Children, format!("{ended}; waiting for {children}"));
    }
    let task = ending.compensation.and_then(|task| state.id_of(task));
    let running = task.map_or_else(String::new, |task| format!(" in task {task}"));
    let left = match journal.undos().len() {
        0 => String::new(),
        left => format!(", with {left} more to follow"),
    };
    (WaitCode::Compensating, format!("{ended}; compensating{running}{left}"))
}

fn describe_children(state: &State, journal: &Journal, first: (&str, RecordRef)) -> String {
    match journal.children().len() {
        1 => describe_child(state, first),
        all => format!("{}; {all} children are unfinished", describe_child(state, first)),
    }
}

fn describe_child(state: &State, (name, task): (&str, RecordRef)) -> String {
    format!("the child {name} (task {})", state.id_of(task).unwrap_or_default())
}

impl Records {
    pub(in crate::state) fn is_durable(&self, slot: Slot) -> bool {
        self.profile_at(slot).is_some_and(|it| !it.plain && it.profile.conditions().needs.durable)
    }

    pub(in crate::state) fn journal(&self, slot: Slot) -> Option<&Journal> {
        self.conditions(slot)?.journal()
    }

    pub(in crate::state) fn ending(&self, slot: Slot) -> Option<&Ending> {
        self.journal(slot)?.head.ending.as_deref()
    }

    /// The wait that holds a run after an attempt has ended like this.
    pub(in crate::state) fn suspension_hold<'a>(
        &self,
        slot: Slot,
        suspension: Option<Suspension<&'a str>>,
    ) -> Option<Awaited<'a>> {
        let Suspension::Awaits(names) = suspension? else { return None };
        self.journal(slot)?.hold(names)
    }
}
