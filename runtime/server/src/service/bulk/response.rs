//! Counts tasks in the response of a bulk action. Its lists are limited, and its counts are not.

use dtask_proto::v1;

use crate::convert::views::is_schedule;

/// The most ids, and the most errors, that a response lists.
const NAMED_MAX: usize = 20;
/// The most schedules that a response names. The CLI processes as many tasks in each request, so it
/// can name all that it changed.
const SCHEDULES_NAMED_MAX: usize = 1_000;

/// Counts a selected task, and lists it if it is among the first.
pub(super) fn count_selected(task: &v1::Task, response: &mut v1::ActOnTasksResponse) {
    response.count += 1;
    if response.first.len() < NAMED_MAX {
        response.first.push(task.id.clone());
    }
}

/// Takes a task out of the selected ones, because it changed between its selection and the action.
pub(super) const fn count_as_left(response: &mut v1::ActOnTasksResponse) {
    response.count -= 1;
    response.left += 1;
}

/// Counts a refused task, and lists it if it is among the first.
pub(super) fn refuse(response: &mut v1::ActOnTasksResponse, refused: v1::RefusedTask) {
    response.refused += 1;
    if response.faults.len() < NAMED_MAX {
        response.faults.push(refused);
    }
}

/// Counts and names a selected or changed task, if it is a schedule.
pub(super) fn count_schedule(task: &v1::Task, response: &mut v1::ActOnTasksResponse) {
    if !is_schedule(task) {
        return;
    }
    *response.schedule_count.get_or_insert(0) += 1;
    if response.schedules.len() < SCHEDULES_NAMED_MAX {
        response.schedules.push(task.id.clone());
    }
}

/// Adds the schedules of another pass over the same selection. The count is a lower bound if either
/// pass has more than it names.
pub(super) fn merge_schedules(
    response: &mut v1::ActOnTasksResponse,
    other: v1::ActOnTasksResponse,
) {
    let new = Vec::from_iter(other.schedules.iter().filter(|id| !response.schedules.contains(id)));
    let named = u32::try_from(response.schedules.len() + new.len()).ok();
    response.schedule_count = response.schedule_count.max(other.schedule_count).max(named);
    let room = SCHEDULES_NAMED_MAX - response.schedules.len();
    response.schedules.extend(new.into_iter().take(room).cloned());
}
