//! Lists tasks (P8.7). A page comes from the history database, and is overlaid with newer data from
//! memory. If the database is unavailable, only live tasks are listed, and the page is marked as
//! partial if finished tasks could match.
//!
//! Rows are selected without their payloads. Unless the client asks for the brief view, each
//! payload is then looked up separately until the page reaches its size limit.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use dtask_client::api::{ApiError, Reason};
use dtask_core::api::{Request, TaskFilter};
use dtask_core::state::view::TaskView;
use dtask_history::read::{HistoryRead, TaskQuery};
use dtask_proto::v1;
use futures_util::{StreamExt as _, stream};
use tonic::Code;

use super::prefix::first_match;
use super::scan::ListParams;
use super::unstored::HistoryShortfall;
use crate::convert::spec;
use crate::service::page::{CONCURRENT_LOOKUPS, PagePosition, PageSize, cut};
use crate::service::replies::{InMemory, TaskPage};
use crate::service::{Api, page};

const BY_NEXT_RUN: &str = "next_run_at";

impl Api {
    pub(in crate::service) async fn tasks(
        &self,
        request: v1::ListTasksRequest,
    ) -> Result<v1::ListTasksResponse, ApiError> {
        if request.count {
            return Box::pin(self.count_tasks(request)).await;
        }
        let stale = request.stale;
        let mut page = self.page_of_matches(request, None).await?;
        if !stale {
            self.add_reasons(&mut page.tasks).await;
        }
        Ok(page)
    }

    /// `level` says whether the database is up to date, if the caller has already checked.
    pub(super) async fn page_of_tasks(
        &self,
        mut request: v1::ListTasksRequest,
        level: Option<bool>,
    ) -> Result<v1::ListTasksResponse, ApiError> {
        self.qualify_filter(&mut request);
        let limit = page::size(request.page_size)?;
        let mut filter = spec::task_filter(&request)?;
        self.context.restrict_filter(&mut filter)?;
        let planned = filter.matches_only_schedules() && request.order_by == BY_NEXT_RUN;
        let newest_first = planned || page::newest_first(&request.order_by, "created_at", true)?;
        check_prefix(&request)?;
        let token = std::mem::take(&mut request.page_token);
        request.page_size = None;
        // The range is not part of the fingerprint, because a relative time differs on each page.
        (request.created_after, request.created_before) = (None, None);
        let in_view = |view| page::fingerprint(&v1::ListTasksRequest { view, ..request.clone() });
        let fingerprint = in_view(request.view);
        let full = page::is_full(request.view)?;
        let stale = request.stale;
        // Memory has all unfinished schedules and, without a database, every task that is kept.
        let partial = !filter.matches_only_schedules() && self.history.is_some();
        let walk = ListParams { filter: filter.clone(), limit, stale, full, partial, fingerprint };
        if filter.matches_only_schedules() && !request.order_by.is_empty() && !planned {
            let hint = "use `next_run_at`, or omit the `recurring` and `failing` filters";
            return Err(ApiError::invalid(
                "order_by",
                "schedules cannot be sorted by creation time",
                hint,
            ));
        }
        let place = PagePosition::read_in_any_view(&token, in_view)?;
        if planned {
            return self.upcoming(walk, place).await;
        }
        if let (Some(prefix), true) = (&filter.prefix, partial) {
            return self.search_by_prefix(prefix.clone(), walk, place, level).await;
        }
        let after = match place {
            Some(PagePosition::Scan(cursor)) => return self.scan(walk, cursor).await,
            Some(PagePosition::Task(at, id)) => Some((at, id)),
            Some(_) | None => None,
        };
        let Some((history, unstored)) = self.listable(&walk, level).await? else {
            return self.scan(walk, 0).await;
        };
        let query = TaskQuery { filter, newest_first, after: after.clone(), limit: limit + 1 };
        let rows = match history.tasks(query).await {
            Ok(rows) => rows,
            Err(away) => {
                self.history_failed(&away);
                return self.scan(walk, 0).await;
            }
        };
        // One of the two parts is set, so that the key ascends in either direction of the list.
        let key =
            |place| if newest_first { (None, Some(Reverse(place))) } else { (Some(place), None) };
        let key_of = |row: &TaskView| key((row.created_at, row.id.clone()));
        let first = after.as_ref().map(|(at, _)| *at);
        let narrow = |filter: &mut TaskFilter, last: Option<&TaskView>| {
            let last = last.map(|row| row.created_at);
            let (oldest, newest) = if newest_first { (last, first) } else { (first, last) };
            let end = newest.map(|at| at.plus_micros(1));
            filter.created_after = filter.created_after.max(oldest);
            filter.created_before = filter.created_before.into_iter().chain(end).min();
        };
        let after = after.map(key);
        let on_page = |row: &TaskView| Some(key_of(row)).filter(|key| Some(key) > after.as_ref());
        let rows = rows.into_iter().map(|row| (key_of(&row), row)).collect();
        let rows = self.add_unstored(rows, &unstored, &walk, on_page, narrow).await?;
        let rows = rows
            .into_iter()
            .map(|(_, row)| (PagePosition::Task(row.created_at, row.id.clone()), row));
        self.page_of_rows(history, rows.collect(), &unstored, walk).await
    }

    /// The history database and the tasks that it lacks. `None` if only memory can be listed.
    pub(super) async fn listable(
        &self,
        walk: &ListParams,
        level: Option<bool>,
    ) -> Result<Option<(&dyn HistoryRead, HistoryShortfall)>, ApiError> {
        // A bulk action needs no order, and a scan finds every unfinished task in one pass.
        if level == Some(false) && walk.filter.matches_only_unfinished() {
            return Ok(None);
        }
        let history = if walk.partial { self.history().await.ok().flatten() } else { None };
        let Some(history) = history else { return Ok(None) };
        let level = match level {
            Some(level) => level,
            None => self.catch_up(history, walk.stale).await?,
        };
        Ok(self.unstored(history, !level).await.map(|unstored| (history, unstored)))
    }

    /// Makes a page of `rows`, which has one row more than a page if the list continues.
    pub(super) async fn page_of_rows(
        &self,
        history: &dyn HistoryRead,
        rows: Vec<(PagePosition, TaskView)>,
        unstored: &HistoryShortfall,
        walk: ListParams,
    ) -> Result<v1::ListTasksResponse, ApiError> {
        let (rows, mut next) = cut(rows, walk.limit, |(place, _)| place.clone());
        let Some(rows) = self.overlay(history, rows, unstored, &walk.filter).await? else {
            return self.scan(walk, 0).await;
        };
        let (mut places, rows): (Vec<PagePosition>, Vec<TaskView>) = rows.into_iter().unzip();
        places.reverse();
        let lookups: Vec<_> =
            rows.into_iter().map(|row| self.in_view(row, walk.full, &walk.filter)).collect();
        let mut lookups = stream::iter(lookups).buffered(CONCURRENT_LOOKUPS);
        let (mut tasks, mut size) = (Vec::with_capacity(places.len()), PageSize::default());
        let mut calendars = Default::default();
        while let Some(row) = lookups.next().await {
            let here = places.pop();
            let Some(row) = row? else { continue };
            let task = self.with_next_open(row, &mut calendars).await?;
            let is_full = size.add(&task);
            tasks.push(task);
            if is_full && !places.is_empty() {
                next = here;
                break;
            }
        }
        let next_page_token = next.map_or_else(String::new, |place| place.token(walk.fingerprint));
        // A rejected task that has left memory is in no list.
        let partial = match walk.filter.matches_only_unfinished() {
            true => unstored.scan_timed_out.load(Ordering::Relaxed),
            false => unstored.behind || !unstored.rejected.is_empty(),
        };
        Ok(v1::ListTasksResponse { tasks, next_page_token, partial, ..Default::default() })
    }

    /// The row, with its payload if `full`. `None` if the id now belongs to another task, or the
    /// task's new status does not match `filter`.
    pub(super) async fn in_view(
        &self,
        row: TaskView,
        full: bool,
        filter: &TaskFilter,
    ) -> Result<Option<TaskView>, ApiError> {
        if !full {
            return Ok(Some(row));
        }
        match self.with_payload(&row).await {
            Ok(whole) => Ok(Some(whole).filter(|whole| {
                whole.serial == row.serial
                    && (whole.status == row.status || filter.matches(&whole.summary()))
            })),
            // The task is gone, or has a step outside the caller's scope.
            Err(error) if matches!(error.code(), Code::NotFound | Code::PermissionDenied) => {
                Ok(None)
            }
            Err(error) if error.is(Reason::HistoryGap) => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn with_payload(&self, row: &TaskView) -> Result<TaskView, ApiError> {
        let live = self.ask_local(Request::Task { id: row.id.clone(), stale: true }).await?;
        if let InMemory::Some(view) = live {
            return Ok(*view);
        }
        // A stored row that is as new as the listed one needs no further check, which saves two queries.
        if let Some(history) = self.verified_history().await?
            && let Some(whole) =
                history.task(&row.id).await.map_err(|away| self.history_failed(&away))?
            && whole.status.is_terminal()
            && (whole.serial, whole.updated_at) >= (row.serial, row.updated_at)
        {
            return self.context.check_visible(&whole).map(|()| whole);
        }
        self.stored(&row.id).await
    }

    /// Replaces rows with their live versions, and drops those that no longer match, because the
    /// client may act on the list. `None` if the database fails meanwhile.
    async fn overlay(
        &self,
        history: &dyn HistoryRead,
        rows: Vec<(PagePosition, TaskView)>,
        unstored: &HistoryShortfall,
        filter: &TaskFilter,
    ) -> Result<Option<Vec<(PagePosition, TaskView)>>, ApiError> {
        let ids: Vec<Box<str>> = rows.iter().map(|(_, row)| row.id.clone()).collect();
        let limit = u32::try_from(ids.len()).unwrap_or(u32::MAX);
        let filter_none = Box::default();
        let lookup =
            Request::Tasks { ids: Some(ids), filter: filter_none, cursor: 0, limit, stale: true };
        let TaskPage { tasks: live, deleted, .. } = self.ask_local(lookup).await?;
        let live: BTreeMap<Box<str>, TaskView> =
            live.into_iter().map(|task| (task.id.clone(), task)).collect();
        let (mut shown, mut seen) = (Vec::with_capacity(rows.len()), BTreeSet::new());
        for (place, row) in rows {
            // The database returns a task twice if its id and its name both start with the prefix.
            // Excluding the second row in SQL could scan a whole index for one page.
            if let (PagePosition::Prefix(found), Some(prefix)) = (&place, &filter.prefix)
                && first_match(prefix, &row).is_some_and(|first| *first < *found.text)
            {
                continue;
            }
            // A renamed task can be found both in memory and in the database.
            if !seen.insert((row.id.clone(), row.serial)) {
                continue;
            }
            let row = match live.get(&row.id) {
                Some(live) if live.serial == row.serial => live.clone(),
                // The row is of an earlier task with this id.
                Some(live) if live.serial > row.serial => continue,
                // Upholds S19: history does not have the deletion yet.
                _ if deleted.contains(&row.id) || unstored.rejected.contains(&row.id) => continue,
                _ if row.status.is_terminal() => row,
                // The task left memory after the page was read, so its last row is stored by now. A
                // later incarnation has its own position in the list.
                _ => match history.task(&row.id).await {
                    Ok(Some(last)) if last.serial == row.serial => last,
                    Ok(_) => continue,
                    Err(away) => {
                        self.history_failed(&away);
                        return Ok(None);
                    }
                },
            };
            if filter.matches(&row.summary()) {
                shown.push((place, row));
            }
        }
        Ok(Some(shown))
    }
}

/// Refuses other filters or a sort order with `prefix`, which has its own index and order.
fn check_prefix(request: &v1::ListTasksRequest) -> Result<(), ApiError> {
    let v1::ListTasksRequest { status, r#type, queue, name, owner, order_by, .. } = request;
    let alone = status.is_empty()
        && request.tag.is_empty()
        && [r#type, queue, name, owner, order_by].iter().all(|word| word.is_empty())
        && request.created_after.or(request.created_before).is_none();
    if request.prefix.is_empty() || alone || request.recurring || request.failing {
        return Ok(());
    }
    let detail = "cannot be combined with other filters or a sort order";
    Err(ApiError::invalid(
        "prefix",
        detail,
        "omit the other filters and the sort order, or add `recurring`",
    ))
}
