//! The ending rule (P19.7): a durable run finishes only after its children and, unless it has
//! succeeded, its compensations.
//!
//! A run that has its outcome but must wait for those is *ending*. It is held, gets no attempt, and
//! keeps its progress in the `Ending` row of its journal. It passes through these stages:
//!
//! 1. **Begin.** `begin_ending` stores the outcome and drops the run's waits.
//! 2. **Cancel the children**, unless the run has succeeded. A `map` can have more children than
//!    one log entry may touch, so they are cancelled in batches, in the order of their names.
//! 3. **Wait for the children.** A cancelled child runs until its attempt stops. A compensation
//!    that started earlier could miss work that the child still does.
//! 4. **Compensate**, unless the run has succeeded: one task at a time and newest first, because
//!    later work can depend on earlier work. A failed compensation does not stop the others.
//! 5. **Finish** with the stored outcome. Only now do dependents, notifications and hooks get it.
//!
//! The stage is not stored. `NextStep::of` derives it from the journal each time that the run's
//! alarm is due, so a spurious alarm is harmless, and a restore only has to repair the journal.
//! Whatever makes a step possible sets that alarm instead of taking the step. This keeps the work
//! within the limit that `run_alarms` has for each log entry.

use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;

use super::children::{NewChild, cancel_children, spawn_child};
use super::history::{append_change, at_own_level, journal_change};
use crate::id::{RecordRef, Slot};
use crate::limits;
use crate::seeded_bugs::Bug;
use crate::spec::durable::{EntryKind, EntryState, JournalEntry, child};
use crate::state::changes::Changes;
use crate::state::rows::durable::{Ending, Journal, Undo};
use crate::state::rows::record::{Phase, flag};
use crate::state::view::TaskStatus;
use crate::state::{JournalAction, JournalChange, State, notifications};

/// The size at which a run's reason names no further compensations. History has all of them.
const FAILED_UNDOS_BYTES_MAX: usize = 200;

/// What happens to a durable run that gets an outcome.
enum OnOutcome {
    /// It has no child to wait for and no compensation to run.
    FinishNow,
    /// It is already ending without success, and keeps that outcome. To start again would lose
    /// track of the compensation in progress.
    KeepEnding,
    /// It starts to end. This also replaces a success that waits for children, which a cancel or a
    /// deadline must be able to stop.
    BeginEnding,
}

impl OnOutcome {
    fn of(journal: &Journal, status: TaskStatus) -> Self {
        let is_success = status == TaskStatus::Succeeded;
        let has_children =
            !(journal.children().is_empty() || is_success && Bug::SuccessOrphansChildren.is_on());
        let must_compensate = !is_success && !journal.undos().is_empty();
        match &journal.head.ending {
            Some(ending) if ending.status != TaskStatus::Succeeded => Self::KeepEnding,
            None if !has_children && !must_compensate => Self::FinishNow,
            Some(_) | None => Self::BeginEnding,
        }
    }
}

/// What a run that is ending does next.
enum NextStep {
    /// Cancel a batch of children, of which `last` is the last name.
    CancelChildren { children: Vec<RecordRef>, last: Box<str> },
    /// A child or a compensation is unfinished. The last one to finish sets the alarm (L23).
    Wait,
    /// Start the newest compensation, or finish the run if none is left.
    CompensateOrFinish,
    /// Finish a run that has succeeded. Its compensations never run.
    Finish,
}

impl NextStep {
    fn of(journal: &Journal, ending: &Ending) -> Self {
        let is_success = ending.status == TaskStatus::Succeeded;
        if !is_success {
            // A cancelled child stays in the journal until it finishes. Without the stored name,
            // every batch could be the same children.
            let batch = journal.children_after(&ending.cancelled);
            let batch = Vec::from_iter(batch.take(limits::ROWS_PER_COMMAND_MAX));
            if let Some(last) = batch.last().map(|(name, _)| Box::from(*name)) {
                let children = batch.into_iter().map(|(_, task)| task).collect();
                return Self::CancelChildren { children, last };
            }
        }
        let is_alone = journal.children().is_empty()
            || Bug::CompensationRacesChildren.is_on() && !is_success && !journal.undos().is_empty();
        if !is_alone || ending.compensation.is_some() {
            Self::Wait
        } else if is_success {
            Self::Finish
        } else {
            Self::CompensateOrFinish
        }
    }
}

/// Holds a touched, unlinked run that would finish with `status`, if it has work left. Returns
/// whether the run is ending, in which case the caller must not finish it. Every outcome passes
/// through here, so no child is orphaned (S122).
pub(in crate::state) fn begin_ending(state: &mut State, slot: Slot, status: TaskStatus) -> bool {
    let Some(journal) = state.records.journal(slot) else { return false };
    match OnOutcome::of(journal, status) {
        OnOutcome::FinishNow => return false,
        OnOutcome::KeepEnding => return true,
        OnOutcome::BeginEnding => {}
    }
    // The function returned before a cancel reached it, but the children have not finished.
    let is_stopped = status == TaskStatus::Succeeded
        && state.records.require(slot).is_some_and(|it| it.has(flag::CANCEL));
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
    let Some(ending) = journal.head.ending.as_deref() else { return };
    let status = ending.status;
    match NextStep::of(journal, ending) {
        NextStep::CancelChildren { children, last } => {
            edit_ending(state, slot, |ending| ending.cancelled = last);
            cancel_children(state, children, changes);
            // More batches may follow, and no child has to finish first.
            state.alarm_now(slot);
        }
        NextStep::Wait => {}
        NextStep::CompensateOrFinish => {
            match state.edit(slot).journal(Journal::pop_undo).flatten() {
                Some(undo) => start_compensation(state, slot, undo, changes),
                None => finish_run(state, slot, status, changes),
            }
        }
        NextStep::Finish => finish_run(state, slot, status, changes),
    }
}

/// Finishes a run whose ending is complete. `State::finish` would ask `begin_ending` again, which
/// never lets a run that is ending finish.
fn finish_run(state: &mut State, slot: Slot, status: TaskStatus, changes: &mut Changes) {
    state.touch_run(slot);
    state.finish_now(slot, status, changes);
}

/// Creates the task of a compensation. No limit refuses it, because each run has one at a time.
fn start_compensation(state: &mut State, slot: Slot, undo: Undo, changes: &mut Changes) {
    let kind = EntryKind::Compensation;
    let work = child::read(&undo.task, "").ok().map(|mut work| {
        work.profile =
            notifications::inherit_notify(state, state.records.reference(slot), work.profile);
        work
    });
    let task = work.and_then(|work| {
        let child = NewChild { name: &undo.name, kind, work: &work, token: None };
        spawn_child(state, slot, child, changes)
    });
    match task {
        Some(task) => edit_ending(state, slot, |ending| ending.compensation = Some(task)),
        // No task will finish and set the alarm, so the run would otherwise wait forever.
        None => {
            let failed = JournalEntry::new(undo.name, kind, EntryState::Failed, Bytes::new());
            end_compensation(state, slot, failed);
        }
    }
}

/// Records the outcome of a compensation, and lets the run take its next step.
pub(in crate::state) fn end_compensation(state: &mut State, slot: Slot, entry: JournalEntry) {
    let JournalEntry { name, kind, state: outcome, value, error_class, .. } =
        at_own_level(state, entry);
    edit_ending(state, slot, |ending| ending.compensation = None);
    if outcome != EntryState::Succeeded {
        // The names are for the run's reason, so they are kept outside the journal, which is
        // dropped when the run finishes.
        // In that reason, the first `; ` ends the names, and ` and more` can follow a name.
        let name: Box<str> = match state.rules().escapes_compensation_names() {
            true => name.replace(';', "%3B").into(),
            false => name.clone(),
        };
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

/// Changes the `Ending` row of a run, if it has one.
pub(in crate::state) fn edit_ending(
    state: &mut State,
    slot: Slot,
    change: impl FnOnce(&mut Ending),
) {
    state.edit(slot).journal(|journal| journal.head.ending.as_deref_mut().map(change));
}
