//! The ending rule (P19.7): a durable run finishes only after its children and, unless it has
//! succeeded, its compensations.

use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;

use super::children::{cancel_children, spawn_child};
use super::history::{append_change, at_own_level, journal_change};
use crate::id::Slot;
use crate::limits;
use crate::seeded_bugs::Bug;
use crate::spec::durable::{EntryKind, EntryState, JournalEntry, child};
use crate::state::changes::Changes;
use crate::state::notifications;
use crate::state::rows::durable::{Ending, Journal, Undo};
use crate::state::rows::record::{Phase, flag};
use crate::state::view::TaskStatus;
use crate::state::{JournalAction, JournalChange, State};

/// The size at which a run's reason names no further compensations. History has all of them.
const FAILED_UNDOS_BYTES_MAX: usize = 200;

/// Holds a touched, unlinked run that would finish with `status`, if it has work left. Every
/// outcome passes through here, so no child is orphaned (S122).
pub(in crate::state) fn begin_ending(state: &mut State, slot: Slot, status: TaskStatus) -> bool {
    let Some(journal) = state.records.journal(slot) else { return false };
    let (has_children, is_success) =
        (!journal.children().is_empty(), status == TaskStatus::Succeeded);
    let has_children = has_children && !(is_success && Bug::SuccessOrphansChildren.is_on());
    match &journal.head.ending {
        Some(ending) if ending.status != TaskStatus::Succeeded => return true,
        None if !has_children && (is_success || journal.undos().is_empty()) => return false,
        Some(_) | None => {}
    }
    // The function returned before a cancel reached it, but the children have not finished.
    let is_stopped =
        is_success && state.records.require(slot).is_some_and(|it| it.has(flag::CANCEL));
    let status = if is_stopped { TaskStatus::Cancelled } else { status };
    let attempt_bytes = state.last_attempt_bytes(slot);
    state.edit(slot).journal(|journal| journal.end(status, attempt_bytes));
    state.edit(slot).set_phase(Phase::Held);
    let row = journal_change(state, slot, JournalAction::Ending, None);
    append_change(state, JournalChange { value: status.name().into(), ..row });
    state.alarm_now(slot);
    true
}

/// Takes the next step of a run that is ending. Its alarm calls this whenever one may be possible.
/// Upholds S123: a compensation leaves the stack as it starts, and only when nothing else runs.
pub(in crate::state) fn advance_ending(state: &mut State, slot: Slot, changes: &mut Changes) {
    let Some(journal) = state.records.journal(slot) else { return };
    let Some(Ending { status, cancelled, compensation, .. }) = journal.head.ending.as_deref()
    else {
        return;
    };
    let (status, is_success) = (*status, *status == TaskStatus::Succeeded);
    let is_alone = journal.children().is_empty()
        || Bug::CompensationRacesChildren.is_on() && !is_success && !journal.undos().is_empty();
    let next = journal.children_after(cancelled);
    let next = Vec::from_iter(next.take(if is_success { 0 } else { limits::ROWS_PER_COMMAND_MAX }));
    if let Some(last) = next.last().map(|(name, _)| Box::from(*name)) {
        let children = next.into_iter().map(|(_, task)| task).collect();
        edit_ending(state, slot, |ending| ending.cancelled = last);
        cancel_children(state, children, changes);
        state.alarm_now(slot);
    } else if is_alone && compensation.is_none() {
        let undo = (!is_success).then(|| state.edit(slot).journal(Journal::pop_undo)?);
        match undo.flatten() {
            Some(undo) => start_compensation(state, slot, undo, changes),
            None => {
                state.touch_run(slot);
                state.finish_now(slot, status, changes);
            }
        }
    }
}

/// No limit refuses a compensation, because each run has only one at a time.
fn start_compensation(state: &mut State, slot: Slot, undo: Undo, changes: &mut Changes) {
    let kind = EntryKind::Compensation;
    let work = child::read(&undo.task, "").ok().map(|mut work| {
        work.profile =
            notifications::inherit_notify(state, state.records.reference(slot), work.profile);
        work
    });
    match work.and_then(|work| spawn_child(state, slot, (&undo.name, kind), &work, None, changes)) {
        Some(task) => edit_ending(state, slot, |ending| ending.compensation = Some(task)),
        None => {
            let failed = JournalEntry::new(undo.name, kind, EntryState::Failed, Bytes::new());
            end_compensation(state, slot, failed);
        }
    }
}

pub(in crate::state) fn end_compensation(state: &mut State, slot: Slot, entry: JournalEntry) {
    let JournalEntry { name, kind, state: outcome, value, error_class, .. } =
        at_own_level(state, entry);
    edit_ending(state, slot, |ending| ending.compensation = None);
    if outcome != EntryState::Succeeded {
        state.edit(slot).conditions_head(|head| {
            head.failed_undos = Some(match head.failed_undos.take() {
                None => name.clone(),
                Some(all) if all.len() < FAILED_UNDOS_BYTES_MAX => format!("{all}, {name}").into(),
                Some(all) => format!("{} and more", all.trim_end_matches(" and more")).into(),
            });
        });
    }
    // The task's own execution has its result.
    let value = if outcome == EntryState::Succeeded { Bytes::new() } else { value };
    let row = journal_change(state, slot, JournalAction::of(outcome), None);
    append_change(state, JournalChange { name, kind: Some(kind), value, error_class, ..row });
    state.alarm_now(slot);
}

pub(in crate::state) fn edit_ending(
    state: &mut State,
    slot: Slot,
    change: impl FnOnce(&mut Ending),
) {
    state.edit(slot).journal(|journal| journal.head.ending.as_deref_mut().map(change));
}
