//! The overlap policy: whether a new run is skipped, or replaces or stops the task's unfinished
//! runs. A manual run is never skipped or replaced, but may have to wait.

use alloc::vec::Vec;

use crate::id::Slot;
use crate::limits;
use crate::spec::{Overlap, ReasonCode};
use crate::state::State;
use crate::state::changes::Changes;
use crate::state::rows::record::{PackedBody, Record};
use crate::state::rows::schedules::RunSeries;
use crate::state::tables::Records;
use crate::state::view::TaskStatus;

/// Applies a replacing overlap policy for the run in slot `new` of a touched task. Earlier runs
/// are skipped if they have not started, and may be stopped if they have. A run that waits for
/// a retry counts as started.
pub(super) fn displace_earlier_runs(
    state: &mut State,
    task: Slot,
    new: Slot,
    changes: &mut Changes,
) {
    let Some(schedule) = state.records.require_series(task) else { return };
    let Some(overlap) = schedule.recurrence.as_ref().map(|it| it.overlap) else { return };
    if !overlap.replaces() {
        return;
    }
    // Go from newest to oldest, so that no run is admitted just before it is replaced.
    let others = state.records.exclusive_runs(schedule).rev().filter(|(slot, _)| *slot != new);
    let others: Vec<_> = others.map(|(slot, run)| (slot, run.attempts > 0)).collect();
    for (run, has_started) in others {
        match (has_started, overlap.stops()) {
            (false, _) => skip_replaced_run(state, run, changes),
            (true, Some(why)) => {
                let named = state.records.reference(run);
                state.stop(run, named, why, changes);
            }
            (true, None) => {}
        }
    }
}

fn skip_replaced_run(state: &mut State, slot: Slot, changes: &mut Changes) {
    let Some(record) = state.records.require(slot) else { return };
    let head = record.body.run_head();
    if head.cause.is_manual() {
        return;
    }
    let why = ReasonCode::Replaced.as_str();
    let body = PackedBody::run(head.parent, head.number, head.origin(), why);
    state.touch_run(slot);
    state.edit(slot).unlink();
    state.edit(slot).replace_body(body);
    state.finish(slot, TaskStatus::Skipped, changes);
}

impl Records {
    /// Whether the overlap policy skips a fire time that is due now.
    pub(super) fn overlaps(&self, schedule: &RunSeries, overlap: Overlap) -> bool {
        let mut others = self.exclusive_runs(schedule);
        match overlap {
            Overlap::Skip => others.next().is_some(),
            Overlap::BufferOne => others.any(|(_, run)| run.attempts == 0),
            Overlap::Allow
            | Overlap::BufferLatest
            | Overlap::BufferAll
            | Overlap::CancelRunning
            | Overlap::TerminateRunning => false,
        }
    }

    /// Whether an unfinished run costs the schedule a fire time if one comes now: either the new
    /// one is skipped, or it replaces an earlier one that waits for that run.
    pub(in crate::state) fn loses_fire_time(&self, schedule: &RunSeries) -> bool {
        let Some(overlap) = schedule.recurrence.as_ref().map(|it| it.overlap) else { return false };
        let is_replaced =
            |run: &Record| run.attempts == 0 && !run.body.run_head().cause.is_manual();
        self.overlaps(schedule, overlap)
            || schedule.live.len() >= limits::UNFINISHED_RUNS_MAX
            || overlap.replaces()
                && self.exclusive_runs(schedule).next().is_some_and(|(_, run)| run.attempts > 0)
                && self.exclusive_runs(schedule).any(|(_, run)| is_replaced(run))
    }
}
