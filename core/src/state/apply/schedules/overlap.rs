//! Overlap: what becomes of a new run, and of those before it, while others of its task are unfinished.
//!
//! A run that a person asks for is never skipped, nor replaced: where the policy says so, it waits.

use alloc::vec::Vec;

use crate::limits;
use crate::spec::Overlap;
use crate::state::State;
use crate::state::apply::Changes;
use crate::state::apply::admit::is_by_hand;
use crate::state::rows::record::{Body, Record};
use crate::state::rows::schedules::Series;
use crate::state::view::TaskStatus;

impl State {
    /// Whether a schedule's policy lets a fire time go without its run.
    pub(super) fn overlaps(&self, schedule: &Series, overlap: Overlap) -> bool {
        let mut others = self.group(schedule);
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

    /// Whether an unfinished run costs the schedule a fire time if one comes now: either the new one is
    /// skipped, or it replaces an earlier one that waits for that run.
    pub(in crate::state::apply) fn loses_fire_time(&self, schedule: &Series) -> bool {
        let Some(overlap) = schedule.recurrence.as_ref().map(|it| it.overlap) else { return false };
        let is_replaced =
            |run: &Record| run.attempts == 0 && !is_by_hand(run.body.run_head().cause);
        self.overlaps(schedule, overlap)
            || schedule.live.len() >= limits::UNFINISHED_RUNS_MAX
            || overlap.replaces()
                && self.group(schedule).next().is_some_and(|(_, run)| run.attempts > 0)
                && self.group(schedule).any(|(_, run)| is_replaced(run))
    }

    /// Makes way for the run in slot `new` of a touched task: by the policy, those before it that have
    /// not begun are skipped, and the one that has is stopped. What waits for a retry has begun.
    pub(super) fn make_way(&mut self, task: u32, new: u32, changes: &mut Changes) {
        let Some(schedule) = self.schedules.at(task) else { return };
        let Some(overlap) = schedule.recurrence.as_ref().map(|it| it.overlap) else { return };
        if !overlap.replaces() {
            return;
        }
        // The newest first: none of them steps up on the way.
        let others = self.group(schedule).rev().filter(|(slot, _)| *slot != new);
        let others: Vec<_> = others.map(|(slot, run)| (slot, run.attempts > 0)).collect();
        for (run, begun) in others {
            match (begun, overlap.stops()) {
                (false, _) => self.replace(run, changes),
                (true, Some(why)) => {
                    let named = self.reference(run);
                    self.stop(run, named, why, changes);
                }
                (true, None) => {}
            }
        }
    }

    fn replace(&mut self, slot: u32, changes: &mut Changes) {
        let Some(record) = self.slab.at(slot) else { return };
        let head = record.body.run_head();
        if is_by_hand(head.cause) {
            return;
        }
        let body = Body::run(head.parent, head.number, (head.cause, head.retry_of), "replaced");
        self.touch_run(slot);
        self.unlink(slot);
        self.replace_body(slot, body);
        self.finish(slot, TaskStatus::Skipped, changes);
    }
}
