//! Converts the status of a task or run, which both the API and the history database report.

use dtask_proto::v1;

use crate::state::view::TaskStatus;

pub const fn status(status: TaskStatus) -> v1::TaskStatus {
    match status {
        TaskStatus::Waiting => v1::TaskStatus::Waiting,
        TaskStatus::Ready => v1::TaskStatus::Ready,
        TaskStatus::Running => v1::TaskStatus::Running,
        TaskStatus::Succeeded => v1::TaskStatus::Succeeded,
        TaskStatus::Failed => v1::TaskStatus::Failed,
        TaskStatus::Cancelled => v1::TaskStatus::Cancelled,
        TaskStatus::Skipped => v1::TaskStatus::Skipped,
    }
}
