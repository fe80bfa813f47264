//! Bulk actions. Each is a loop over the single-task operations, so it is not atomic, but it is
//! safe to repeat. Tasks that changed after the client's `as_of` time are skipped, because the
//! client decided on what it saw then.

use std::time::Duration;

use bytes::Bytes;
use dtask_client::api::{Fault, Reason};
use dtask_core::limits;
use dtask_core::spec::steps;
use dtask_core::state::view::TaskView;
use dtask_proto::v1::{self, Act, TaskStatus};
use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use tokio::time::{Instant, sleep};
use tonic::Code;

use super::seen::Seen;
use crate::convert::views;
use crate::service::key::{ID_MAX, Idempotency};
use crate::service::reads::one::LEVEL_MAX;
use crate::service::{Api, fresh_id};

/// Tasks that are changed concurrently. They share one sync of the log, and leave most of the
/// leader's inbox to other clients.
const AT_ONCE: u32 = 64;
/// The page size of a dry run.
const PAGE: u32 = 1_000;
/// A dry run stops counting here.
const COUNT_MAX: u32 = 10_000;
/// The most ids, and the most errors, that a response lists.
const NAMED_MAX: usize = 20;
/// A request starts no new page after this time, which is below common client and proxy timeouts.
const WORK_MAX: Duration = Duration::from_secs(20);
/// How long one task's action is retried while there is no leader. An election takes less.
const PATIENCE: Duration = Duration::from_secs(5);
/// The suffix that a task adds to the request id: a dot and its incarnation in hexadecimal.
const MARK_CHARS_MAX: usize = 17;
/// The longest request id of a bulk action, in characters.
pub const REQUEST_ID_OF_MANY_MAX: usize = ID_MAX - MARK_CHARS_MAX;

/// The tasks that a bulk action applies to.
enum Which {
    Named(Vec<String>),
    Matching {
        filter: Box<v1::ListTasksRequest>,
        /// The history database had every change when the request began.
        level: bool,
    },
}

/// One page of selected tasks. `next` is the next page's token, and is empty at the end.
#[derive(Default)]
struct Found {
    tasks: Vec<v1::Task>,
    missing: Vec<v1::RefusedTask>,
    next: String,
    partial: bool,
}

impl Api {
    /// Applies an action to all tasks that match a filter or a list of ids. A dry run only counts
    /// them.
    pub async fn act_on_tasks(
        &self,
        mut request: v1::ActOnTasksRequest,
    ) -> Result<v1::ActOnTasksResponse, Fault> {
        self.qualify(&mut [&mut request.request_id]);
        self.qualify(&mut Vec::from_iter(&mut request.ids));
        let Idempotency(key) = Idempotency::check(&request.request_id, REQUEST_ID_OF_MANY_MAX)?;
        request.request_id = key.unwrap_or_else(fresh_id);
        let mut which = which(&mut request)?;
        let mut place = std::mem::take(&mut request.page_token);
        let mut seen = Seen::read(&request.seen)?;
        let (now, level) = self.moment().await?;
        let as_of = request.as_of.unwrap_or(now);
        let mut answer = v1::ActOnTasksResponse { as_of, ..v1::ActOnTasksResponse::default() };
        if let Which::Matching { filter, level: was_level } = &mut which {
            *was_level = level;
            let later = as_of.saturating_add(1);
            filter.created_before = filter.created_before.or(Some(later)).min(Some(later));
            // Unfinished schedules are all in memory.
            answer.partial = !level && !filter.recurring && !filter.failing;
        }
        let (begun, mut looked) = (Instant::now(), 0);
        let (page, wanted) = match (request.dry_run, request.page_size) {
            // Continue until enough are counted, because most tasks may need no change.
            (true, _) => (PAGE, u32::MAX),
            (false, None | Some(0)) => (AT_ONCE, u32::MAX),
            (false, Some(wanted)) => (AT_ONCE, wanted),
        };
        loop {
            let size = page.min(wanted - looked);
            let some = (&which, &mut place, size);
            let some = self.act_on_some(&request, some, &mut seen, &mut answer).await;
            let trouble = some.is_err();
            // Report the work that is done. If the error persists, the client gets it with the next
            // page.
            if answer.done == 0 {
                some?;
            }
            looked += size;
            let enough = looked >= wanted || request.dry_run && answer.count >= COUNT_MAX;
            let over = place.is_empty();
            if over || trouble || enough || begun.elapsed() > WORK_MAX {
                if request.dry_run {
                    (answer.capped, answer.seen) = (!over, seen.word(!over));
                } else {
                    answer.next_page_token = place;
                }
                return Ok(answer);
            }
        }
    }

    /// The cluster's time once this node has applied everything committed so far, and whether the
    /// history database has caught up to that point.
    async fn moment(&self) -> Result<(i64, bool), Fault> {
        let changes = self.applied().await?;
        let at = self.cluster().await?.at;
        let level = match self.own_history().await {
            Ok(Some(history)) => history.covers(changes, LEVEL_MAX).await,
            Ok(None) => true,
            Err(_away) => false,
        };
        Ok((at, level))
    }

    /// Applies the action to one page, or counts it, and advances the page token. An error is not
    /// specific to one task, so later pages would get it too.
    async fn act_on_some(
        &self,
        request: &v1::ActOnTasksRequest,
        (which, place, size): (&Which, &mut String, u32),
        seen: &mut Seen,
        answer: &mut v1::ActOnTasksResponse,
    ) -> Result<(), Fault> {
        let found = match which {
            Which::Named(ids) => self.named(ids, place, size).await?,
            Which::Matching { filter, level } => self.matching(filter, *level, place, size).await?,
        };
        *place = found.next;
        answer.partial |= found.partial;
        for missing in found.missing {
            match &missing.error {
                Some(fault) if request.retry && is_gone(request, fault) => answer.done += 1,
                Some(_) | None => refuse(answer, missing),
            }
        }
        let mut deeds = Vec::new();
        for task in found.tasks {
            if matches!(which, Which::Matching { .. }) && is_idle(request.act(), &task) {
                continue;
            }
            // Without `as_of`, the client means the tasks as they are now.
            let is_known = task.revision <= 1 || seen.names(&task);
            let changed = |as_of| changed_after((request.act(), is_known), &task, as_of);
            if request.as_of.is_some_and(changed) || seen.is_edited(&task) {
                answer.left += 1;
                continue;
            }
            if request.dry_run {
                seen.add(&task);
            }
            answer.count += 1;
            if answer.first.len() < NAMED_MAX {
                answer.first.push(task.id.clone());
            }
            if !request.dry_run {
                let lived = task.finished_at.is_none();
                deeds.push(async move { (lived, self.patiently(request, task).await) });
            }
        }
        let mut trouble = None;
        for (lived, (id, done)) in join_all(deeds).await {
            let Err(fault) = done else {
                answer.done += 1;
                continue;
            };
            // The task finished between the read and the action.
            if lived && fault.is(Reason::Terminal) {
                answer.left += 1;
                continue;
            }
            // Keep an unknown outcome, so that the error never claims that nothing was done.
            if passes(&fault).is_some() && !trouble.as_ref().is_some_and(is_unknown) {
                trouble = Some(fault.clone());
            }
            refuse(answer, v1::RefusedTask { id, error: Some(fault.0) });
        }
        trouble.map_or(Ok(()), Err)
    }

    async fn named(&self, ids: &[String], place: &str, size: u32) -> Result<Found, Fault> {
        let from: u32 = if place.is_empty() { 0 } else { place.parse().map_err(|_| foreign())? };
        let next = ids.len().min(size.saturating_add(from) as usize);
        let some = ids.get(from as usize..next).ok_or_else(foreign)?;
        let looks: Vec<_> = some.iter().map(|id| self.view(id, false)).collect();
        let mut looks = stream::iter(looks).buffered(AT_ONCE as usize).zip(stream::iter(some));
        let mut found = Found::default();
        while let Some((view, id)) = looks.next().await {
            match view {
                Ok(view) => {
                    found.tasks.push(views::task(TaskView { payload: Bytes::new(), ..view }))
                }
                Err(fault)
                    if matches!(fault.code(), Code::NotFound | Code::PermissionDenied)
                        || fault.is(Reason::HistoryGap) =>
                {
                    found.missing.push(v1::RefusedTask { id: id.clone(), error: Some(fault.0) });
                }
                Err(fault) => return Err(fault),
            }
        }
        if next < ids.len() {
            found.next = next.to_string();
        }
        Ok(found)
    }

    async fn matching(
        &self,
        filter: &v1::ListTasksRequest,
        level: bool,
        place: &str,
        size: u32,
    ) -> Result<Found, Fault> {
        let page_token = place.to_owned();
        let list = v1::ListTasksRequest { page_token, page_size: Some(size), ..filter.clone() };
        let page = self.page_of_tasks(list, Some(level)).await?;
        let (tasks, next, partial) = (page.tasks, page.next_page_token, page.partial);
        Ok(Found { tasks, next, partial, missing: Vec::new() })
    }

    /// Applies the action to one task, and retries transient errors. The request id makes that
    /// safe.
    async fn patiently(
        &self,
        request: &v1::ActOnTasksRequest,
        task: v1::Task,
    ) -> (String, Result<(), Fault>) {
        let (begun, mut again) = (Instant::now(), request.retry);
        loop {
            let fault = match self.act_on_one(request, &task, again).await {
                Ok(()) => return (task.id, Ok(())),
                // An earlier try deleted it, and the reply was lost.
                Err(fault) if again && is_gone(request, &fault.0) => return (task.id, Ok(())),
                Err(fault) => fault,
            };
            match passes(&fault) {
                Some(wait) if begun.elapsed() < PATIENCE => {
                    again |= is_unknown(&fault);
                    sleep(wait).await;
                }
                // An earlier try may have been applied, and no leader can confirm it.
                Some(_) if again => return (task.id, Err(Fault::outcome_unknown())),
                Some(_) | None => return (task.id, Err(fault)),
            }
        }
    }

    async fn act_on_one(
        &self,
        request: &v1::ActOnTasksRequest,
        task: &v1::Task,
        retry: bool,
    ) -> Result<(), Fault> {
        let id = task.id.clone();
        // A new task with the same id must not be mistaken for one that was already handled.
        let request_id = format!("{}.{:x}", request.request_id, task.incarnation);
        let done = match request.act() {
            Act::Unspecified => return Err(no_act()),
            Act::Cancel => {
                let cancel = v1::CancelTaskRequest { id, run: None, request_id, retry };
                self.cancel_task(cancel).await
            }
            Act::Retry => {
                let again = v1::RetryTaskRequest { id, request_id, retry, ..Default::default() };
                self.retry_task(again).await
            }
            Act::Delete => {
                let cancel = request.cancel;
                self.delete_task(v1::DeleteTaskRequest { id, cancel }).await
            }
            Act::Pause => {
                let note = request.note.clone();
                self.pause_task(v1::PauseTaskRequest { id, note }).await
            }
            Act::Resume => {
                let missed = request.missed;
                self.resume_task(v1::ResumeTaskRequest { id, missed }).await
            }
        };
        done.map(drop)
    }
}

/// The delay before a retry, if the error is transient: there is no leader, or history is
/// unavailable. A longer delay means that the error is the task's own, such as too many unfinished
/// runs.
fn passes(fault: &Fault) -> Option<Duration> {
    let wait = Duration::from_millis(fault.0.retry_after?.unsigned_abs());
    (wait < PATIENCE).then_some(wait)
}

fn is_unknown(fault: &Fault) -> bool {
    fault.is(Reason::OutcomeUnknown)
}

fn foreign() -> Fault {
    let hint = "resend the request without the page token; completed changes are kept";
    Fault::invalid("page_token", "does not match this request", hint)
}

fn no_act() -> Fault {
    Fault::invalid(
        "act",
        "the action is missing or unknown",
        "use cancel, retry, delete, pause or resume",
    )
}

/// Whether a task has changed since `as_of`. A schedule changes with every run, so only its
/// creation counts here, and [`Seen`] detects edits.
///
/// For cancel, pause and resume, a task may have started meanwhile, because cancelled tasks free
/// slots for the next ones. It is still included if `is_known` says that edits would be detected.
fn changed_after((act, is_known): (Act, bool), task: &v1::Task, as_of: i64) -> bool {
    let schedule = task.every.is_some() || task.cron_expr.is_some();
    let by_itself = match act {
        Act::Cancel | Act::Pause | Act::Resume => is_known,
        Act::Unspecified | Act::Retry | Act::Delete => false,
    };
    task.created_at > as_of || !schedule && !by_itself && task.updated_at > as_of
}

/// Whether the action would have no effect on a task that a filter has matched.
fn is_idle(act: Act, task: &v1::Task) -> bool {
    match act {
        Act::Pause => task.paused.is_some(),
        Act::Resume => {
            let is_schedule = task.every.is_some() || task.cron_expr.is_some();
            task.paused.is_none() && !(is_schedule && task.status() == TaskStatus::Cancelled)
        }
        // A workflow step is retried with its workflow.
        Act::Retry => steps::named_by(&task.id).is_some(),
        Act::Unspecified | Act::Cancel | Act::Delete => false,
    }
}

/// Parses the request's selection. An empty one is refused, because it would match every task.
fn which(request: &mut v1::ActOnTasksRequest) -> Result<Which, Fault> {
    let mut filter = request.filter.take().unwrap_or_default();
    let ids = std::mem::take(&mut request.ids);
    let bare = v1::ListTasksRequest {
        order_by: String::new(),
        page_size: None,
        page_token: String::new(),
        stale: false,
        view: 0,
        ..filter.clone()
    };
    if bare != filter {
        let hint = "omit order_by, page_size, page_token, stale and view";
        return Err(Fault::invalid("filter", "a bulk action does not support list options", hint));
    }
    let said = [!ids.is_empty(), filter != v1::ListTasksRequest::default(), request.all];
    match said {
        [false, false, false] => {
            let hint = "add a filter such as a status or a queue, or set `all`";
            return Err(Fault::invalid("filter", "is empty and would match every task", hint));
        }
        [true, false, false] if ids.len() > limits::BATCH_TASKS_MAX => {
            let detail = format!("too many ids ({})", ids.len());
            let hint = format!("send at most {}", limits::BATCH_TASKS_MAX);
            return Err(Fault::invalid("ids", detail, hint));
        }
        [true, false, false] => return Ok(Which::Named(ids)),
        [false, true, false] | [false, false, true] => {}
        [true, _, _] | [_, true, true] => {
            let detail = "`filter`, `ids` and `all` cannot be combined";
            return Err(Fault::invalid("filter", detail, "set exactly one of them"));
        }
    }
    let schedules = filter.recurring || filter.failing;
    if filter.status.is_empty() {
        // A schedule keeps running after a failure, so it never has the status `failed`.
        filter.failing |= schedules && request.act() == Act::Retry;
        filter.status = match request.act() {
            Act::Unspecified => return Err(no_act()),
            Act::Cancel | Act::Pause | Act::Resume => {
                vec![TaskStatus::Pending.into(), TaskStatus::Running.into()]
            }
            Act::Retry if !schedules => vec![TaskStatus::Failed.into()],
            Act::Retry | Act::Delete => Vec::new(),
        };
    }
    // Schedules cannot be sorted by creation time.
    filter.order_by = if schedules { "" } else { "created_at" }.to_owned();
    // The request's first read has waited for the leader, which suffices for all pages.
    filter.stale = true;
    filter.view = v1::View::Brief.into();
    Ok(Which::Matching { filter: Box::new(filter), level: false })
}

/// Whether the error means that a task to be deleted is already gone.
fn is_gone(request: &v1::ActOnTasksRequest, error: &v1::Error) -> bool {
    request.act() == Act::Delete && error.reason == Reason::NotFound.word()
}

/// Counts a refused task, and lists it if it is among the first.
fn refuse(answer: &mut v1::ActOnTasksResponse, refused: v1::RefusedTask) {
    answer.refused += 1;
    if answer.faults.len() < NAMED_MAX {
        answer.faults.push(refused);
    }
}
