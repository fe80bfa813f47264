//! Lists tasks by scanning this node's memory, when the history database cannot or need not be used.

use std::time::Duration;

use dtask_client::api::Fault;
use dtask_core::ask::{Reply, Request, TaskFilter};
use dtask_proto::v1;
use tokio::time::Instant;

use crate::convert::views;
use crate::service::page::{Place, Weight};
use crate::service::{Api, odd};

/// The time limit for one page's scan. The client continues from the page token.
pub(super) const WALK_MAX: Duration = Duration::from_secs(1);

/// The parameters of a task list, as the scan needs them.
pub(in crate::service) struct Walk {
    pub(in crate::service) filter: TaskFilter,
    pub(in crate::service) limit: u32,
    pub(in crate::service) stale: bool,
    pub(in crate::service) full: bool,
    /// Tasks that have left memory could match too.
    pub(in crate::service) partial: bool,
    pub(in crate::service) fingerprint: u32,
}

/// Rows that are fetched between two checks of the page's size. With tags, each can have 16 KiB.
pub(super) const WALKED_AT_ONCE: u32 = 128;

impl Api {
    /// A page of live tasks, starting at slot `cursor`.
    pub(in crate::service) async fn walk(
        &self,
        walk: Walk,
        cursor: u64,
    ) -> Result<v1::ListTasksResponse, Fault> {
        let Walk { filter, limit, mut stale, full, partial, fingerprint } = walk;
        let (mut tasks, mut weight, begun) = (Vec::new(), Weight::default(), Instant::now());
        let mut next = Some(cursor);
        while let Some(cursor) = next {
            let left = limit.saturating_sub(u32::try_from(tasks.len()).unwrap_or(u32::MAX));
            if left == 0 || begun.elapsed() > WALK_MAX {
                break;
            }
            // With payloads, the page can reach its size limit after any row.
            let limit = if full { 1 } else { left.min(WALKED_AT_ONCE) };
            let question = Request::Tasks {
                ids: None,
                filter: Box::new(filter.clone()),
                cursor,
                limit,
                stale,
            };
            let found = match self.ask_here(question).await? {
                Reply::Tasks { tasks: found, next: on, .. } => {
                    next = on;
                    found
                }
                reply => return Err(odd(&reply)),
            };
            let mut heavy = false;
            for row in found {
                let Some(row) = self.in_view(row, full, &filter).await? else { continue };
                let task = views::task(row);
                heavy |= weight.add(&task);
                tasks.push(task);
            }
            if heavy {
                break;
            }
            // The first read has waited for the leader, which suffices for the rest.
            stale = true;
        }
        let next_page_token =
            next.map_or_else(String::new, |cursor| Place::Walk(cursor).token(fingerprint));
        Ok(v1::ListTasksResponse { tasks, next_page_token, partial })
    }
}
