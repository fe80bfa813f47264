//! Plans a resume: whether it revives a cancelled schedule, and when that schedule fires next.

use alloc::boxed::Box;

use crate::api::{Mutation, Rejection};
use crate::id::RecordRef;
use crate::leader::Leader;
use crate::leader::firing::is_moved_by_calendars;
use crate::leader::origin::Origin;
use crate::spec::calendars::{CalendarFires, Position};
use crate::state::view::{RunCause, TaskStatus, TaskView};
use crate::state::{ArchivedTaskRef, Command, MissedFires, State};
use crate::time::Timestamp;

/// Whether `mutation` is a resume that can change a schedule's position. Like an edit, it waits for
/// the planning entry in flight, and joins the next one. Otherwise the two could see different
/// calendars, and the edit could bring back an occurrence that the resume has recorded as skipped.
pub(super) fn skips_occurrences(mutation: &Mutation, state: &State) -> bool {
    matches!(mutation, Mutation::Resume { missed: MissedFires::Skip, .. })
        && (state.find(mutation.subject()).and_then(|task| state.recurrence(task)))
            .is_some_and(is_moved_by_calendars)
}

impl Leader {
    /// Ends a task's pause, or reactivates it if it is a schedule that has stopped firing. `origin`
    /// is told whether the command is [unreserved](Origin::is_unreserved), and whether it is
    /// [planning](Origin::is_planning).
    pub(super) fn plan_resume(
        &mut self,
        at: Timestamp,
        target: RecordRef,
        missed: MissedFires,
        state: &State,
        origin: impl FnOnce(bool, bool) -> Origin,
    ) -> Result<(), Rejection> {
        let stopped = state.has_stopped_firing(target).then(|| state.task_view(target));
        if let Some(view) = stopped.flatten() {
            match self.revival(&view, at, state) {
                Ok(Some((next, position))) => {
                    let mut archived =
                        Box::new(ArchivedTaskRef::of(&view, state.next_dedup_number()));
                    archived.progress.position = position;
                    let command = Command::Revive { archived, next };
                    self.drafts.archived(at, &view.profile, command, origin(false, false));
                    return Ok(());
                }
                Err(why) if view.paused.is_none() => return Err(why),
                // A schedule that cannot be reactivated still loses its pause.
                Ok(None) | Err(_) => {}
            }
        }
        let resume_point = self.resume_point(missed, target, at, state);
        let is_planning = resume_point.as_ref().is_some_and(|it| !it.position.is_empty());
        self.drafts.push(at, &Command::Resume { target, resume_point }, origin(true, is_planning));
        Ok(())
    }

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
            let counted = task.progress.counted_runs;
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
