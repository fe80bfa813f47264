//! Decides a submit from the history database after its id may have been evicted (P8.2).

use super::{Accepted, Rejection};
use crate::limits;
use crate::spec::{NewTask, Schedule};
use crate::state::DedupPosition;
use crate::state::outbox::TaskRow;
use crate::state::view::TaskView;

/// What one snapshot of the history database holds about a task id.
#[derive(Clone, Debug, PartialEq)]
pub struct StoredId {
    /// The database's epoch.
    pub epoch: u64,
    /// The database's cursor.
    pub through: u64,
    /// The last change of any gap or of a rejected row of this task, or 0.
    pub lost_through: u64,
    /// The latest task with this id, even if it was deleted. Its payload may be truncated to 1 byte
    /// more than the resent one.
    pub row: Option<TaskRow>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ResendVerdict {
    /// The submit's final result.
    Answer(Result<Accepted, Rejection>),
    /// The id is not reserved. Submit it again with [`NewTask::absent_as_of`].
    Absent,
    /// The database is behind, or is not the one that the log names. A later read may succeed.
    Unavailable,
}

impl StoredId {
    /// Decides a submit that was rejected with [`Rejection::Evicted`] at `position`, before the
    /// database was read. `is_resend` is false for an unmarked submit.
    pub fn decide(
        &self,
        task: &NewTask,
        is_resend: bool,
        position: DedupPosition,
    ) -> ResendVerdict {
        if self.epoch != position.epoch || self.through < position.stored {
            return ResendVerdict::Unavailable;
        }
        let forgotten = ResendVerdict::Answer(Err(Rejection::Forgotten));
        // A lost change may have superseded the row. Retention needs no such care, because it keeps
        // every task for at least the window.
        let Some(row) = self.row.as_ref().filter(|row| row.number > self.lost_through) else {
            let is_loss_recent = self.lost_through > position.expired;
            return if is_loss_recent { forgotten } else { ResendVerdict::Absent };
        };
        let view = &row.view;
        let has_expired =
            view.status.is_terminal() && view.updated_at + limits::DEDUP_WINDOW <= position.at;
        if has_expired || (row.deleted && !is_resend) {
            return ResendVerdict::Absent;
        }
        ResendVerdict::Answer(match (has_spec(view, task), row.deleted) {
            (true, false) => Ok(Accepted {
                new: false,
                holder: None,
                serial: view.serial,
                status: view.status,
                created_at: view.created_at,
                next_run_at: view.next_run_at,
            }),
            (true, true) => Err(Rejection::Deleted { id: task.id.clone() }),
            (false, false) if view.revision <= 1 => {
                Err(Rejection::IdConflict { id: task.id.clone() })
            }
            // The row has overwritten an earlier revision or an earlier task, which may have had
            // this spec.
            (false, _) => return forgotten,
        })
    }
}

fn has_spec(view: &TaskView, task: &NewTask) -> bool {
    let has_schedule = match &task.schedule {
        Schedule::Now => view.at.is_none() && view.recurrence.is_none(),
        Schedule::At(at) => view.at == Some(*at) && view.recurrence.is_none(),
        Schedule::Recurring(recurrence) => view.recurrence.as_ref() == Some(&**recurrence),
    };
    let name = if task.name.is_empty() { &task.id } else { &task.name };
    has_schedule
        && view.name == *name
        && view.priority == task.priority
        && view.payload == task.payload
        && *view.profile == task.profile
}
