//! Settles, stores and forgets the entries of a journal, and decides races.

use alloc::vec::Vec;

use bytes::Bytes;

use super::children::cancel_children;
use super::history::{append_change, at_own_level, journal_change};
use crate::id::{Slot, Token};
use crate::seeded_bugs::Bug;
use crate::spec::durable::{EntryKind, EntryState, JournalEntry, is_below};
use crate::state::changes::Changes;
use crate::state::rows::durable::{Undo, Wait};
use crate::state::{JournalAction, JournalChange, State};

/// Settles a pending entry, and decides the race that it belongs to (P19.6). Upholds S124: the
/// losing waits end in the same command, so none of them can take an event.
pub(in crate::state) fn settle_entry(
    state: &mut State,
    slot: Slot,
    entry: &JournalEntry,
    changes: &mut Changes,
) {
    let identity = state.records.journal(slot).map(|it| it.identity_of(&entry.name));
    record_entry(state, slot, &entry.clone().with_identity(identity.unwrap_or_default()), None);
    let Some(journal) = state.records.journal(slot) else { return };
    if entry.kind == EntryKind::First {
        let waits = journal.waits().iter().filter(|wait| is_below(&wait.name, &entry.name));
        let waits = Vec::from_iter(waits.filter(|_| !Bug::RaceKeepsLosingWait.is_on()).cloned());
        let children = Vec::from_iter(journal.children_below(&entry.name).map(|(_, it)| it));
        for Wait { name, kind, .. } in waits {
            let lost = JournalEntry::new(name, kind, EntryState::Cancelled, Bytes::new());
            record_entry(state, slot, &lost, None);
        }
        cancel_children(state, children, changes);
    } else if let Some(race) = journal.race_of(&entry.name) {
        let key = Bytes::copy_from_slice(&entry.name.as_bytes()[race.name.len() + 1..]);
        let won = JournalEntry::new(&*race.name, race.kind, EntryState::Succeeded, key);
        settle_entry(state, slot, &won, changes);
    }
}

/// Stores a settled entry, and its row for history. The value of an undo is its encoded task.
pub(super) fn record_entry(
    state: &mut State,
    slot: Slot,
    entry: &JournalEntry,
    token: Option<Token>,
) {
    let mut entry = at_own_level(state, entry.clone());
    let JournalEntry { kind, state: outcome, identity, .. } = entry;
    let row = journal_change(state, slot, JournalAction::of(outcome), token);
    // A release names its undo, so that a retry and a restore know which one it was.
    if let Some(call) = released_call(state, &entry) {
        let undo = state.edit(slot).journal(|journal| journal.release_undo(call)).flatten();
        entry.value = undo.map_or_else(Bytes::new, |undo| undo.name.into_string().into());
    }
    state.edit(slot).journal(|journal| {
        if kind == EntryKind::Undo {
            journal.push_undo(Undo { name: entry.name.clone(), task: (*entry.value).into() });
            journal.settle(
                &JournalEntry::new(&*entry.name, kind, outcome, Bytes::new())
                    .with_identity(identity),
            );
        } else {
            journal.settle(&entry);
        }
        journal.head.interruptions = 0;
    });
    let JournalEntry { name, value, error_class, .. } = entry;
    append_change(
        state,
        JournalChange { name, kind: Some(kind), value, error_class, identity, ..row },
    );
}

pub(super) fn forget_entries(state: &mut State, slot: Slot, scope: &str, token: Option<Token>) {
    state.edit(slot).journal(|journal| {
        journal.forget(scope);
        journal.head.suspensions = 0;
    });
    let row = journal_change(state, slot, JournalAction::Forgotten, token);
    append_change(state, JournalChange { name: scope.into(), kind: Some(EntryKind::Loop), ..row });
}

pub(super) fn released_call<'a>(state: &State, entry: &'a JournalEntry) -> Option<&'a str> {
    entry.released_call().filter(|_| state.rules().releases_compensations())
}
