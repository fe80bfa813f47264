//! Creates the children and compensations of durable runs, and reports their outcomes to their
//! parents (P19.6).

use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;

use super::ending::end_compensation;
use super::journal::append_change;
use super::journal::check_journal_memory;
use super::journal::end_due_waits;
use super::journal::journal_change;
use super::journal::release_suspended;
use super::journal::settle_entry;
use crate::id::{RecordRef, Slot, Token};
use crate::invariant::Assume;
use crate::limits;
use crate::seeded_bugs::Bug;
use crate::spec::StopReason;
use crate::spec::durable::{EntryKind, EntryState, Fingerprint, Identity, JournalEntry};
use crate::spec::role;
use crate::spec::workflows::steps::StepTask;
use crate::state::changes::Changes;
use crate::state::rows::record::flag;
use crate::state::rows::run_conditions::ParentLink;
use crate::state::view::TaskStatus;
use crate::state::{JournalAction, JournalChange, State};

/// A value of this size takes less memory than the finished child frees.
const SMALL_VALUE_BYTES: usize = 256;

pub(super) fn add_child(
    state: &mut State,
    slot: Slot,
    entry: &JournalEntry,
    work: &StepTask,
    token: Token,
    changes: &mut Changes,
) {
    let (name, fingerprint) = (&*entry.name, entry.identity.fingerprint);
    let child_number = if fingerprint == Fingerprint::NONE { 0 } else { state.meta.next_serial };
    let identity = Identity { fingerprint, child_number };
    // This comes first, because the child's row in history has its identity.
    state.edit(slot).journal(|journal| journal.identify_child(name, identity));
    if let Some(task) =
        spawn_child(state, slot, (name, EntryKind::Child), work, Some(token), changes)
    {
        state.edit(slot).journal(|journal| journal.add_child(name, task));
    }
}

/// Creates the task of a child or a compensation. Its id has its own serial, so it is unique.
pub(super) fn spawn_child(
    state: &mut State,
    slot: Slot,
    (name, kind): (&str, EntryKind),
    work: &StepTask,
    token: Option<Token>,
    changes: &mut Changes,
) -> Option<RecordRef> {
    let row = journal_change(state, slot, JournalAction::Waiting, token);
    let root = role::root_of(&row.task_id);
    let role = if kind == EntryKind::Child { "child" } else { "undo" };
    let id = format!("{root}~{role}.{}", state.meta.next_serial);
    let shown = &name[name.ceil_char_boundary(name.len().saturating_sub(limits::NAME_CHARS_MAX))..];
    let made = state.spawn_unlimited((&id, &format!("{root}~{shown}")), work, changes);
    let task = made.ok().assume("a checked child with a new id can be created")?;
    let link = ParentLink { run: state.records.reference(slot), name: name.into() };
    state.edit(task.slot).conditions_head(|head| head.parent = Some(Box::new(link)));
    let journal = state.records.journal(slot).filter(|_| kind == EntryKind::Child);
    let identity = journal.map(|it| it.identity_of(name)).unwrap_or_default();
    append_change(
        state,
        JournalChange { identity, name: name.into(), kind: Some(kind), value: id.into(), ..row },
    );
    Some(task)
}

pub(super) fn cancel_children(state: &mut State, children: Vec<RecordRef>, changes: &mut Changes) {
    for task in children {
        if state.record(task).is_some_and(|it| !it.is_done() && !it.has(flag::CANCEL)) {
            state.stop(task.slot, task, StopReason::Cancelled, changes);
        }
    }
}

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
    if state.records.ending(parent).is_some_and(|it| it.compensation == Some(task)) {
        end_compensation(state, parent, JournalEntry { kind: EntryKind::Compensation, ..outcome });
        return Some(());
    }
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
fn within_journal(state: &State, slot: Slot, mut entry: JournalEntry) -> JournalEntry {
    let used = state.records.journal(slot).map_or(0, |journal| journal.bytes());
    let mut room = limits::JOURNAL_BYTES_MAX.saturating_sub(used);
    if check_journal_memory(state, slot, 2 * limits::JOURNALS_BYTES_MAX).is_err() {
        room = room.min(SMALL_VALUE_BYTES);
    }
    // The class may take room from the error, but not from the child's id.
    let id_bytes = || crate::spec::durable::child_failure(&entry.value).0.len();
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
