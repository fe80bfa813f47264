//! Orders a bulk cancel, so that it starts none of its own tasks.
//!
//! A task with `on_upstream_failure: run` starts when its upstream task is cancelled. A first stage
//! therefore cancels the tasks that wait for others, newest first, because a task is always newer
//! than those that it waits for. All other tasks follow oldest first, so that a workflow is cancelled
//! before its steps.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use dtask_proto::v1::{self, Act, TaskStatus};

use super::selection::Selection;

/// Whether the request needs that first stage.
pub(super) fn may_cancel_dependents(request: &v1::ActOnTasksRequest, which: &Selection) -> bool {
    let may_wait = |status| matches!(status, TaskStatus::Pending | TaskStatus::Waiting);
    request.act() == Act::Cancel
        && !request.dry_run
        && match which {
            Selection::Ids(_) => true,
            Selection::Matching { filter, .. } => {
                !(filter.recurring || filter.failing) && filter.status().any(may_wait)
            }
        }
}

/// The filter of the first stage.
pub(super) fn waiting_newest_first(filter: &v1::ListTasksRequest) -> v1::ListTasksRequest {
    let (status, order_by) = (vec![TaskStatus::Waiting.into()], "created_at desc".to_owned());
    v1::ListTasksRequest { status, order_by, ..filter.clone() }
}

/// Whether the second stage must skip a task. By a filter, it also gets those that the first stage
/// has missed, for example because they were running then.
pub(super) fn was_in_first_stage(task: &v1::Task, which: &Selection) -> bool {
    !task.after_task.is_empty()
        && (matches!(which, Selection::Ids(_)) || task.status() == TaskStatus::Cancelled)
}

/// The counts after a page of the first stage. By a filter, the second stage meets the tasks that
/// were refused or left again, and counts them then.
pub(super) fn after_first_stage(
    before: v1::ActOnTasksResponse,
    after: v1::ActOnTasksResponse,
    which: &Selection,
) -> v1::ActOnTasksResponse {
    if matches!(which, Selection::Ids(_)) {
        return after;
    }
    let v1::ActOnTasksResponse { count, done, refused, left, faults, .. } = before;
    v1::ActOnTasksResponse { count: count + after.done - done, refused, left, faults, ..after }
}

/// Divides tasks into groups to cancel one after the other. No task comes before one that waits
/// for it.
pub(super) fn waves(mut tasks: Vec<v1::Task>) -> Vec<Vec<v1::Task>> {
    if tasks.iter().all(|task| task.after_task.is_empty()) {
        return vec![tasks];
    }
    let mut dependents = Vec::from_iter(tasks.extract_if(.., |task| !task.after_task.is_empty()));
    dependents.sort_by_key(|task| Reverse(task.incarnation));
    let (mut waves, mut wave, mut upstreams) = (Vec::new(), Vec::new(), BTreeSet::new());
    for task in dependents {
        if upstreams.contains(&task.id) {
            waves.push(std::mem::take(&mut wave));
            upstreams.clear();
        }
        upstreams.extend(task.after_task.iter().cloned());
        wave.push(task);
    }
    waves.extend([wave, tasks]);
    waves
}
