//! One request of a bulk action. Its preview and the real action both take their tasks from
//! [`BulkRun::select_page`], which does not know which of the two has called it.

use std::mem::take;
use std::time::Duration;

use dtask_client::api::ApiError;
use dtask_proto::v1::{self, Act};
use tokio::time::{Instant, sleep_until};

use super::cursor::BulkCursor;
use super::dependents::{after_first_stage, may_cancel_dependents};
use super::erase::ErasedWorkflows;
use super::one::is_gone;
use super::pages::PAGE;
use super::response::{count_schedule, count_selected, merge_schedules, refuse};
use super::seen::SeenRevisions;
use super::selection::{
    Selection, asks_for_schedules, is_kept_hook, is_no_op, needs_finishing, spares_schedules,
};
use crate::convert::spec::task_filter;
use crate::convert::views::is_schedule;
use crate::service::Api;

const DRY_RUN_PAGE: u32 = 1_000;
/// With a rate, a page has the tasks of this fraction of a second.
const PAGES_PER_SECOND: u32 = 10;
/// A request starts no new page after this time, which is below common client and proxy timeouts.
const WORK_MAX: Duration = Duration::from_secs(20);
/// How long a dry run that stopped early may then search for schedules.
const SCHEDULE_SEARCH_MAX: Duration = Duration::from_secs(5);
/// That search stops at this many schedules.
const SCHEDULES_MAX: u32 = 10_000;

/// The state of one request while it pages through its selection.
pub(super) struct BulkRun<'a> {
    api: &'a Api,
    request: v1::ActOnTasksRequest,
    which: Selection,
    cursor: BulkCursor,
    /// A preview records revisions here, and the real action gets them back from the client.
    seen: SeenRevisions,
    erased: ErasedWorkflows,
    /// The counts of the pages before the cursor.
    response: v1::ActOnTasksResponse,
}

/// One page of a selection.
struct SelectedPage {
    /// The tasks to which the action applies.
    tasks: Vec<v1::Task>,
    /// The next page's position. It is empty at the end of a stage.
    next: String,
    /// The response so far, with this page's missing and skipped tasks. It is a copy, because the
    /// next request repeats a page that could not be read, and would count those tasks twice.
    counted: v1::ActOnTasksResponse,
}

impl<'a> BulkRun<'a> {
    /// Fixes the time as of which tasks are selected, and continues at the request's page token.
    pub(super) async fn begin(
        api: &'a Api,
        mut request: v1::ActOnTasksRequest,
        mut which: Selection,
    ) -> Result<Self, ApiError> {
        let seen = SeenRevisions::decode(&request.seen)?;
        let (now, history_is_current) = api.sync_point().await?;
        let cursor = BulkCursor::read(
            take(&mut request.page_token),
            may_cancel_dependents(&request, &which),
        );
        let as_of = request.as_of.unwrap_or(now);
        let mut response =
            v1::ActOnTasksResponse { as_of, schedule_count: Some(0), ..Default::default() };
        if let Selection::Matching { filter, level } = &mut which {
            *level = history_is_current;
            // Otherwise the action would also reach the tasks that are submitted while it runs.
            let later = as_of.saturating_add(1);
            filter.created_before = filter.created_before.or(Some(later)).min(Some(later));
            // Memory has every unfinished task, so only finished ones depend on history.
            response.partial =
                !history_is_current && !task_filter(filter)?.matches_only_unfinished();
        }
        Ok(Self { api, request, which, cursor, seen, erased: ErasedWorkflows::default(), response })
    }

    /// Counts the selected tasks without changing them. It returns no page token, so a preview that
    /// stops early is `capped`.
    pub(super) async fn preview(mut self) -> Result<v1::ActOnTasksResponse, ApiError> {
        let begun = Instant::now();
        let is_over = loop {
            let is_over = match self.preview_page().await {
                Ok(is_over) => is_over,
                Err(error) if self.cursor.is_at_start() || self.response.done == 0 => {
                    return Err(error);
                }
                Err(_) => break false,
            };
            if is_over || self.seen.is_full() || begun.elapsed() > WORK_MAX {
                break is_over;
            }
        };
        let mut response = take(&mut self.response);
        if !is_over && !spares_schedules(&self.request, &self.which) {
            merge_schedules(&mut response, Box::pin(self.preview_schedules()).await?);
        }
        (response.capped, response.seen) = (!is_over, self.seen.encode(!is_over));
        Ok(response)
    }

    /// Changes the selected tasks, until the request has used its time or its `page_size`.
    pub(super) async fn apply(mut self) -> Result<v1::ActOnTasksResponse, ApiError> {
        let rate = self.request.rate;
        let page_size = rate.map_or(PAGE, |rate| (rate / PAGES_PER_SECOND).clamp(1, PAGE));
        let wanted = self.request.page_size.filter(|size| *size > 0).unwrap_or(u32::MAX);
        let (begun, mut scanned) = (Instant::now(), 0);
        let is_over = loop {
            let size = page_size.min(wanted - scanned);
            let (page_begun, count_before) = (Instant::now(), self.response.count);
            let is_first_stage = self.cursor.has_only_dependents;
            let (is_over, acted) = match self.select_page(size).await {
                Ok(SelectedPage { tasks, next, mut counted }) => {
                    for task in &tasks {
                        count_selected(task, &mut counted);
                    }
                    let (request, erased) = (&self.request, &mut self.erased);
                    match self.api.act_on_chosen(request, tasks, erased, &mut counted).await {
                        // A page token would lead past a dependent task that is not cancelled. The
                        // client repeats the request instead, so that no upstream task goes first.
                        Err(error) if is_first_stage => {
                            let has_acted = counted.done > 0;
                            return Err(if has_acted {
                                ApiError::outcome_unknown()
                            } else {
                                error
                            });
                        }
                        acted => (self.finish_page(counted, next), acted),
                    }
                }
                Err(error) if self.cursor.is_at_start() => return Err(error),
                // The cursor stays before this page, so the next request repeats it.
                Err(error) => (false, Err(error)),
            };
            // The last page of a request waits too, so that the next request keeps to the rate.
            if let Some(rate) = rate.filter(|_| !is_over) {
                let selected = self.response.count - count_before;
                sleep_until(page_begun + Duration::from_secs(1) * selected / rate).await;
            }
            let has_failed = acted.is_err();
            // Report the work that is done. An error that persists recurs on the next page.
            if self.response.done == 0 {
                acted?;
            }
            // The first stage passes over most of what it reads, and the second reads that again.
            scanned += if is_first_stage { self.response.count - count_before } else { size };
            if is_over || has_failed || scanned >= wanted || begun.elapsed() > WORK_MAX {
                break is_over;
            }
        };
        let Self { api, request, which, cursor, mut response, .. } = self;
        if request.retry && matches!(which, Selection::Matching { .. }) {
            Box::pin(api.count_earlier_try(request.act(), &cursor, &mut response)).await;
        }
        if !is_over {
            response.next_page_token = cursor.token(response.done);
        }
        Ok(response)
    }

    /// Reads the page at the cursor, and decides to which of its tasks the action applies. Every
    /// rule that leaves a task alone belongs here, so that a preview follows it too.
    async fn select_page(&self, size: u32) -> Result<SelectedPage, ApiError> {
        let request = &self.request;
        let found = self.api.find_page(request.act(), &self.which, &self.cursor, size).await?;
        let mut counted = self.response.clone();
        counted.partial |= found.partial;
        for missing in found.missing {
            match &missing.error {
                // An earlier try of this request may have deleted it.
                Some(error) if request.retry && is_gone(request, error) => counted.done += 1,
                Some(_) | None => refuse(&mut counted, missing),
            }
        }
        let mut tasks = Vec::new();
        for task in found.tasks {
            if self.selects(&task, &mut counted).await? {
                tasks.push(task);
            }
        }
        Ok(SelectedPage { tasks, next: found.next, counted })
    }

    /// Whether the action applies to a task. A spared schedule, or a task that has changed, is
    /// counted, so that the client can tell why the action passed over it.
    async fn selects(
        &self,
        task: &v1::Task,
        counted: &mut v1::ActOnTasksResponse,
    ) -> Result<bool, ApiError> {
        let request = &self.request;
        // A client that names a task by its id means that task, and expects its result.
        if matches!(self.which, Selection::Matching { .. })
            && (is_no_op(request.act(), task) || is_kept_hook(request, task))
        {
            return Ok(false);
        }
        if asks_for_schedules(request) && !is_schedule(task) {
            return Ok(false);
        }
        if spares_schedules(request, &self.which)
            && self.api.keep_if_scheduled(request, task, counted).await?
        {
            return Ok(false);
        }
        // Without `as_of`, the client means the tasks as they are now.
        let has_changed = request.as_of.is_some_and(|as_of| self.changed_after(task, as_of))
            || self.seen.is_edited(task);
        counted.left += u32::from(has_changed);
        Ok(!has_changed)
    }

    /// Whether a task has changed since `as_of`. A schedule changes with every run, so only its
    /// creation counts here, and [`SeenRevisions`] detects edits.
    ///
    /// For cancel, pause and resume, a task may have started meanwhile, because cancelled tasks
    /// free slots for the next ones. It is still included if its revision would reveal an edit.
    fn changed_after(&self, task: &v1::Task, as_of: i64) -> bool {
        let by_itself = match self.request.act() {
            Act::Cancel | Act::Pause | Act::Resume => {
                task.revision <= 1 || self.seen.contains(task)
            }
            Act::Unspecified | Act::Retry | Act::Delete | Act::Erase => false,
        };
        task.created_at > as_of || !is_schedule(task) && !by_itself && task.updated_at > as_of
    }

    /// Keeps the counts of a page, and moves the cursor past it. Returns true after the last page.
    fn finish_page(&mut self, counted: v1::ActOnTasksResponse, next: String) -> bool {
        self.response = if self.cursor.has_only_dependents {
            after_first_stage(take(&mut self.response), counted, &self.which)
        } else {
            counted
        };
        self.cursor.advance(next)
    }

    /// Counts a page, with the refusals that can be foreseen. Returns true after the last page.
    async fn preview_page(&mut self) -> Result<bool, ApiError> {
        let SelectedPage { tasks, next, mut counted } = self.select_page(DRY_RUN_PAGE).await?;
        let act = self.request.act();
        // A list of ids can name a step before its workflow, so the whole page is recorded first.
        self.erased.add(act, &tasks);
        for task in tasks {
            self.seen.add(&task);
            let mut refusal = needs_finishing(act, &task);
            if refusal.is_none() && act == Act::Erase && !self.erased.has_step(&task.id) {
                refusal = Box::pin(self.api.refuse_step(&task.id)).await?;
            }
            if let Some(error) = refusal {
                refuse(&mut counted, v1::RefusedTask { id: task.id, error: Some(error.0) });
                continue;
            }
            count_schedule(&task, &mut counted);
            count_selected(&task, &mut counted);
        }
        Ok(self.finish_page(counted, next))
    }

    /// Starts again, over only the unfinished schedules of the selection. They may all come after
    /// the tasks at which the first pass stopped, and a preview must not hide them.
    async fn preview_schedules(&mut self) -> Result<v1::ActOnTasksResponse, ApiError> {
        let Selection::Matching { filter, .. } = &mut self.which else {
            return Ok(v1::ActOnTasksResponse::default());
        };
        (filter.recurring, filter.order_by) = (true, String::new());
        (self.cursor, self.response) = Default::default();
        let begun = Instant::now();
        loop {
            self.erased = ErasedWorkflows::default();
            let is_over = self.preview_page().await?;
            let has_enough = self.response.count >= SCHEDULES_MAX;
            if is_over || has_enough || begun.elapsed() > SCHEDULE_SEARCH_MAX {
                return Ok(take(&mut self.response));
            }
        }
    }
}
