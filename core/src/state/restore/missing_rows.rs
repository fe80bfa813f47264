//! Pauses the unfinished tasks of a backup whose rows history should have and does not.
//!
//! Retention or an operator may have deleted such a row after the task finished. The backup's own
//! retention says nothing about that, because it can have changed since.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use super::{Reconciler, RestoreWarning, WarningKind};
use crate::id::RecordRef;
use crate::spec::StopReason;
use crate::state::rows::record::flag;
use crate::state::{Changes, State, keys, schedules};
use crate::stored_text;

impl Reconciler {
    /// After all newer rows are added, returns up to `max` more ids of tasks that should have a
    /// row, with their incarnations. Pass each that has none to [`Self::add_missing`].
    pub(crate) fn take_expected(&mut self, max: usize) -> BTreeMap<Box<str>, u64> {
        let state = &self.state;
        let tasks = core::iter::from_fn(|| self.expected.pop());
        let held = tasks.filter_map(|task| state.record(task)).filter(|it| !it.is_done());
        held.take(max).map(|record| (record.body.id().into(), record.serial)).collect()
    }

    /// Notes that history has no row of an expected task, or only one of an earlier incarnation.
    pub(crate) fn add_missing(&mut self, id: &str) {
        self.missing.extend(self.state.find(id));
    }
}

/// The unfinished tasks whose latest change a database at change `through` has passed.
pub(super) fn tasks_stored_by(state: &State, through: u64) -> Vec<RecordRef> {
    let task = |slot| {
        let record = state.records.get(slot).filter(|it| !it.is_done() && it.change <= through)?;
        (!record.has(flag::RUN)).then(|| record.reference(slot))
    };
    state.records.slab().slots().filter_map(task).collect()
}

/// Keeps a task without a row from running, and says so.
pub(super) fn hold_missing(state: &mut State, task: RecordRef, warnings: &mut Vec<RestoreWarning>) {
    let Some(view) = state.task_brief(task) else { return };
    let (changes, note) = (&mut Changes::default(), stored_text::RESTORED_WITHOUT_ROW);
    // This also writes the row again, even if the task is being stopped and cannot be paused.
    state.edit(task.slot).touch();
    let is_deleted = state.record(task).is_some_and(|it| it.has(flag::DELETED));
    if is_deleted
        || state.pause(task, view.paused.as_ref().map_or(note, |own| &own.note), changes).is_err()
    {
        return;
    }
    let mut warn = |kind: WarningKind, what: &str| warnings.push(kind.about_task(&view.id, what));
    warn(WarningKind::Paused, &stored_text::display(note));
    // A pause holds neither a backfill nor a manual run.
    if view.backfill.is_some() {
        schedules::stop_backfill(state, task);
        let what = "its backfill is stopped; start it again for the fire times that have no run";
        warn(WarningKind::BackfillStopped, what);
    }
    for slot in state.records.unfinished_slots(task.slot).into_iter().rev() {
        if let Some(run) = state.run_view(slot).filter(|run| run.cause.is_manual()) {
            state.stop(slot, state.records.reference(slot), StopReason::Cancelled, changes);
            let what = format!("run {} is cancelled; retry it unless it had finished", run.run);
            warn(WarningKind::RunCancelled(run.run), &what);
        }
    }
    state.finish_schedule_if_done(task.slot, changes);
    keys::promote_touched_keys(state);
}
