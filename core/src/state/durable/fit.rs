//! Checks that a write fits its journal, and that journals fit in memory, before `apply` changes
//! anything.

use alloc::collections::BTreeMap;

use crate::id::Slot;
use crate::limits;
use crate::spec::durable::{
    EntryKind, EntryState, JournalChanges, child, entry_bytes, event_of, is_below,
};
use crate::spec::workflows::steps::StepTask;
use crate::state::rows::durable::Journal;
use crate::state::{Refusal, State};

/// Checks a valid write against a journal, and returns the journal's size after it.
pub(super) fn check_write(
    journal: &Journal,
    new: &JournalChanges,
    tasks: &[StepTask],
) -> Result<usize, Refusal> {
    let is_kept = |name: &str| !new.forget.as_deref().is_some_and(|scope| is_below(name, scope));
    let (mut len, mut bytes) = (journal.len(), journal.bytes());
    for (_, size) in new.forget.iter().flat_map(|scope| journal.below(scope)) {
        (len, bytes) = (len - 1, bytes - size);
    }
    let mut waits = journal.waits().iter().filter(|wait| is_kept(&wait.name)).count();
    let (mut taken, mut undos) = (BTreeMap::<&str, usize>::new(), journal.undos().len());
    // A forgotten child could outlive its parent.
    if new.forget.iter().any(|scope| journal.children_below(scope).next().is_some()) {
        return Err(Refusal::Malformed);
    }
    for entry in &new.entries {
        match journal.state_of(&entry.name).filter(|_| is_kept(&entry.name)) {
            Some(EntryState::Reset) if entry.kind == EntryKind::Child => continue,
            Some(_) => return Err(Refusal::Malformed),
            None => {}
        }
        let value = if entry.has_task() { &[] } else { &*entry.value };
        (len, bytes) = (len + 1, bytes + entry_bytes(&entry.name, value) + entry.error_class.len());
        waits += usize::from(entry.is_wait());
        if let Some(task) = tasks.get(entry.task as usize).filter(|_| entry.kind == EntryKind::Undo)
        {
            undos += 1;
            bytes += entry_bytes(&entry.name, &child::encode_with_payload(task, &entry.value));
        }
        if entry.kind == EntryKind::Event {
            let taken = taken.entry(event_of(&entry.name)).or_default();
            bytes += journal.events_for(&entry.name).nth(*taken).map_or(0, <[u8]>::len);
            *taken += 1;
        }
    }
    if waits > limits::WAITS_MAX {
        return Err(Refusal::Malformed);
    }
    if undos > limits::UNDOS_MAX {
        return Err(Refusal::UndosFull);
    }
    let fits = len <= limits::JOURNAL_ENTRIES_MAX && bytes <= limits::JOURNAL_BYTES_MAX;
    if fits { Ok(bytes) } else { Err(Refusal::JournalFull) }
}

/// Refuses to let a journal grow once all journals take `max` bytes, or its namespace is full.
pub(super) fn check_journal_memory(state: &State, slot: Slot, max: u64) -> Result<(), Refusal> {
    if state.records.all_conditions().journals_cost() >= max {
        return Err(Refusal::JournalsFull);
    }
    if state.is_at_hard_quota(slot) { Err(Refusal::NamespaceFull) } else { Ok(()) }
}
