//! Lists of tasks (P8.7): one path through the history database, overlaid with what memory knows
//! better; without a database the live tasks alone, and the answer says so.
//!
//! A list is brief: neither the node's thread nor the database touches a payload for it. A caller who
//! asks for full rows has each looked up by itself, until the page is heavy.

use std::collections::BTreeMap;
use std::time::Duration;

use dtask_core::ask::{Reply, Request, TaskFilter};
use dtask_core::state::view::TaskView;
use dtask_proto::v1;
use tokio::time::Instant;
use tonic::Code;

use crate::api::{Fault, spec, views};
use crate::calls::page::{Place, Weight, cut};
use crate::calls::{Call, Calls, No, names, odd, page};
use crate::ports::{HistoryRead, TaskQuery};

/// How long one call looks for live tasks that match; then the caller goes on from there.
const WALK_MAX: Duration = Duration::from_secs(1);

/// The order of schedules by what comes next.
const BY_NEXT_RUN: &str = "next_run_at";

/// What a walk over live tasks was asked for.
pub(in crate::calls) struct Walk {
    pub(in crate::calls) filter: TaskFilter,
    pub(in crate::calls) limit: u32,
    pub(in crate::calls) stale: bool,
    pub(in crate::calls) full: bool,
    /// Memory does not hold all that could match.
    pub(in crate::calls) partial: bool,
    pub(in crate::calls) fingerprint: u32,
}

/// Rows that are asked for before the page is weighed again: with their tags they may have 16 KiB each.
const WALKED_AT_ONCE: u32 = 128;

impl Calls {
    /// A page of tasks.
    pub async fn tasks(
        &self,
        request: v1::ListTasksRequest,
    ) -> Result<v1::ListTasksResponse, Fault> {
        let stale = request.stale;
        let mut page = self.page_of_tasks(request).await?;
        if !stale {
            self.add_reasons(&mut page.tasks).await;
        }
        Ok(page)
    }

    pub(in crate::calls) async fn page_of_tasks(
        &self,
        mut request: v1::ListTasksRequest,
    ) -> Result<v1::ListTasksResponse, Fault> {
        names::lengthen_filter(&mut request);
        let limit = page::size(request.page_size)?;
        let mut filter = spec::task_filter(&request)?;
        self.narrow(&mut filter)?;
        let planned = filter.is_of_schedules() && request.order_by == BY_NEXT_RUN;
        let newest_first = planned || page::newest_first(&request.order_by, "created_at", true)?;
        check_prefix(&request)?;
        let token = std::mem::take(&mut request.page_token);
        request.page_size = None;
        // Not part of the fingerprint: "twelve hours ago" is another moment on each page.
        (request.created_after, request.created_before) = (None, None);
        let fingerprint = page::fingerprint(&request);
        let full = page::is_full(request.view, false)?;
        let stale = request.stale;
        // Schedules that have not ended are all in memory; without a database so is whatever is kept.
        let partial = !filter.is_of_schedules() && self.history.is_some();
        let walk = Walk { filter: filter.clone(), limit, stale, full, partial, fingerprint };
        if filter.is_of_schedules() && !request.order_by.is_empty() && !planned {
            let hint = "`next_run_at`, or list without `recurring` and `failing`";
            return Err(Fault::invalid("order_by", "schedules are not listed by their age", hint));
        }
        let place = Place::read(&token, fingerprint)?;
        if planned {
            return self.planned(walk, place).await;
        }
        if let (Some(prefix), true) = (&filter.prefix, partial) {
            return self.found(prefix.clone(), walk, place).await;
        }
        let after = match place {
            Some(Place::Walk(cursor)) => return self.walk(walk, cursor).await,
            Some(Place::Task(at, id)) => Some((at, id)),
            Some(_) | None => None,
        };
        let history = if partial { self.history().await.ok().flatten() } else { None };
        let Some(history) = history else {
            return self.walk(walk, 0).await;
        };
        let level = self.level(history, stale).await?;
        let query = TaskQuery { filter: filter.clone(), newest_first, after, limit: limit + 1 };
        let rows = match history.tasks(query).await {
            Ok(rows) => rows,
            Err(away) => {
                self.away(&away);
                return self.walk(walk, 0).await;
            }
        };
        let place = |row: &TaskView| Place::Task(row.created_at, row.id.clone());
        let (rows, mut next) = cut(rows, limit, place);
        let Some(rows) = self.overlay(history, rows, &filter).await? else {
            return self.walk(walk, 0).await;
        };
        let (mut tasks, mut weight) = (Vec::with_capacity(rows.len()), Weight::default());
        let mut rows = rows.into_iter().peekable();
        while let Some(row) = rows.next() {
            let here = place(&row);
            let Some(row) = self.in_view(row, full).await? else { continue };
            let task = views::task(row);
            let heavy = weight.add(&task);
            tasks.push(task);
            if heavy && rows.peek().is_some() {
                next = Some(here);
                break;
            }
        }
        let next_page_token = next.map_or_else(String::new, |place| place.token(fingerprint));
        Ok(v1::ListTasksResponse { tasks, next_page_token, partial: !level })
    }

    /// Live tasks alone, from slot `cursor` on.
    pub(in crate::calls) async fn walk(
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
            // A page of full rows may end behind each of them.
            let limit = if full { 1 } else { left.min(WALKED_AT_ONCE) };
            let question = Request::Tasks {
                ids: None,
                filter: Box::new(filter.clone()),
                cursor,
                limit,
                stale,
            };
            let found = match self.put(Call::default(), question).await {
                Ok(Reply::Tasks { tasks: found, next: on, .. }) => {
                    next = on;
                    found
                }
                Ok(reply) => return Err(odd(&reply)),
                Err(No::Refused(fault)) => return Err(fault),
                Err(No::AskLeader(_)) => return Err(Fault::no_leader()),
            };
            let mut heavy = false;
            for row in found {
                let Some(row) = self.in_view(row, full).await? else { continue };
                let task = views::task(row);
                heavy |= weight.add(&task);
                tasks.push(task);
            }
            if heavy {
                break;
            }
            // What this node has applied stays applied.
            stale = true;
        }
        let next_page_token =
            next.map_or_else(String::new, |cursor| Place::Walk(cursor).token(fingerprint));
        Ok(v1::ListTasksResponse { tasks, next_page_token, partial })
    }

    /// The row as it is, or with its payload. `None` when the id names another task by now.
    pub(super) async fn in_view(
        &self,
        row: TaskView,
        full: bool,
    ) -> Result<Option<TaskView>, Fault> {
        if !full {
            return Ok(Some(row));
        }
        match self.view(&row.id, true).await {
            Ok(whole) => Ok(Some(whole).filter(|whole| whole.serial == row.serial)),
            // It is gone, or has a step that its caller does not reach.
            Err(fault) if matches!(fault.code(), Code::NotFound | Code::PermissionDenied) => {
                Ok(None)
            }
            Err(fault) => Err(fault),
        }
    }

    /// Rows with the live fields of those that are in memory; one that does not match as it is now is
    /// left out: somebody may act on what is shown. `None` when the database went away meanwhile.
    pub(super) async fn overlay(
        &self,
        history: &dyn HistoryRead,
        rows: Vec<TaskView>,
        filter: &TaskFilter,
    ) -> Result<Option<Vec<TaskView>>, Fault> {
        let ids: Vec<Box<str>> = rows.iter().map(|row| row.id.clone()).collect();
        let limit = u32::try_from(ids.len()).unwrap_or(u32::MAX);
        let filter_none = Box::default();
        let question =
            Request::Tasks { ids: Some(ids), filter: filter_none, cursor: 0, limit, stale: true };
        let (live, deleted) = match self.put(Call::default(), question).await {
            Ok(Reply::Tasks { tasks, deleted, .. }) => (tasks, deleted),
            Ok(reply) => return Err(odd(&reply)),
            Err(No::Refused(fault)) => return Err(fault),
            Err(No::AskLeader(_)) => return Err(Fault::no_leader()),
        };
        let mut live: BTreeMap<(Box<str>, u64), TaskView> =
            live.into_iter().map(|task| ((task.id.clone(), task.serial), task)).collect();
        let mut shown = Vec::with_capacity(rows.len());
        for row in rows {
            let row = match live.remove(&(row.id.clone(), row.serial)) {
                Some(live) => live,
                // Upholds S19: history has not heard of it yet.
                None if deleted.contains(&row.id) => continue,
                None if row.status.is_terminal() => row,
                // It left memory after the page was read, so its last row is stored by now. A row
                // of a later creation has a place of its own in the list.
                None => match history.task(&row.id).await {
                    Ok(Some(last)) if last.serial == row.serial => last,
                    Ok(_) => continue,
                    Err(away) => {
                        self.away(&away);
                        return Ok(None);
                    }
                },
            };
            if filter.matches(&row.glance()) {
                shown.push(row);
            }
        }
        Ok(Some(shown))
    }
}

/// The beginning of an id or name is found by its own index, in its own order.
fn check_prefix(request: &v1::ListTasksRequest) -> Result<(), Fault> {
    let v1::ListTasksRequest { status, r#type, queue, name, owner, order_by, .. } = request;
    let alone = status.is_empty()
        && request.tag.is_empty()
        && [r#type, queue, name, owner, order_by].iter().all(|word| word.is_empty())
        && request.created_after.or(request.created_before).is_none();
    if request.prefix.is_empty() || alone || request.recurring || request.failing {
        return Ok(());
    }
    let detail = "it does not go with other filters or an order";
    Err(Fault::invalid("prefix", detail, "leave them out, or add `recurring`"))
}
