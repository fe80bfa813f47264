//! Applies one action to all tasks that match a filter.

use std::time::Duration;

use dtask_client::api::search;
use dtask_core::client::ResendPolicy;
use dtask_proto::v1;

use super::control::request_id;
use crate::submit_stream::push::Outdating;
use crate::{Client, Error, Filter};

/// A node works on one request for 20 seconds, and then finishes its current page.
const PAGE_WAIT: Duration = Duration::from_secs(40);
const ERRORS_MAX: usize = 20;
/// With a progress callback, a request has at most this many tasks.
const PROGRESS_TASKS: u32 = 2_000;
/// With a progress callback and a rate, a request has at most the tasks of this many seconds.
const PROGRESS_SECONDS: u32 = 2;

/// An action for [`Client::act_on`]. Each variant names the tasks that it selects if the filter has
/// no status.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Action {
    /// Cancels unfinished tasks.
    Cancel,
    /// Retries failed tasks.
    Retry,
    /// Deletes tasks of any status. Running tasks refuse this.
    Delete,
    /// Pauses unfinished tasks.
    Pause,
    /// Resumes unfinished tasks, and skips the fire times that they missed.
    Resume,
    /// Deletes finished tasks, and removes their payloads, results, errors and logs from history.
    Erase,
}

/// The result of [`Client::act_on`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct BulkResult {
    /// The number of tasks for which the action succeeded.
    pub done: u64,
    /// The number of tasks that refused the action.
    pub refused: u64,
    /// The ids and errors of the first 20 tasks that refused the action.
    pub errors: Vec<(String, Error)>,
    /// After tasks were erased, the number of tasks in the whole cluster whose data is still to be
    /// removed, such as hooks that have not finished.
    pub erasing: u64,
}

impl Client {
    /// Applies `action` to each task that matches `filter`. A cancel, delete or erase selects
    /// schedules only with [`Filter::recurring`] or [`Filter::failing`]. Each task accepts or
    /// refuses the action individually. Tasks that are created or changed during the call are left
    /// alone.
    ///
    /// # Errors
    /// - `FIELD_INVALID` if the filter has an empty name, or no condition other than
    ///   [`Filter::one_off`], or if `DTASK_NAMESPACE` is set but empty.
    /// - `HISTORY_UNAVAILABLE` if finished tasks may have been missed.
    ///
    /// After an error, the action may have been applied to some tasks.
    pub async fn act_on(&self, filter: Filter, action: Action) -> Result<BulkResult, Error> {
        self.act(filter, action, None, None, |_, _| Ok(())).await
    }

    /// Like [`Client::act_on`], but changes at most `per_second` tasks per second.
    ///
    /// # Errors
    /// As for [`Client::act_on`], and `FIELD_INVALID` if `per_second` is 0.
    pub async fn act_on_at_rate(
        &self,
        filter: Filter,
        action: Action,
        per_second: u32,
    ) -> Result<BulkResult, Error> {
        self.act(filter, action, Some(per_second), None, |_, _| Ok(())).await
    }

    /// Like [`Client::act_on`] with an optional rate, but calls `on_progress(processed, total)`
    /// before the first change and after each request. `total` is counted once, at the start.
    ///
    /// # Errors
    /// As for [`Client::act_on_at_rate`]. An error from `on_progress`, such as [`Error::rejected`],
    /// stops the action and is returned unchanged.
    pub async fn act_on_with_progress(
        &self,
        filter: Filter,
        action: Action,
        per_second: Option<u32>,
        on_progress: impl FnMut(u64, u64) -> Result<(), Error>,
    ) -> Result<BulkResult, Error> {
        let paced = per_second.unwrap_or(u32::MAX).saturating_mul(PROGRESS_SECONDS);
        self.act(filter, action, per_second, Some(paced.min(PROGRESS_TASKS)), on_progress).await
    }

    async fn act(
        &self,
        filter: Filter,
        action: Action,
        rate: Option<u32>,
        page_size: Option<u32>,
        mut on_progress: impl FnMut(u64, u64) -> Result<(), Error>,
    ) -> Result<BulkResult, Error> {
        let act = match action {
            Action::Cancel => v1::Act::Cancel,
            Action::Retry => v1::Act::Retry,
            Action::Delete => v1::Act::Delete,
            Action::Erase => v1::Act::Erase,
            Action::Pause => v1::Act::Pause,
            Action::Resume => v1::Act::Resume,
        };
        if filter.1 {
            let message = "the filter has an empty name, which would select all tasks; remove \
                           that condition or give it a value";
            return Err(Error::new("FIELD_INVALID", message));
        }
        let is_variable_empty = std::env::var_os("DTASK_NAMESPACE").is_some_and(|it| it.is_empty());
        if is_variable_empty && !self.cluster.config().has_namespace() {
            let message = "DTASK_NAMESPACE is empty; name a namespace, or unset the variable to \
                           act on all namespaces";
            return Err(Error::new("FIELD_INVALID", message));
        }
        let mut request = v1::ActOnTasksRequest {
            act: act.into(),
            filter: Some(v1::ListTasksRequest { page_size: None, ..filter.0 }),
            request_id: request_id(),
            rate,
            page_size,
            ..Default::default()
        };
        search::protect(&mut request).map_err(Error::refused)?;
        // The time of a dry run keeps later submits out of a long action.
        let preview = v1::ActOnTasksRequest { dry_run: true, ..request.clone() };
        let preview = self.act_on_page(&preview).await?;
        request.as_of = Some(preview.as_of);
        let (mut sum, mut is_partial) = (BulkResult::default(), false);
        let stopped = |done: u64, error: Error| match done {
            0 => error,
            _ => error.within(format_args!("stopped after changing {done} tasks")),
        };
        let total = u64::from(preview.count) + u64::from(preview.refused);
        on_progress(0, total)?;
        loop {
            let page = self.act_on_page(&request).await.map_err(|it| stopped(sum.done, it))?;
            sum.done += u64::from(page.done);
            sum.refused += u64::from(page.refused);
            let error =
                |it: v1::RefusedTask| (it.id, Error::refused(it.error.unwrap_or_default().into()));
            sum.errors
                .extend(page.faults.into_iter().map(error).take(ERRORS_MAX - sum.errors.len()));
            is_partial |= page.partial;
            // A node sets `erasing` only if the request has erased a task.
            if page.done > 0 {
                sum.erasing = page.erasing;
            }
            on_progress(sum.done + sum.refused, total)?;
            request.page_token = page.next_page_token;
            if request.page_token.is_empty() {
                break;
            }
        }
        if is_partial {
            let message = "more tasks may match, because the history database is unavailable or \
                           behind; try again later";
            return Err(stopped(sum.done, Error::new("HISTORY_UNAVAILABLE", message)));
        }
        Ok(sum)
    }

    async fn act_on_page(
        &self,
        request: &v1::ActOnTasksRequest,
    ) -> Result<v1::ActOnTasksResponse, Error> {
        let _outdating = Outdating::begin();
        let page = self.call_with_wait(PAGE_WAIT, ResendPolicy::SameId, async |mut to| {
            let request = v1::ActOnTasksRequest { retry: to.is_resend, ..request.clone() };
            to.tasks.act_on_tasks(request).await
        });
        page.await
    }
}
