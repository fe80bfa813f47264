//! Applies the search filters to the pages of a task list.
//!
//! No index serves these filters, so storing a task costs no more for them. A search reads the
//! tasks that the other filters select, and stops with a page token after a time limit.

use std::collections::BTreeMap;
use std::time::Duration;

use dtask_client::api::{ApiError, Reason};
use dtask_core::state::view::TaskView;
use dtask_proto::v1::{self, TaskStatus};
use tokio::time::Instant;
use tonic::Code;

use super::criteria::Criteria;
use crate::convert::views;
use crate::service::page::{PAGE_MAX, PageSize};
use crate::service::{Api, page};

/// A search reads no further page after this time.
const SEARCH_MAX: Duration = Duration::from_secs(2);
/// The largest page of a search in payloads. Each task can cost a read of 1 MB.
const PAYLOAD_PAGE_MAX: u32 = 250;

/// A task, with its position in the page that is searched.
type Candidate = (u32, v1::Task);

impl Api {
    /// A page of tasks. `level` says whether the database is up to date, if the caller has checked.
    pub(in crate::service) async fn page_of_matches(
        &self,
        mut request: v1::ListTasksRequest,
        level: Option<bool>,
    ) -> Result<v1::ListTasksResponse, ApiError> {
        let Some(criteria) = Criteria::take(&mut request)? else {
            return self.page_of_tasks(request, level).await;
        };
        // The token of the underlying list does not know the search filters.
        let prefix = format!("s{:08x}.", criteria.fingerprint());
        if !request.page_token.is_empty() {
            let inner = request.page_token.strip_prefix(&prefix);
            request.page_token = inner.ok_or_else(page::foreign_token)?.to_owned();
        }
        let mut page = Box::pin(self.search(request, &criteria, level)).await?;
        if !page.next_page_token.is_empty() {
            page.next_page_token.insert_str(0, &prefix);
        }
        Ok(page)
    }

    async fn search(
        &self,
        request: v1::ListTasksRequest,
        criteria: &Criteria,
        level: Option<bool>,
    ) -> Result<v1::ListTasksResponse, ApiError> {
        let (limit, full) = (page::size(request.page_size)?, page::is_full(request.view)?);
        let size_max = if criteria.needs_payload() { PAYLOAD_PAGE_MAX } else { PAGE_MAX };
        let mut rest = v1::ListTasksRequest { view: v1::View::Brief.into(), ..request };
        let mut found = v1::ListTasksResponse { searched: true, ..Default::default() };
        let (begun, mut size, mut bytes) =
            (Instant::now(), limit.min(size_max), PageSize::default());
        'pages: loop {
            rest.page_size = Some(size);
            let page = self.page_of_tasks(rest.clone(), level).await?;
            let (before, mut is_full) = ((found.tasks.len(), bytes), false);
            for (position, mut task) in
                self.matching(page.tasks, criteria, &mut found.partial).await?
            {
                // Only the end of a page has a token, so the page is read again up to this task.
                if is_full {
                    found.tasks.truncate(before.0);
                    (size, bytes) = (position, before.1);
                    continue 'pages;
                }
                if full {
                    let Some(whole) = self.reread(&task, &mut found.partial).await? else {
                        continue;
                    };
                    task = views::task(whole);
                }
                is_full = bytes.add(&task) || found.tasks.len() + 1 >= limit as usize;
                found.tasks.push(task);
            }
            found.partial |= page.partial;
            let is_done = is_full || page.next_page_token.is_empty();
            if is_done || begun.elapsed() > SEARCH_MAX {
                (found.next_page_token, found.stopped) = (page.next_page_token, !is_done);
                return Ok(found);
            }
            (rest.page_token, size) = (page.next_page_token, size_max.min(4 * size));
        }
    }

    /// The tasks that match. The cheapest filters come first.
    async fn matching(
        &self,
        tasks: Vec<v1::Task>,
        criteria: &Criteria,
        partial: &mut bool,
    ) -> Result<Vec<Candidate>, ApiError> {
        let mut tasks: Vec<Candidate> =
            (0..).zip(tasks).filter(|(_, task)| criteria.matches_task(task)).collect();
        if criteria.needs_attempt() && !tasks.is_empty() {
            tasks = self.matching_attempts(tasks, criteria, partial).await?;
        }
        if criteria.needs_payload() && !tasks.is_empty() {
            tasks = self.matching_payloads(tasks, criteria, partial).await?;
        }
        Ok(tasks)
    }

    async fn matching_attempts(
        &self,
        tasks: Vec<Candidate>,
        criteria: &Criteria,
        partial: &mut bool,
    ) -> Result<Vec<Candidate>, ApiError> {
        let started = tasks.iter().filter(|(_, task)| started_run(task).is_some());
        let ids = started.map(|(_, task)| task.id.as_str().into()).collect();
        let stored = match self.history().await {
            Ok(Some(history)) => history.latest_attempts(ids).await.unwrap_or_default(),
            Ok(None) | Err(_) => Vec::new(),
        };
        let mut stored: BTreeMap<_, _> =
            stored.into_iter().map(|row| ((row.task_id, row.incarnation), row.view)).collect();
        let mut matches = Vec::new();
        for (position, task) in tasks {
            // The task may have run again since the database stored an attempt. An earlier error
            // must not select it.
            let mut attempt = started_run(&task).and_then(|run| {
                stored.remove(&(task.id.as_str().into(), task.incarnation)).filter(|it| {
                    (it.run.0, u32::from(it.attempt)) == (run.run, run.attempts)
                        && it.outcome.is_none() == (run.status() == TaskStatus::Running)
                })
            });
            if attempt.is_none() && (started_run(&task).is_some() || task.runs_count > 1) {
                attempt =
                    unless_gone(self.latest_attempt(&task.id, None).await, partial)?.flatten();
            }
            let attempt = attempt.map(|view| views::execution(&task.id, view));
            if criteria.matches_attempt(&task, attempt.as_ref()) {
                matches.push((position, task));
            }
        }
        Ok(matches)
    }

    async fn matching_payloads(
        &self,
        tasks: Vec<Candidate>,
        criteria: &Criteria,
        partial: &mut bool,
    ) -> Result<Vec<Candidate>, ApiError> {
        let ids = tasks.iter().map(|(_, task)| task.id.as_str().into()).collect();
        // A task that this read leaves out is read singly, which reports any error.
        let stored = match self.history().await {
            Ok(Some(history)) => history.small_tasks(ids, 0).await.unwrap_or_default(),
            Ok(None) | Err(_) => Vec::new(),
        };
        let mut stored: BTreeMap<_, _> = stored.into_iter().map(|row| (row.serial, row)).collect();
        let mut matches = Vec::new();
        for (position, task) in tasks {
            let whole = match stored.remove(&task.incarnation) {
                Some(row) if row.revision == task.revision => Some(row),
                Some(_) | None => self.reread(&task, partial).await?,
            };
            if whole.is_some_and(|whole| criteria.matches_payload(&whole.payload)) {
                matches.push((position, task));
            }
        }
        Ok(matches)
    }

    /// A listed task with its payload. `None` if it is gone.
    async fn reread(
        &self,
        task: &v1::Task,
        partial: &mut bool,
    ) -> Result<Option<TaskView>, ApiError> {
        let whole = unless_gone(self.read_task(&task.id, true).await, partial)?;
        Ok(whole.filter(|whole| whole.serial == task.incarnation))
    }
}

/// The task's latest run, if that has had an attempt.
fn started_run(task: &v1::Task) -> Option<&v1::Run> {
    task.last_run.as_ref().filter(|run| run.attempts > 0)
}

/// `None` if the task was deleted meanwhile, or has a step outside the caller's scope. A row
/// that the database has rejected also sets `partial`.
fn unless_gone<T>(read: Result<T, ApiError>, partial: &mut bool) -> Result<Option<T>, ApiError> {
    match read {
        Err(error) if matches!(error.code(), Code::NotFound | Code::PermissionDenied) => Ok(None),
        Err(error) if error.is(Reason::HistoryGap) => {
            *partial = true;
            Ok(None)
        }
        read => read.map(Some),
    }
}
