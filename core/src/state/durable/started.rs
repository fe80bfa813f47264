//! Keeps the step that has started but not succeeded (P19.11). It is not an entry: it counts
//! against no limit, is no progress, and reaches history only if a manual retry can need it.

use alloc::boxed::Box;

use bytes::Bytes;

use super::history::{append_change, journal_change};
use crate::id::{Slot, Token};
use crate::limits;
use crate::spec::durable::{
    self, EntryKind, EntryState, Fingerprint, Identity, JournalChanges, JournalEntry, StartedStep,
};
use crate::spec::role::Role;
use crate::state::rows::durable::Journal;
use crate::state::{JournalAction, JournalChange, State};

/// Divides a write that ends with the start of a step into its other changes and that step.
pub(super) fn split_off(
    state: &State,
    new: &JournalChanges,
) -> Option<(JournalChanges, Box<StartedStep>)> {
    let (last, others) = new.entries.split_last()?;
    let step = StartedStep::of_entry(last).filter(|_| state.rules().starts_step_after_entries())?;
    let (forget, tasks) = (new.forget.clone(), new.tasks.clone());
    Some((JournalChanges { forget, entries: others.to_vec(), tasks }, Box::new(step)))
}

/// The started step of a journal after another write. A retry writes its reset children on the way
/// to that step.
pub(super) fn after_write(journal: &Journal, new: &JournalChanges) -> Option<Box<StartedStep>> {
    let step = journal.head.started.as_ref()?;
    let is_reset = |name| journal.state_of(name) == Some(EntryState::Reset);
    new.entries.iter().all(|it| step.has_failed_in(it) || is_reset(&it.name)).then(|| step.clone())
}

/// The entry for a started step that `new` displaces without recording it. Changed code may still
/// reach that step later, and must not give its key to another input. `bytes` is the journal's size
/// after the write.
pub(super) fn displaced(
    journal: &Journal,
    new: &JournalChanges,
    bytes: usize,
) -> Option<JournalEntry> {
    let step = journal.head.started.as_ref().filter(|it| it.input != Fingerprint::NONE)?;
    if new.entries.iter().any(|it| it.name == step.name || StartedStep::is_tried(it))
        || journal.state_of(&step.name).is_some()
        || StartedStep::of_write(new).is_some_and(|it| it.name == step.name)
        || after_write(journal, new).is_some()
    {
        return None;
    }
    let name = StartedStep::tried_name(&step.name);
    let entry = JournalEntry::new(name, EntryKind::Change, EntryState::Succeeded, Bytes::new());
    let fits = durable::check_full_name(&entry.name).is_ok()
        && journal.len() + new.entries.len() < limits::JOURNAL_ENTRIES_MAX
        && bytes + entry.size_bytes() <= limits::JOURNAL_BYTES_MAX;
    (fits && journal.state_of(&entry.name).is_none()).then(|| entry.with_fingerprint(step.input))
}

/// Tells history that a step which ends in `new` has used its key, if a plain retry could
/// repeat it with another one. That happens after a compensation, and in a child.
pub(super) fn report_used_key(state: &mut State, slot: Slot, new: &JournalChanges, token: Token) {
    let Some(journal) = state.records.journal(slot) else { return };
    let Some(step) = journal.head.started.as_deref().filter(|it| it.reads_key) else { return };
    let task = state.records.parent_of(slot).unwrap_or_else(|| state.records.reference(slot));
    if new.entries.iter().any(|it| it.name == step.name)
        && (!journal.undos().is_empty()
            || state.id_of(task).is_some_and(|id| Role::of(id) == Role::Child))
    {
        report_started(state, slot, Some(token));
    }
}

/// Gives history the run's started step, if it has one, because a manual retry needs it.
pub(in crate::state) fn report_started(state: &mut State, slot: Slot, token: Option<Token>) {
    let journal = state.records.journal(slot);
    let Some(step) = journal.and_then(|it| it.head.started.as_deref()) else { return };
    let row = JournalChange {
        name: step.name.clone(),
        kind: Some(EntryKind::Step),
        value: if step.reads_key { "key" } else { "" }.into(),
        identity: Identity { fingerprint: step.input, child_number: 0 },
        ..journal_change(state, slot, JournalAction::Started, token)
    };
    append_change(state, row);
}
