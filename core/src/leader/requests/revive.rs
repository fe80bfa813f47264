//! Decides whether a resume revives a cancelled schedule, and when that schedule fires next.

use super::replies::require_level;
use crate::api::Rejection;
use crate::leader::Leader;
use crate::member::LEVEL_2;
use crate::spec::RecurrenceRule;
use crate::state::State;
use crate::state::view::{RunCause, TaskStatus, TaskView};
use crate::time::Timestamp;

impl Leader {
    /// The next fire time of a schedule that has stopped firing. `None` if `task` has no schedule
    /// or no fire time left. Fails if a cancelled schedule cannot be reactivated.
    pub(super) fn revival(
        &mut self,
        task: &TaskView,
        at: Timestamp,
        state: &State,
    ) -> Result<Option<Timestamp>, Rejection> {
        let Some(recurrence) = &task.recurrence else { return Ok(None) };
        if recurrence.details.max_runs.is_some() {
            if task.status != TaskStatus::Cancelled {
                return Ok(None);
            }
            let detail = "a cancelled schedule with max_runs cannot be revived because its run count is \
                 not stored; submit it again with a new id";
            return Err(Rejection::Invalid { field: "id".into(), detail: detail.into() });
        }
        let next = match recurrence.rule {
            // An interval without a start time keeps its phase.
            RecurrenceRule::Every { start: None, .. } if !recurrence.details.from_finish => {
                let fired = task.last_run.as_ref().filter(|run| run.cause == RunCause::Schedule);
                let known = fired.map_or(task.created_at, |run| run.scheduled_for);
                self.firing.first_from(recurrence, known, at.plus_micros(1))
            }
            RecurrenceRule::Every { .. } | RecurrenceRule::Cron { .. } => {
                self.firing.first(recurrence, at.plus_micros(1))
            }
        };
        if next.is_some() {
            require_level("reactivating a cancelled schedule", LEVEL_2, state)?;
        }
        Ok(next)
    }
}
