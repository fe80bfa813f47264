//! Bulk actions. Each changes its tasks one by one, a page at a time, so it is not atomic, but it is
//! safe to repeat. Tasks that changed after the client's `as_of` time are skipped, because the
//! client decided on what it saw then.

use std::time::Duration;

use bytes::Bytes;
use dtask_client::api::{ApiError, Reason};
use dtask_core::state::view::TaskView;
use dtask_proto::v1::{self, Act, TaskStatus};
use futures_util::{StreamExt as _, stream};
use tokio::time::{Instant, sleep_until};
use tonic::Code;

use super::archived::Batched;
use super::cursor::BulkCursor;
use super::dependents::{
    after_first_stage, may_cancel_dependents, waiting_newest_first, was_in_first_stage, waves,
};
use super::erase::ErasedWorkflows;
use super::one::{RETRY_MAX, is_gone, is_unknown, retry_delay};
use super::seen::{ONE_OFF, SeenRevisions};
use super::selection::{
    Selection, count_schedule, is_kept_hook, is_one_off, merge_schedules, owner_of,
};
use crate::convert::spec::task_filter;
use crate::convert::views::{self, is_schedule};
use crate::service::Api;
use crate::service::idempotency::ID_MAX;
use crate::service::reads::one::CATCH_UP_MAX;

/// Single operations in flight. They share one sync of the log, and leave most of the leader's
/// inbox to other clients.
const CONCURRENCY: usize = 64;
/// Tasks that are selected, and then changed, together.
const PAGE: u32 = 500;
const DRY_RUN_PAGE: u32 = 1_000;
/// With a rate, a page has the tasks of this fraction of a second.
const PAGES_PER_SECOND: u32 = 10;
/// The most ids, and the most errors, that a response lists.
const NAMED_MAX: usize = 20;
/// A request starts no new page after this time, which is below common client and proxy timeouts.
const WORK_MAX: Duration = Duration::from_secs(20);
/// How long a dry run that stopped early may then search for schedules.
const SCHEDULE_SEARCH_MAX: Duration = Duration::from_secs(5);
/// That search stops at this many schedules.
const SCHEDULES_MAX: u32 = 10_000;
/// The suffix that a task adds to the request id: a dot and its incarnation in hexadecimal.
const SUFFIX_CHARS_MAX: usize = 17;
/// The longest request id of a bulk action, in characters.
pub const REQUEST_ID_OF_BULK_MAX: usize = ID_MAX - SUFFIX_CHARS_MAX;

/// One page of selected tasks. `next` is the next page's token, and is empty at the end.
#[derive(Default)]
struct SelectedPage {
    tasks: Vec<v1::Task>,
    missing: Vec<v1::RefusedTask>,
    next: String,
    partial: bool,
}

impl Api {
    /// Applies the action to the selected tasks, until the request has used its time or pages.
    pub(super) async fn act_on_selection(
        &self,
        mut request: v1::ActOnTasksRequest,
        mut which: Selection,
    ) -> Result<v1::ActOnTasksResponse, ApiError> {
        let mut seen = SeenRevisions::decode(&request.seen)?;
        let (now, level) = self.sync_point().await?;
        let mut cursor = BulkCursor::read(
            std::mem::take(&mut request.page_token),
            self.cluster().await?.level,
            may_cancel_dependents(&request, &which),
        );
        let as_of = request.as_of.unwrap_or(now);
        let mut response =
            v1::ActOnTasksResponse { as_of, schedule_count: Some(0), ..Default::default() };
        if let Selection::Matching { filter, level: was_level } = &mut which {
            *was_level = level;
            let later = as_of.saturating_add(1);
            filter.created_before = filter.created_before.or(Some(later)).min(Some(later));
            response.partial = !level && !task_filter(filter)?.matches_only_unfinished();
        }
        let (begun, mut scanned, mut erased) = (Instant::now(), 0, ErasedWorkflows::default());
        let page = request.rate.map_or(PAGE, |rate| (rate / PAGES_PER_SECOND).clamp(1, PAGE));
        let (page, wanted) = match (request.dry_run, request.page_size) {
            (true, _) => (DRY_RUN_PAGE, u32::MAX),
            (false, None | Some(0)) => (page, u32::MAX),
            (false, Some(wanted)) => (page, wanted),
        };
        let over = loop {
            let (size, page_begun, before) =
                (page.min(wanted - scanned), Instant::now(), response.count);
            let is_first_stage = cursor.has_only_dependents;
            let chosen =
                self.choose(&request, (&which, &cursor, size), &mut seen, &mut erased, &response);
            // The cursor stays before a page that could not be read, so the next request repeats it.
            let (over, acted) = match chosen.await {
                Ok((chosen, next, mut counted)) if is_first_stage => {
                    let acted = self.act_on_chosen(&request, chosen, &mut erased, &mut counted);
                    match acted.await {
                        // The client repeats the request, so that no upstream task goes first.
                        Err(_) if counted.done > 0 => return Err(ApiError::outcome_unknown()),
                        acted => acted?,
                    }
                    response = after_first_stage(response, counted, &which);
                    (cursor.advance(next), Ok(()))
                }
                Ok((chosen, next, counted)) => {
                    response = counted;
                    let acted =
                        self.act_on_chosen(&request, chosen, &mut erased, &mut response).await;
                    (cursor.advance(next), acted)
                }
                Err(error) if cursor.position.is_empty() && !cursor.skips_dependents => {
                    return Err(error);
                }
                Err(error) => (false, Err(error)),
            };
            // The last page of a request waits too, so that the next request keeps to the rate.
            if let Some(rate) = request.rate.filter(|_| !request.dry_run && !over) {
                sleep_until(page_begun + Duration::from_secs(1) * (response.count - before) / rate)
                    .await;
            }
            let transient = acted.is_err();
            // Report the work that is done. An error that persists recurs on the next page.
            if response.done == 0 {
                acted?;
            }
            scanned += if is_first_stage { response.count - before } else { size };
            let enough = scanned >= wanted || request.dry_run && seen.is_full();
            if over || transient || enough || begun.elapsed() > WORK_MAX {
                break over;
            }
        };
        if request.dry_run {
            if !over && !is_one_off(&request) {
                let rest = Box::pin(self.count_schedules(&request, which, &mut seen));
                merge_schedules(&mut response, rest.await?);
            }
            (response.capped, response.seen) = (!over, seen.encode(!over));
            if is_one_off(&request) {
                response.seen.insert(0, ONE_OFF);
            }
            return Ok(response);
        }
        if request.retry && matches!(which, Selection::Matching { .. }) {
            Box::pin(self.count_earlier_try(request.act(), &cursor, &mut response)).await;
        }
        if !over {
            response.next_page_token = cursor.token(response.done);
        }
        Ok(response)
    }

    /// A dry run over only the unfinished schedules of a selection. They may all come after the
    /// tasks at which the first dry run stopped, and a preview must not hide them.
    async fn count_schedules(
        &self,
        request: &v1::ActOnTasksRequest,
        mut which: Selection,
        seen: &mut SeenRevisions,
    ) -> Result<v1::ActOnTasksResponse, ApiError> {
        let mut found = v1::ActOnTasksResponse::default();
        let Selection::Matching { filter, .. } = &mut which else { return Ok(found) };
        (filter.recurring, filter.order_by) = (true, String::new());
        let (begun, mut cursor) = (Instant::now(), BulkCursor::default());
        loop {
            let next;
            let page = (&which, &cursor, DRY_RUN_PAGE);
            (_, next, found) =
                self.choose(request, page, seen, &mut Default::default(), &found).await?;
            let enough = found.count >= SCHEDULES_MAX || begun.elapsed() > SCHEDULE_SEARCH_MAX;
            if cursor.advance(next) || enough {
                return Ok(found);
            }
        }
    }

    /// The cluster's time once this node has applied everything committed so far, and whether the
    /// history database has caught up to that point.
    pub(super) async fn sync_point(&self) -> Result<(i64, bool), ApiError> {
        let changes = self.read_barrier().await?;
        let at = self.cluster().await?.at;
        let level = match self.verified_history().await {
            Ok(Some(history)) => self.await_history(history, changes, CATCH_UP_MAX).await,
            Ok(None) => true,
            Err(_away) => false,
        };
        Ok((at, level))
    }

    /// Reads one page. Returns the tasks to change, the next page's position, and `counted` with
    /// this page's tasks. A dry run only counts.
    async fn choose(
        &self,
        request: &v1::ActOnTasksRequest,
        (which, cursor, size): (&Selection, &BulkCursor, u32),
        seen: &mut SeenRevisions,
        erased: &mut ErasedWorkflows,
        counted: &v1::ActOnTasksResponse,
    ) -> Result<(Vec<v1::Task>, String, v1::ActOnTasksResponse), ApiError> {
        let (position, mut counted) = (&cursor.position, counted.clone());
        let response = &mut counted;
        let mut found = match which {
            Selection::Ids(ids) => self.page_by_ids(request.act(), ids, position, size).await?,
            Selection::Matching { filter, level } if cursor.has_only_dependents => {
                // Most waiting tasks depend on none, so the size limits only a page with many.
                let filter = waiting_newest_first(filter);
                let page = self.page_by_filter(&filter, *level, position, PAGE).await?;
                match page.tasks.iter().filter(|it| !it.after_task.is_empty()).count()
                    > size as usize
                {
                    true => self.page_by_filter(&filter, *level, position, size).await?,
                    false => page,
                }
            }
            Selection::Matching { filter, level } => {
                self.page_by_filter(filter, *level, position, size).await?
            }
        };
        if cursor.has_only_dependents {
            found.missing.clear();
            found.tasks.retain(|task| !task.after_task.is_empty());
        } else if cursor.skips_dependents {
            found.tasks.retain(|task| !was_in_first_stage(task, which));
        }
        response.partial |= found.partial;
        for missing in found.missing {
            match &missing.error {
                Some(api_error) if request.retry && is_gone(request, api_error) => {
                    response.done += 1
                }
                Some(_) | None => refuse(response, missing),
            }
        }
        let mut chosen = Vec::new();
        if request.dry_run {
            erased.add(request.act(), &found.tasks);
        }
        for task in found.tasks {
            if matches!(which, Selection::Matching { .. }) && is_no_op(request.act(), &task) {
                continue;
            }
            if matches!(which, Selection::Matching { .. }) && is_kept_hook(request, &task)
                || is_one_off(request) && self.keep_if_scheduled(&task, response).await?
            {
                continue;
            }
            // Without `as_of`, the client means the tasks as they are now.
            let is_known = task.revision <= 1 || seen.contains(&task);
            let changed = |as_of| changed_after((request.act(), is_known), &task, as_of);
            if request.as_of.is_some_and(changed) || seen.is_edited(&task) {
                response.left += 1;
                continue;
            }
            if request.dry_run {
                seen.add(&task);
                let mut refusal = needs_finishing(request.act(), &task);
                if refusal.is_none() && request.act() == Act::Erase && !erased.has_step(&task.id) {
                    refusal = Box::pin(self.refuse_step(&task.id)).await?;
                }
                if let Some(error) = refusal {
                    refuse(response, v1::RefusedTask { id: task.id, error: Some(error.0) });
                    continue;
                }
                count_schedule(&task, response);
            }
            response.count += 1;
            if response.first.len() < NAMED_MAX {
                response.first.push(task.id.clone());
            }
            if !request.dry_run {
                chosen.push(task);
            }
        }
        Ok((chosen, found.next, counted))
    }

    /// Changes the tasks of a page. An error is not specific to one task, so later pages would get
    /// it too.
    async fn act_on_chosen(
        &self,
        request: &v1::ActOnTasksRequest,
        chosen: Vec<v1::Task>,
        erased: &mut ErasedWorkflows,
        response: &mut v1::ActOnTasksResponse,
    ) -> Result<(), ApiError> {
        let mut acted: Result<(), ApiError> = Ok(());
        for wave in if request.act() == Act::Cancel { waves(chosen) } else { vec![chosen] } {
            match &acted {
                Ok(()) => acted = self.act_together(request, wave, erased, response).await,
                // Cancelling these could start a task of the wave that has failed.
                Err(error) => wave.into_iter().for_each(|v1::Task { id, .. }| {
                    refuse(response, v1::RefusedTask { id, error: Some(error.0.clone()) });
                }),
            }
        }
        acted
    }

    async fn act_together(
        &self,
        request: &v1::ActOnTasksRequest,
        mut chosen: Vec<v1::Task>,
        erased: &mut ErasedWorkflows,
        response: &mut v1::ActOnTasksResponse,
    ) -> Result<(), ApiError> {
        if chosen.is_empty() {
            return Ok(());
        }
        erased.add(request.act(), &chosen);
        let steps = Vec::from_iter(chosen.extract_if(.., |task| erased.has_step(&task.id)));
        let batched = Box::pin(self.act_on_finished(request, &chosen)).await;
        let (mut actions, until) = (Vec::new(), Instant::now() + RETRY_MAX);
        for (task, batched) in chosen.into_iter().zip(batched) {
            actions.push(async move {
                // This future is large, and most tasks do not need it.
                let done = match batched {
                    Batched::Done => Ok(Some(Vec::new())),
                    Batched::Changed => Ok(None),
                    Batched::Skipped | Batched::Unknown => {
                        Box::pin(self.act_with_retries(request, &task, batched, until)).await
                    }
                };
                (done, task)
            });
        }
        let (mut actions, mut transient) = (stream::iter(actions).buffered(CONCURRENCY), None);
        while let Some((done, task)) = actions.next().await {
            let api_error = match done {
                Ok(Some(warnings)) => {
                    response.done += 1;
                    warn(response, &task.id, &warnings);
                    count_schedule(&task, response);
                    continue;
                }
                Ok(None) => {
                    erased.remove(&task.id);
                    (response.count, response.left) = (response.count - 1, response.left + 1);
                    continue;
                }
                Err(api_error) => api_error,
            };
            erased.remove(&task.id);
            // The task finished between the read and the action.
            if task.finished_at.is_none() && api_error.is(Reason::Terminal) {
                response.left += 1;
                continue;
            }
            // Keep an unknown outcome, so that the error never claims that nothing was done.
            if retry_delay(&api_error).is_some() && !transient.as_ref().is_some_and(is_unknown) {
                transient = Some(api_error.clone());
            }
            refuse(response, v1::RefusedTask { id: task.id, error: Some(api_error.0) });
        }
        let done = steps.iter().filter(|step| erased.has_step(&step.id)).count() as u32;
        response.done += done;
        // The refusal of their workflow gives the reason.
        response.refused += steps.len() as u32 - done;
        transient.map_or(Ok(()), Err)
    }

    async fn page_by_ids(
        &self,
        act: Act,
        ids: &[String],
        cursor: &str,
        size: u32,
    ) -> Result<SelectedPage, ApiError> {
        let from: u32 =
            if cursor.is_empty() { 0 } else { cursor.parse().map_err(|_| invalid_page_token())? };
        let next = ids.len().min(size.saturating_add(from) as usize);
        let some = ids.get(from as usize..next).ok_or_else(invalid_page_token)?;
        let reads: Vec<_> = some.iter().map(|id| self.read_task(id, false)).collect();
        let mut reads = stream::iter(reads).buffered(CONCURRENCY).zip(stream::iter(some));
        let mut found = SelectedPage::default();
        while let Some((view, id)) = reads.next().await {
            match view {
                Ok(view) => {
                    found.tasks.push(views::task(TaskView { payload: Bytes::new(), ..view }))
                }
                Err(api_error)
                    if matches!(api_error.code(), Code::NotFound | Code::PermissionDenied)
                        || api_error.is(Reason::HistoryGap) =>
                {
                    found
                        .missing
                        .push(v1::RefusedTask { id: id.clone(), error: Some(api_error.0) });
                }
                Err(api_error) => return Err(api_error),
            }
        }
        if act == Act::Erase {
            found.tasks.extend(self.take_deleted(&mut found.missing).await?);
        }
        if next < ids.len() {
            found.next = next.to_string();
        }
        Ok(found)
    }

    async fn page_by_filter(
        &self,
        filter: &v1::ListTasksRequest,
        level: bool,
        cursor: &str,
        size: u32,
    ) -> Result<SelectedPage, ApiError> {
        let page_token = cursor.to_owned();
        let list = v1::ListTasksRequest { page_token, page_size: Some(size), ..filter.clone() };
        let page = self.page_of_matches(list, Some(level)).await?;
        let (tasks, next, partial) = (page.tasks, page.next_page_token, page.partial);
        Ok(SelectedPage { tasks, next, partial, missing: Vec::new() })
    }
}

fn invalid_page_token() -> ApiError {
    let hint = "resend the request without the page token; completed changes are kept";
    ApiError::invalid("page_token", "does not match this request", hint)
}

/// Whether a task has changed since `as_of`. A schedule changes with every run, so only its
/// creation counts here, and [`SeenRevisions`] detects edits.
///
/// For cancel, pause and resume, a task may have started meanwhile, because cancelled tasks free
/// slots for the next ones. It is still included if `is_known` says that edits would be detected.
fn changed_after((act, is_known): (Act, bool), task: &v1::Task, as_of: i64) -> bool {
    let by_itself = match act {
        Act::Cancel | Act::Pause | Act::Resume => is_known,
        Act::Unspecified | Act::Retry | Act::Delete | Act::Erase => false,
    };
    task.created_at > as_of || !is_schedule(task) && !by_itself && task.updated_at > as_of
}

/// Whether the action would have no effect on a task that a filter has matched.
fn is_no_op(act: Act, task: &v1::Task) -> bool {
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

/// Counts a refused task, and lists it if it is among the first.
fn refuse(response: &mut v1::ActOnTasksResponse, refused: v1::RefusedTask) {
    response.refused += 1;
    if response.faults.len() < NAMED_MAX {
        response.faults.push(refused);
    }
}

/// Counts a task with warnings, and lists them if it is among the first.
fn warn(response: &mut v1::ActOnTasksResponse, id: &str, warnings: &[String]) {
    response.warned += u32::from(!warnings.is_empty());
    let room = NAMED_MAX - response.retry_warnings.len();
    response.retry_warnings.extend(warnings.iter().take(room).map(|it| format!("{id}: {it}")));
}
