//! Decides whether a resume revives a cancelled schedule, and when that schedule fires next.

use super::replies::require_level;
use crate::api::Rejection;
use crate::id::RecordRef;
use crate::leader::Leader;
use crate::member::{LEVEL_2, LEVEL_3};
use crate::spec::calendars::{CalendarFires, Position};
use crate::state::State;
use crate::state::view::{RunCause, TaskStatus, TaskView};
use crate::time::Timestamp;

impl Leader {
    /// Whether a schedule was cancelled, although a manual run may make it look active. It has
    /// stopped firing, but its rule has fire times left. Only a resume may reactivate it.
    pub(super) fn is_cancelled(&mut self, target: RecordRef, at: Timestamp, state: &State) -> bool {
        let stopped = state.has_stopped_firing(target).then(|| state.task_brief(target)).flatten();
        stopped.is_some_and(|task| matches!(self.revival(&task, at, state), Ok(Some(_))))
    }

    /// The next fire time and position of a schedule that has stopped firing. `None` if `task` has
    /// no schedule or no fire time left. Fails if a cancelled schedule cannot be reactivated.
    pub(super) fn revival(
        &mut self,
        task: &TaskView,
        at: Timestamp,
        state: &State,
    ) -> Result<Option<(Timestamp, Position)>, Rejection> {
        let Some(recurrence) = &task.recurrence else { return Ok(None) };
        if let Some(max) = recurrence.details.max_runs {
            let counted = task.progress.counted_runs.filter(|_| state.level() >= LEVEL_3);
            if counted.is_none() && task.status == TaskStatus::Cancelled {
                let detail = "this schedule has max_runs and was cancelled below feature level 3, \
                              which does not store its run count; submit it again with a new id";
                return Err(Rejection::Invalid { field: "id".into(), detail: detail.into() });
            }
            if counted.is_none_or(|counted| counted >= max) {
                return Ok(None);
            }
        }
        if recurrence.details.calendar.is_some() {
            let place =
                |fires: CalendarFires| fires.restarted(at.plus_micros(1), &task.progress.position);
            let (next, position) = self.firing.start_with_calendars(recurrence, state, place)?;
            return Ok(next.map(|next| (next, position)));
        }
        let next = if recurrence.needs_phase() {
            let known = known_fire_time(task, state).or(last_scheduled(task));
            self.firing.first_from(recurrence, known.unwrap_or(task.created_at), at.plus_micros(1))
        } else {
            self.firing.first(recurrence, at.plus_micros(1))
        };
        if next.is_some() {
            require_level("reactivating a cancelled schedule", LEVEL_2, state)?;
        }
        Ok(next.map(|next| (next, Position::default())))
    }
}

/// A time on the grid of an interval that has no next fire time. It is unknown only if the schedule
/// was edited, and stopped firing below level 3.
pub(super) fn known_fire_time(task: &TaskView, state: &State) -> Option<Timestamp> {
    let fired =
        state.find(&task.id).and_then(|it| state.last_fire_time(it)).or(last_scheduled(task));
    let is_of_this_rule = |time: &Timestamp| task.spec_changed_at().is_some_and(|at| at < *time);
    let start = (task.revision == 1).then_some(task.created_at);
    task.progress.phase.or(fired.filter(is_of_this_rule)).or(start)
}

fn last_scheduled(task: &TaskView) -> Option<Timestamp> {
    task.last_run
        .as_ref()
        .filter(|run| run.cause == RunCause::Schedule)
        .map(|run| run.scheduled_for)
}
