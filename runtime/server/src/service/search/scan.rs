//! Lists tasks by scanning this node's memory, when the history database cannot or need not be used.

use std::time::Duration;

use dtask_client::api::ApiError;
use dtask_core::api::{Request, TaskFilter};
use dtask_proto::v1;
use tokio::time::Instant;

use crate::service::Api;
use crate::service::page::{PagePosition, PageSize};
use crate::service::replies::TaskPage;

/// The time limit for one page's scan. The client continues from the page token.
pub(super) const SCAN_MAX: Duration = Duration::from_secs(1);

pub(super) struct ListParams {
    pub(super) filter: TaskFilter,
    pub(super) limit: u32,
    pub(super) stale: bool,
    pub(super) full: bool,
    /// Tasks that have left memory could match too.
    pub(super) partial: bool,
    pub(super) fingerprint: u32,
}

/// Rows that are fetched between two checks of the page's size. With tags, each can have 16 KiB.
pub(super) const SCAN_STEP: u32 = 128;

impl Api {
    /// A page of live tasks, starting at slot `cursor`.
    pub(super) async fn scan(
        &self,
        walk: ListParams,
        cursor: u64,
    ) -> Result<v1::ListTasksResponse, ApiError> {
        let ListParams { filter, limit, mut stale, full, partial, fingerprint } = walk;
        let partial = partial && !filter.matches_only_unfinished();
        let (mut tasks, mut size, begun) = (Vec::new(), PageSize::default(), Instant::now());
        let mut calendars = Default::default();
        let mut next = Some(cursor);
        while let Some(cursor) = next {
            let left = limit.saturating_sub(u32::try_from(tasks.len()).unwrap_or(u32::MAX));
            if left == 0 || begun.elapsed() > SCAN_MAX {
                break;
            }
            // With payloads, the page can reach its size limit after any row.
            let limit = if full { 1 } else { left.min(SCAN_STEP) };
            let request = Request::Tasks {
                ids: None,
                filter: Box::new(filter.clone()),
                cursor,
                limit,
                stale,
            };
            let page: TaskPage = self.ask_local(request).await?;
            next = page.next;
            let mut is_full = false;
            for row in page.tasks {
                let Some(row) = self.in_view(row, full, &filter).await? else { continue };
                let task = self.with_next_open(row, &mut calendars).await?;
                is_full |= size.add(&task);
                tasks.push(task);
            }
            if is_full {
                break;
            }
            // The first read has waited for the leader, which suffices for the rest.
            stale = true;
        }
        let next_page_token =
            next.map_or_else(String::new, |cursor| PagePosition::Scan(cursor).token(fingerprint));
        Ok(v1::ListTasksResponse { tasks, next_page_token, partial, ..Default::default() })
    }
}
