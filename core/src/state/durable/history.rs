//! Builds the rows that tell history of each change to a journal. Each row takes a change number,
//! so the order of the calls to `append_change` is stored.

use alloc::boxed::Box;

use bytes::Bytes;

use crate::id::{RunNumber, Slot, Token};
use crate::spec::durable::{Identity, JournalEntry};
use crate::state::rows::appended::AppendedRow;
use crate::state::{JournalAction, JournalChange, State};

/// A change of this run's journal, without an entry.
pub(in crate::state) fn journal_change(
    state: &State,
    slot: Slot,
    action: JournalAction,
    token: Option<Token>,
) -> JournalChange {
    let parent = state.records.parent_of(slot);
    let task = parent.unwrap_or_else(|| state.records.reference(slot));
    let run = parent.and_then(|_| state.records.require(slot));
    let is_first = state.rules().hashes_journal_payload()
        && (action.state().is_some() || action == JournalAction::Started && token.is_some())
        && state.records.journal(slot).is_none_or(|it| it.len() == 0 && it.head.ending.is_none());
    JournalChange {
        payload_hash: is_first.then(|| JournalChange::hash_payload(state.records.payload_of(slot))),
        identity: Identity::default(),
        error_class: Box::default(),
        at: state.meta.at,
        task_id: state.id_of(task).unwrap_or_default().into(),
        incarnation: task.serial.0,
        run: run.map_or(RunNumber(1), |run| run.body.run_head().number),
        token,
        name: Box::default(),
        kind: None,
        action,
        due: None,
        value: Bytes::new(),
    }
}

pub(in crate::state) fn append_change(state: &mut State, change: JournalChange) {
    state.append_row(AppendedRow::Journal(Box::new(change)));
}

/// The part of an entry that the state's feature level stores.
pub(super) fn at_own_level(state: &State, entry: JournalEntry) -> JournalEntry {
    if state.rules().keeps_entry_details() {
        entry
    } else {
        entry.with_error_class("").with_identity(Identity::default())
    }
}
