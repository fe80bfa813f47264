//! Lists schedules by their next fire time, from an in-memory index.

use dtask_client::api::Fault;
use dtask_core::ask::{Reply, Request, TaskFilter};
use dtask_proto::v1;

use super::walk::Walk;
use crate::convert::views;
use crate::service::page::{Place, Weight};
use crate::service::{Api, odd};

impl Api {
    /// A page of schedules by next fire time. Those without one come last, in no particular order.
    pub(in crate::service) async fn planned(
        &self,
        walk: Walk,
        place: Option<Place>,
    ) -> Result<v1::ListTasksResponse, Fault> {
        let (most, mut stale, full) = (walk.limit as usize, walk.stale, walk.full);
        let unplanned = TaskFilter { unplanned: true, ..walk.filter.clone() };
        let mut after = match place {
            Some(Place::Walk(cursor)) => {
                return self.walk(Walk { filter: unplanned, ..walk }, cursor).await;
            }
            Some(Place::Moment(moment)) => Some(moment),
            Some(_) | None => None,
        };
        let (mut tasks, mut weight) = (Vec::new(), Weight::default());
        loop {
            // With payloads, the page can reach its size limit after any row.
            let limit = if full { 1 } else { (most - tasks.len()) as u32 };
            let filter = Box::new(walk.filter.clone());
            let question = Request::Upcoming { filter, after, limit, stale };
            let found = match self.ask_here(question).await? {
                Reply::Upcoming { tasks: found, next, .. } => {
                    after = next;
                    found
                }
                reply => return Err(odd(&reply)),
            };
            let mut heavy = false;
            for row in found {
                let Some(row) = self.in_view(row, full, &walk.filter).await? else { continue };
                let task = views::task(row);
                heavy |= weight.add(&task);
                tasks.push(task);
            }
            // The first read has waited for the leader, which suffices for the rest.
            stale = true;
            let Some(moment) = after else { break };
            if heavy || tasks.len() >= most {
                let next_page_token = Place::Moment(moment).token(walk.fingerprint);
                return Ok(v1::ListTasksResponse { tasks, next_page_token, partial: false });
            }
        }
        if tasks.len() >= most {
            let next_page_token = Place::Walk(0).token(walk.fingerprint);
            return Ok(v1::ListTasksResponse { tasks, next_page_token, partial: false });
        }
        let left = (most - tasks.len()) as u32;
        let rest = self.walk(Walk { filter: unplanned, limit: left, stale, ..walk }, 0).await?;
        tasks.extend(rest.tasks);
        Ok(v1::ListTasksResponse { tasks, ..rest })
    }
}
