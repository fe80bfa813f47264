//! Gives the outcome of a finished child or compensation to its parent's journal (P19.6).

use alloc::boxed::Box;
use alloc::format;

use bytes::Bytes;

use super::ending::end_compensation;
use super::entries::settle_entry;
use super::fit::check_journal_memory;
use super::waits::{end_due_waits, release_suspended};
use crate::id::Slot;
use crate::invariant::Assume;
use crate::limits;
use crate::seeded_bugs::Bug;
use crate::spec::durable::{EntryKind, EntryState, JournalEntry, child_failure};
use crate::state::State;
use crate::state::changes::Changes;
use crate::state::rows::run_conditions::ParentLink;
use crate::state::view::TaskStatus;

/// A value of this size takes less memory than the finished child frees.
const SMALL_VALUE_BYTES: usize = 256;

/// Gives the outcome of a task that has just finished to its parent, if it has one. Upholds S122,
/// and L23: a run that is ending continues in the entry in which its last child finishes.
pub(in crate::state) fn run_finished(
    state: &mut State,
    slot: Slot,
    status: TaskStatus,
    changes: &mut Changes,
) -> Option<()> {
    let ParentLink { run, name } = state.records.conditions(slot)?.head.parent.as_deref()?.clone();
    let (task, parent) = (state.records.reference(slot), run.slot);
    state.record(run)?;
    let outcome = child_outcome(state, slot, &name, status)?;
    // A compensation has no entry in the journal. Only the ending refers to it.
    if state.records.ending(parent).is_some_and(|it| it.compensation == Some(task)) {
        end_compensation(state, parent, JournalEntry { kind: EntryKind::Compensation, ..outcome });
        return Some(());
    }
    // Only the task that the pending entry refers to may settle it.
    state.records.journal(parent)?.children().get(&name).filter(|it| **it == task)?;
    // A race whose time has passed has no winner, even if its alarm has not run yet (P19.3).
    end_due_waits(state, parent, changes);
    let entry = within_journal(state, parent, outcome);
    settle_entry(state, parent, &entry, changes);
    if state.records.ending(parent).is_none() {
        release_suspended(state, parent, changes);
    } else if state.records.journal(parent)?.children().is_empty()
        && !Bug::LastChildDoesNotWakeParent.is_on()
    {
        state.alarm_now(parent);
    }
    Some(())
}

/// The entry for a finished task: its result, or else its id and its reason on separate lines.
fn child_outcome(
    state: &State,
    slot: Slot,
    name: &str,
    status: TaskStatus,
) -> Option<JournalEntry> {
    let task = state.records.require(slot)?;
    let last = state.attempts.get(task.last_token).and_then(|it| it.result.as_deref());
    let entry = |outcome, value| JournalEntry::new(name, EntryKind::Child, outcome, value);
    if status == TaskStatus::Succeeded {
        let result = last.assume("a run that has just succeeded has its attempt")?.output();
        return Some(entry(EntryState::Succeeded, Bytes::copy_from_slice(result)));
    }
    let is_failed = status == TaskStatus::Failed;
    let outcome = if is_failed { EntryState::Failed } else { EntryState::Cancelled };
    // A reason such as a deadline replaces the last attempt's error.
    let has_reason = state.records.conditions(slot)?.head.finish_reason.is_some();
    let class = last.filter(|_| is_failed && !has_reason).map_or("", |it| it.details().error_class);
    let value = format!("{}\n{}", task.body.id(), state.run_view(slot)?.reason);
    Some(entry(outcome, value.into()).with_error_class(class))
}

/// Cuts a child's error short, or drops its result, if its parent's journal has no room for it.
/// Unlike a write, an outcome cannot be refused, because the parent would wait for it forever.
fn within_journal(state: &State, slot: Slot, mut entry: JournalEntry) -> JournalEntry {
    let used = state.records.journal(slot).map_or(0, |journal| journal.bytes());
    let mut room = limits::JOURNAL_BYTES_MAX.saturating_sub(used);
    if check_journal_memory(state, slot, 2 * limits::JOURNALS_BYTES_MAX).is_err() {
        room = room.min(SMALL_VALUE_BYTES);
    }
    // The class may take room from the error, but not from the child's id.
    let id_bytes = || child_failure(&entry.value).0.len();
    match room.checked_sub(entry.error_class.len()) {
        Some(left) if left == room || left > id_bytes() => room = left,
        Some(_) | None => entry.error_class = Box::default(),
    }
    if entry.value.len() <= room {
        entry
    } else if entry.state == EntryState::Succeeded {
        JournalEntry { state: EntryState::Oversized, value: Bytes::new(), ..entry }
    } else {
        let text = core::str::from_utf8(&entry.value).unwrap_or_default();
        JournalEntry { value: entry.value.slice(..text.floor_char_boundary(room)), ..entry }
    }
}
