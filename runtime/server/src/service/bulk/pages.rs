//! Reads the pages of a bulk action's selection, by id or by filter.

use bytes::Bytes;
use dtask_client::api::{ApiError, Reason};
use dtask_core::state::view::TaskView;
use dtask_proto::v1::{self, Act};
use futures_util::{StreamExt as _, stream};
use tonic::Code;

use super::cursor::BulkCursor;
use super::dependents::{waiting_newest_first, was_in_first_stage};
use super::one::CONCURRENCY;
use super::selection::Selection;
use crate::convert::views;
use crate::service::Api;

/// Tasks that are selected, and then changed, together.
pub(super) const PAGE: u32 = 500;

/// One page of the tasks that the ids or the filter name.
#[derive(Default)]
pub(super) struct FoundPage {
    pub(super) tasks: Vec<v1::Task>,
    /// The ids whose tasks could not be read, each with the reason.
    pub(super) missing: Vec<v1::RefusedTask>,
    /// The next page's position. It is empty at the end of a stage.
    pub(super) next: String,
    pub(super) partial: bool,
}

impl Api {
    /// Reads the page at `cursor`, and keeps the tasks that belong to the cursor's stage.
    pub(super) async fn find_page(
        &self,
        act: Act,
        which: &Selection,
        cursor: &BulkCursor,
        size: u32,
    ) -> Result<FoundPage, ApiError> {
        let position = &cursor.position;
        let mut found = match which {
            Selection::Ids(ids) => self.page_by_ids(act, ids, position, size).await?,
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
            // The second stage reads these ids again, and reports them once.
            found.missing.clear();
            found.tasks.retain(|task| !task.after_task.is_empty());
        } else if cursor.skips_dependents {
            found.tasks.retain(|task| !was_in_first_stage(task, which));
        }
        Ok(found)
    }

    async fn page_by_ids(
        &self,
        act: Act,
        ids: &[String],
        cursor: &str,
        size: u32,
    ) -> Result<FoundPage, ApiError> {
        let from: u32 =
            if cursor.is_empty() { 0 } else { cursor.parse().map_err(|_| invalid_page_token())? };
        let next = ids.len().min(size.saturating_add(from) as usize);
        let some = ids.get(from as usize..next).ok_or_else(invalid_page_token)?;
        let reads: Vec<_> = some.iter().map(|id| self.read_task(id, false)).collect();
        let mut reads = stream::iter(reads).buffered(CONCURRENCY).zip(stream::iter(some));
        let mut found = FoundPage::default();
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
    ) -> Result<FoundPage, ApiError> {
        let page_token = cursor.to_owned();
        let list = v1::ListTasksRequest { page_token, page_size: Some(size), ..filter.clone() };
        let page = self.page_of_matches(list, Some(level)).await?;
        let (tasks, next, partial) = (page.tasks, page.next_page_token, page.partial);
        Ok(FoundPage { tasks, next, partial, missing: Vec::new() })
    }
}

fn invalid_page_token() -> ApiError {
    let hint = "resend the request without the page token; completed changes are kept";
    ApiError::invalid("page_token", "does not match this request", hint)
}
