//! Delivers a client's event to a wait of a durable run, or buffers it for a later wait (P19.3).

use alloc::vec::Vec;

use bytes::Bytes;

use super::entries::settle_entry;
use super::fit::check_journal_memory;
use super::history::{append_change, journal_change};
use super::waits::release_suspended;
use crate::id::{RecordRef, RunNumber, Slot};
use crate::limits;
use crate::seeded_bugs::Bug;
use crate::spec::durable::{
    self, EntryKind, EntryState, JournalChanges, JournalEntry, entry_bytes, event_of,
};
use crate::state::changes::Changes;
use crate::state::rows::durable::{Journal, Wait};
use crate::state::rows::record::{Phase, flag};
use crate::state::{Applied, JournalAction, JournalChange, Refusal, SendEvent, State};

/// Gives an event to a run. Upholds S120: one command either settles a wait with the event or
/// buffers it, and a wait takes a buffered event in the command that adds the wait.
pub(in crate::state) fn send_event(
    state: &mut State,
    event: &SendEvent<'_>,
    changes: &mut Changes,
) -> Result<Applied, Refusal> {
    let &SendEvent { target, run, name, value, if_waiting, key } = event;
    if let Some(answer) = state.repeated_request(key) {
        return answer;
    }
    if durable::check_name(name).is_err() || value.len() > limits::EVENT_BYTES_MAX {
        return Err(Refusal::Malformed);
    }
    let slot = receiver(state, target, run)?;
    let empty = Journal::default();
    let journal = state.records.journal(slot).unwrap_or(&empty);
    // A wait whose time has passed times out, even if its alarm has not run yet.
    let is_in_time = |wait: &Wait| wait.due.is_none_or(|due| due > state.meta.at);
    let wait = journal.waits().iter().find(|wait| {
        wait.kind == EntryKind::Event
            && event_of(&wait.name) == name
            && is_in_time(wait)
            && journal.race_of(&wait.name).is_none_or(is_in_time)
    });
    let (delivered, value) = (wait.is_some(), Bytes::copy_from_slice(value));
    if let Some(wait) = wait {
        if journal.bytes() + value.len() > limits::JOURNAL_BYTES_MAX {
            return Err(Refusal::JournalFull);
        }
        check_journal_memory(state, slot, 2 * limits::JOURNALS_BYTES_MAX)?;
        let entry = JournalEntry::new(&*wait.name, wait.kind, EntryState::Succeeded, value);
        settle_entry(state, slot, &entry, changes);
        if !Bug::EventDoesNotWakeRun.is_on() {
            release_suspended(state, slot, changes);
        }
    } else {
        let (count, bytes) = journal.buffered();
        if if_waiting {
            return Err(Refusal::NotWaiting);
        } else if count >= limits::BUFFERED_EVENTS_MAX
            || bytes + entry_bytes(name, &value) > limits::BUFFERED_EVENT_BYTES_MAX
        {
            return Err(Refusal::EventsFull);
        }
        check_journal_memory(state, slot, limits::JOURNALS_BYTES_MAX)?;
        buffer_event(state, slot, name, value);
    }
    state.remember_request(key);
    Ok(Applied::EventSent { delivered })
}

/// The unfinished run of a task that receives an event.
fn receiver(state: &State, task: RecordRef, run: Option<RunNumber>) -> Result<Slot, Refusal> {
    let (slot, phase, flags) = state.locate(task)?;
    if flags & flag::RUN != 0 {
        return Err(Refusal::Malformed);
    } else if matches!(phase, Phase::Done(_)) {
        return Err(Refusal::Terminal);
    }
    let runs = match run {
        Some(run) => Vec::from_iter(state.live_run(task, run).map(|run| run.slot)),
        None => state.records.unfinished_slots(slot),
    };
    match runs[..] {
        [run] if state.records.ending(run).is_some() => Err(Refusal::NoUnfinishedRun),
        [run] if state.records.is_durable(run) => Ok(run),
        [] if state.records.is_durable(slot) => Err(Refusal::NoUnfinishedRun),
        [] | [_] => Err(Refusal::NotDurable),
        _ => Err(Refusal::SeveralRuns),
    }
}

pub(super) fn buffer_event(state: &mut State, slot: Slot, name: &str, value: Bytes) {
    state.edit(slot).journal(|journal| journal.buffer_event(name, &value));
    let row = journal_change(state, slot, JournalAction::Buffered, None);
    let (name, kind) = (name.into(), Some(EntryKind::Event));
    append_change(state, JournalChange { name, kind, value, ..row });
}

/// Gives buffered events to the waits of a write. In a race, the oldest event wins.
pub(super) fn take_early_events(
    state: &mut State,
    slot: Slot,
    new: &JournalChanges,
    changes: &mut Changes,
) {
    let waits = new.entries.iter().filter(|it| it.kind == EntryKind::Event);
    let waits = Vec::from_iter(waits.map(|it| &*it.name));
    while !waits.is_empty()
        && !Bug::EarlyEventIgnored.is_on()
        && let Some(entry) = state.edit(slot).journal(|it| it.take_event(&waits)).flatten()
    {
        settle_entry(state, slot, &entry, changes);
    }
}
