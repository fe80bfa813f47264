//! Counts the tasks of a list, by status.

use std::collections::{BTreeMap, BTreeSet};

use dtask_client::api::{ApiError, search};
use dtask_core::api::TaskFilter;
use dtask_core::state::view::TaskStatus;
use dtask_core::wire::task::status;
use dtask_history::read::{COUNT_TIME_MAX, HistoryRead, RejectedQuery};
use dtask_proto::v1;
use tokio::time::{Instant, timeout};

use crate::convert::spec;
use crate::service::Api;
use crate::service::page::PAGE_MAX;

/// The order of the response. [`Api::count_rows`] needs `Succeeded` to be last.
const STATUSES: [TaskStatus; 7] = [
    TaskStatus::Waiting,
    TaskStatus::Ready,
    TaskStatus::Running,
    TaskStatus::Failed,
    TaskStatus::Cancelled,
    TaskStatus::Skipped,
    TaskStatus::Succeeded,
];

impl Api {
    pub(super) async fn count_tasks(
        &self,
        request: v1::ListTasksRequest,
    ) -> Result<v1::ListTasksResponse, ApiError> {
        if !request.page_token.is_empty() {
            let hint = "omit the page token, because a count covers all pages";
            return Err(ApiError::invalid("page_token", "cannot be combined with `count`", hint));
        }
        let mut qualified = request.clone();
        self.qualify_filter(&mut qualified);
        let mut filter = spec::task_filter(&qualified)?;
        self.context.restrict_filter(&mut filter)?;
        let is_wanted =
            |it: &TaskStatus| filter.statuses.is_empty() || filter.statuses.contains(it);
        let statuses: Vec<TaskStatus> = STATUSES.into_iter().filter(is_wanted).collect();
        let is_indexed = !search::is_search(&request)
            && !filter.matches_only_schedules()
            && filter.prefix.is_none();
        if is_indexed
            && let (Some(history), false) = self.synced_history(request.stale).await?
            && history.rejected_rows(RejectedQuery::Tasks).await.is_ok_and(|it| it.is_empty())
        {
            return self.count_rows(history, &filter, &statuses).await;
        }
        self.count_pages(request, &statuses).await
    }

    /// Counts in one snapshot of a database that has every task. No index has the succeeded tasks,
    /// so the others are counted without them if that takes too long.
    async fn count_rows(
        &self,
        history: &dyn HistoryRead,
        filter: &TaskFilter,
        statuses: &[TaskStatus],
    ) -> Result<v1::ListTasksResponse, ApiError> {
        let (mut counted, mut counts) = (statuses, Vec::new());
        while !counted.is_empty() {
            let (filter, begun) =
                (TaskFilter { statuses: counted.to_vec(), ..filter.clone() }, Instant::now());
            match timeout(COUNT_TIME_MAX, history.count_tasks(filter)).await {
                Ok(Ok(found)) => {
                    counts = found;
                    break;
                }
                Ok(Err(away)) if begun.elapsed() < COUNT_TIME_MAX => {
                    return Err(self.history_failed(&away));
                }
                Ok(Err(_)) | Err(_) => {
                    counted = counted.strip_suffix(&[TaskStatus::Succeeded]).unwrap_or_default();
                }
            }
        }
        let of = |wanted: &TaskStatus| v1::StatusCount {
            status: status(*wanted).into(),
            count: counts.iter().find(|it| it.0 == *wanted).map_or(0, |it| it.1),
            exact: counted.contains(wanted),
        };
        let (counts, stopped) = (statuses.iter().map(of).collect(), counted != statuses);
        Ok(v1::ListTasksResponse { counts, stopped, ..Default::default() })
    }

    async fn count_pages(
        &self,
        request: v1::ListTasksRequest,
        statuses: &[TaskStatus],
    ) -> Result<v1::ListTasksResponse, ApiError> {
        let (page_size, view) = (Some(PAGE_MAX), v1::View::Brief.into());
        let mut rest = v1::ListTasksRequest { count: false, page_size, view, ..request };
        let (mut response, begun) = (v1::ListTasksResponse::default(), Instant::now());
        let mut counts: BTreeMap<i32, u64> = BTreeMap::new();
        let mut seen = BTreeSet::new();
        loop {
            let page = self.page_of_matches(rest.clone(), None).await?;
            // A list starts again in memory if the database fails.
            for task in page.tasks.iter().filter(|task| seen.insert(task.incarnation)) {
                *counts.entry(task.status).or_default() += 1;
            }
            response.partial |= page.partial;
            (response.searched, response.stopped) =
                (page.searched, !page.next_page_token.is_empty());
            if !response.stopped || begun.elapsed() > COUNT_TIME_MAX {
                break;
            }
            rest.page_token = page.next_page_token;
        }
        let exact = !response.partial && !response.stopped;
        let of = |status| v1::StatusCount {
            status,
            count: counts.get(&status).copied().unwrap_or(0),
            exact,
        };
        response.counts = statuses.iter().map(|it| of(status(*it).into())).collect();
        Ok(response)
    }
}
