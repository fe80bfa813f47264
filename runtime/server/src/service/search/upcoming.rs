//! Lists schedules by their next fire time, from an in-memory index.

use dtask_client::api::ApiError;
use dtask_core::api::{Request, TaskFilter};
use dtask_proto::v1;

use super::scan::ListParams;
use crate::service::Api;
use crate::service::page::{PagePosition, PageSize};
use crate::service::replies::UpcomingPage;

impl Api {
    /// A page of schedules by next fire time. Those without one come last, in no particular order.
    pub(super) async fn upcoming(
        &self,
        walk: ListParams,
        place: Option<PagePosition>,
    ) -> Result<v1::ListTasksResponse, ApiError> {
        let (most, mut stale, full) = (walk.limit as usize, walk.stale, walk.full);
        let unplanned = TaskFilter { unplanned: true, ..walk.filter.clone() };
        let mut after = match place {
            Some(PagePosition::Scan(cursor)) => {
                return self.scan(ListParams { filter: unplanned, ..walk }, cursor).await;
            }
            Some(PagePosition::NextRun(time)) => Some(time),
            Some(_) | None => None,
        };
        let (mut tasks, mut size) = (Vec::new(), PageSize::default());
        let mut calendars = Default::default();
        loop {
            // With payloads, the page can reach its size limit after any row.
            let limit = if full { 1 } else { (most - tasks.len()) as u32 };
            let filter = Box::new(walk.filter.clone());
            let request = Request::Upcoming { filter, after, limit, stale };
            let page: UpcomingPage = self.ask_local(request).await?;
            after = page.next;
            let mut is_full = false;
            for row in page.tasks {
                let Some(row) = self.in_view(row, full, &walk.filter).await? else { continue };
                let task = self.with_next_open(row, &mut calendars).await?;
                is_full |= size.add(&task);
                tasks.push(task);
            }
            // The first read has waited for the leader, which suffices for the rest.
            stale = true;
            let Some(time) = after else { break };
            if is_full || tasks.len() >= most {
                let next_page_token = PagePosition::NextRun(time).token(walk.fingerprint);
                return Ok(v1::ListTasksResponse { tasks, next_page_token, ..Default::default() });
            }
        }
        if tasks.len() >= most {
            let next_page_token = PagePosition::Scan(0).token(walk.fingerprint);
            return Ok(v1::ListTasksResponse { tasks, next_page_token, ..Default::default() });
        }
        let left = (most - tasks.len()) as u32;
        let rest =
            self.scan(ListParams { filter: unplanned, limit: left, stale, ..walk }, 0).await?;
        tasks.extend(rest.tasks);
        Ok(v1::ListTasksResponse { tasks, ..rest })
    }
}
