//! Which tasks a bulk action selects, and which of them it leaves alone.

use dtask_client::api::{ApiError, Reason};
use dtask_core::api::Request;
use dtask_core::limits;
use dtask_core::spec::role::{self, Role};
use dtask_proto::v1::{self, Act, TaskStatus};
use tonic::Code;

use super::response::refuse;
use crate::convert::spec::check_one_off;
use crate::convert::views::is_schedule;
use crate::service::Api;
use crate::service::replies::{FromReply as _, InMemory};

pub(super) enum Selection {
    Ids(Vec<String>),
    Matching {
        filter: Box<v1::ListTasksRequest>,
        /// The history database had every change when the request began.
        level: bool,
    },
}

impl Api {
    /// Whether a task is a schedule or an unfinished part of its run, and counts it if so. This is
    /// checked here and not in the list, so that the response can say what was kept.
    pub(super) async fn keep_if_scheduled(
        &self,
        request: &v1::ActOnTasksRequest,
        task: &v1::Task,
        response: &mut v1::ActOnTasksResponse,
    ) -> Result<bool, ApiError> {
        if is_schedule(task) {
            response.kept_schedules += 1;
            // A caller that checks only `refused` must learn that matching data is still stored.
            if request.act() == Act::Erase && !is_one_off(request) {
                let detail = "the task is a schedule; when it has ended, erase it by its id or \
                              with the filter `recurring`";
                let error = ApiError::invalid("filter", detail, "set `one_off` to skip schedules");
                refuse(response, v1::RefusedTask { id: task.id.clone(), error: Some(error.0) });
            }
            return Ok(true);
        }
        let Some(id) = owner_of(&task.id).filter(|_| task.finished_at.is_none()) else {
            return Ok(false);
        };
        // This skips the scope check, because the caller may see a step without its workflow.
        let reply = self.node.request(Request::Task { id: id.into(), stale: true }).await?;
        let is_kept = InMemory::from_reply(reply)?.is_some_and(|it| it.recurrence.is_some());
        response.kept_steps += u32::from(is_kept);
        Ok(is_kept)
    }
}

/// The workflow of a step, or the top-level durable task of a child.
pub(super) fn owner_of(id: &str) -> Option<&str> {
    Role::of(id).is_part_of_run().then(|| role::root_of(id))
}

fn is_one_off(request: &v1::ActOnTasksRequest) -> bool {
    request.filter.as_ref().is_some_and(|filter| filter.one_off)
}

pub(super) fn asks_for_schedules(request: &v1::ActOnTasksRequest) -> bool {
    request.filter.as_ref().is_some_and(|filter| filter.recurring || filter.failing)
}

/// Whether the action leaves schedules alone. A schedule is `waiting` between its runs, so a filter
/// that is meant for a backlog matches it too. An action that would end it must ask for schedules.
pub(super) fn spares_schedules(request: &v1::ActOnTasksRequest, which: &Selection) -> bool {
    let ends_them = matches!(request.act(), Act::Cancel | Act::Delete | Act::Erase);
    is_one_off(request)
        || ends_them && matches!(which, Selection::Matching { .. }) && !asks_for_schedules(request)
}

/// Whether a task is a hook or a compensation that only a filter with its type selects. `one_off`
/// protects both from a purge, because their run has already ended. The retry of a compensation
/// could undo the work of its parent's retry.
pub(super) fn is_kept_hook(request: &v1::ActOnTasksRequest, task: &v1::Task) -> bool {
    let is_kept = match request.act() {
        Act::Cancel | Act::Delete => {
            is_one_off(request) && task.finished_at.is_none() && Role::of(&task.id).is_follow_up()
        }
        Act::Retry => Role::of(&task.id) == Role::Compensation,
        Act::Unspecified | Act::Erase | Act::Pause | Act::Resume => false,
    };
    is_kept && request.filter.as_ref().is_none_or(|filter| filter.r#type.is_empty())
}

/// Whether the action would have no effect on a task that a filter has matched.
pub(super) fn is_no_op(act: Act, task: &v1::Task) -> bool {
    match act {
        Act::Pause => task.paused.is_some(),
        Act::Resume => {
            task.paused.is_none() && !(is_schedule(task) && task.status() == TaskStatus::Cancelled)
        }
        // A step or a child is retried with the task that created it.
        Act::Retry => owner_of(&task.id).is_some(),
        Act::Unspecified | Act::Cancel | Act::Delete | Act::Erase => false,
    }
}

/// The refusal that a dry run foresees for a task that has not finished.
pub(super) fn needs_finishing(act: Act, task: &v1::Task) -> Option<ApiError> {
    let needs = act == Act::Erase || act == Act::Retry && !is_schedule(task);
    // A deleted task has no status.
    let is_unfinished = task.finished_at.is_none() && task.status() != TaskStatus::Unspecified;
    let refusal =
        || ApiError::new(Code::FailedPrecondition, Reason::Running, "it has not finished");
    (needs && is_unfinished).then(refusal)
}

/// Parses the request's selection. An empty one is refused, because it would match every task.
pub(super) fn which(request: &mut v1::ActOnTasksRequest) -> Result<Selection, ApiError> {
    check_search(request)?;
    // The rest of the action need not distinguish the two.
    let field = if request.search.is_some() { "search" } else { "filter" };
    request.filter = request.search.take().or(request.filter.take());
    let mut filter = request.filter.clone().unwrap_or_default();
    check_one_off(&filter)?;
    filter.one_off = false;
    let ids = std::mem::take(&mut request.ids);
    let bare = v1::ListTasksRequest {
        order_by: String::new(),
        page_size: None,
        page_token: String::new(),
        stale: false,
        count: false,
        view: 0,
        ..filter.clone()
    };
    if bare != filter {
        let hint = "omit order_by, page_size, page_token, stale, count and view";
        return Err(ApiError::invalid(field, "a bulk action does not support list options", hint));
    }
    let given = [!ids.is_empty(), filter != v1::ListTasksRequest::default(), request.all];
    match given {
        [false, false, false] => {
            let hint = "add a filter such as a status or a queue, or set `all`";
            return Err(ApiError::invalid(field, "is empty and would match every task", hint));
        }
        [true, false, false] if ids.len() > limits::BATCH_TASKS_MAX => {
            let detail = format!("too many ids ({})", ids.len());
            let hint = format!("send at most {}", limits::BATCH_TASKS_MAX);
            return Err(ApiError::invalid("ids", detail, hint));
        }
        [true, false, false] => return Ok(Selection::Ids(ids)),
        [false, true, false] | [false, false, true] => {}
        [true, _, _] | [_, true, true] => {
            let detail = "filters, task ids and `all` cannot be combined";
            return Err(ApiError::invalid(field, detail, "select the tasks in one of these ways"));
        }
    }
    // A list by `recurring` has no schedule that has ended. To reach those, the action lists every
    // kind of task, and passes over the one-off tasks.
    let has_ended = |status| {
        use TaskStatus::{Cancelled, Failed, Skipped, Succeeded};
        matches!(status, Succeeded | Failed | Cancelled | Skipped)
    };
    if request.act() == Act::Erase || request.act() == Act::Delete && filter.status().any(has_ended)
    {
        filter.recurring = false;
    }
    let schedules = filter.recurring || filter.failing;
    if filter.status.is_empty() {
        // A schedule keeps running after a failure, so it never has the status `failed`.
        filter.failing |= schedules && request.act() == Act::Retry;
        filter.status = match request.act() {
            Act::Unspecified => return Err(missing_action()),
            Act::Cancel | Act::Pause | Act::Resume => {
                vec![TaskStatus::Pending.into(), TaskStatus::Running.into()]
            }
            Act::Retry if !schedules => vec![TaskStatus::Failed.into()],
            Act::Retry | Act::Delete | Act::Erase => Vec::new(),
        };
    }
    // Schedules cannot be sorted by creation time.
    filter.order_by = if schedules { "" } else { "created_at" }.to_owned();
    // The request's first read has waited for the leader, which suffices for all pages.
    filter.stale = true;
    filter.view = v1::View::Brief.into();
    Ok(Selection::Matching { filter: Box::new(filter), level: false })
}

fn check_search(request: &v1::ActOnTasksRequest) -> Result<(), ApiError> {
    let (field, detail, hint) = if request.search.is_some() && request.filter.is_some() {
        ("search", "cannot be combined with `filter`", "put all filters in `search`")
    } else if request.rate == Some(0) {
        ("rate", "is 0", "use at least 1 task per second, or omit it")
    } else {
        return Ok(());
    };
    Err(ApiError::invalid(field, detail, hint))
}

pub(super) fn missing_action() -> ApiError {
    ApiError::invalid(
        "act",
        "the action is missing or unknown",
        "use cancel, retry, delete, erase, pause or resume",
    )
}
