//! Applies an attempt's write to the journal of its run (P19.1).

use alloc::boxed::Box;

use super::children::add_child;
use super::entries::{forget_entries, record_entry, released_call};
use super::events::take_early_events;
use super::fit::{self, check_journal_memory};
use super::started::{self, report_used_key};
use super::waits::{add_wait, end_due_waits};
use crate::id::Slot;
use crate::limits;
use crate::spec::durable::{EntryKind, JournalEntry, JournalWrite, StartedStep, child};
use crate::state::changes::Changes;
use crate::state::rows::durable::Journal;
use crate::state::{Applied, Refusal, State};

/// Applies an attempt's write, whole or not at all.
pub(in crate::state) fn write_journal(
    state: &mut State,
    write: &JournalWrite,
    changes: &mut Changes,
) -> Result<Applied, Refusal> {
    let &JournalWrite { token, sequence, changes: ref new } = write;
    // Upholds S12: a worker that has lost its lease cannot change its successor's journal.
    let slot = state.attempts.open(token.0).ok_or(Refusal::StaleToken)?.slot;
    if !state.records.is_durable(slot) {
        return Err(Refusal::NotDurable);
    }
    let empty = Journal::default();
    let journal = state.records.journal(slot).unwrap_or(&empty);
    let written = if journal.head.written.0 == token.0 { journal.head.written.1 } else { 0 };
    if (1..=written).contains(&sequence) {
        return Ok(Applied::Repeated { live: None });
    }
    if sequence != written + 1 || new.check().is_err() {
        return Err(Refusal::Malformed);
    }
    if let Some(step) = StartedStep::of_write(new).filter(|_| state.rules().records_started_step())
    {
        if let Some(tried) = started::displaced(journal, new, journal.bytes()) {
            record_entry(state, slot, &tried, Some(token));
        }
        state.edit(slot).journal(|Journal { head, .. }| {
            (head.written, head.started) = ((token.0, sequence), Some(Box::new(step)));
        });
        return Ok(Applied::Done);
    }
    let (before_start, next_step) = started::split_off(state, new).unzip();
    let new = before_start.as_ref().unwrap_or(new);
    let mut tasks = state.tasks_of_write(token, new).or(Err(Refusal::Malformed))?;
    let mut releases = new.entries.iter().filter_map(|entry| released_call(state, entry));
    if releases.any(|call| journal.newest_undo(call).is_none()) {
        return Err(Refusal::UnknownUndo);
    }
    let bytes = fit::check_write(journal, new, &tasks)?;
    if bytes > journal.bytes() {
        check_journal_memory(state, slot, 2 * limits::JOURNALS_BYTES_MAX)?;
    }
    if new.entries.iter().any(|entry| entry.kind == EntryKind::Child) {
        state.check_live_task_limit()?;
        state.check_record_limit()?;
    }
    let started = next_step.or_else(|| started::after_write(journal, new));
    if let Some(tried) = started::displaced(journal, new, bytes) {
        record_entry(state, slot, &tried, Some(token));
    }
    report_used_key(state, slot, new, token);
    state.edit(slot).journal(|Journal { head, .. }| {
        (head.written, head.started) = ((token.0, sequence), started);
    });
    if let Some(scope) = &new.forget {
        forget_entries(state, slot, scope, Some(token));
    }
    for entry in &new.entries {
        match (entry.kind, tasks.get_mut(entry.task as usize)) {
            (EntryKind::Child, Some(task)) => {
                task.payload = entry.value.clone();
                add_child(state, slot, entry, task, token, changes);
            }
            (EntryKind::Undo, Some(task)) => {
                let value = child::encode_with_payload(task, &entry.value);
                record_entry(state, slot, &JournalEntry { value, ..entry.clone() }, Some(token));
            }
            _ if entry.is_wait() => add_wait(state, slot, entry, token),
            _ => record_entry(state, slot, entry, Some(token)),
        }
    }
    take_early_events(state, slot, new, changes);
    if !new.entries.is_empty() {
        reset_retries(state, slot);
    }
    end_due_waits(state, slot, changes);
    state.set_alarm(slot);
    Ok(Applied::Done)
}

/// Gives a run that has made progress all its retries again (P19.5).
fn reset_retries(state: &mut State, slot: Slot) {
    state.edit(slot).journal(|journal| {
        (journal.head.interruptions, journal.head.diverged) = (0, Box::default());
    });
    if state.records.require(slot).is_some_and(|run| run.failures > 0) {
        state.touch_run(slot);
        state.edit(slot).record(|run| run.failures = 0);
    }
    if state.records.conditions(slot).is_some_and(|it| it.head.lost > 0) {
        state.edit(slot).conditions_head(|head| head.lost = 0);
    }
}
