//! Adds live tasks to a page of the history database when the database lacks their rows: it is
//! behind, for example on a full disk, or it rejected them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};

use dtask_client::api::ApiError;
use dtask_core::api::{Request, TaskFilter};
use dtask_core::state::view::TaskView;
use dtask_history::read::{HistoryRead, RejectedQuery};
use tokio::time::Instant;

use super::scan::{ListParams, SCAN_MAX, SCAN_STEP};
use crate::service::Api;
use crate::service::replies::TaskPage;

/// The tasks for which a page of the database cannot be trusted.
#[derive(Debug)]
pub(super) struct HistoryShortfall {
    /// The database lacks recent changes, so any live task can be missing.
    pub(super) behind: bool,
    /// Ids of the tasks whose latest row the database rejected.
    pub(super) rejected: BTreeSet<Box<str>>,
    /// [`Api::add_unstored`] ran out of time, so even unfinished tasks can be missing.
    pub(super) scan_timed_out: AtomicBool,
}

impl Api {
    /// Finds the tasks that the database lacks. `None` when it cannot be read.
    pub(super) async fn unstored(
        &self,
        history: &dyn HistoryRead,
        behind: bool,
    ) -> Option<HistoryShortfall> {
        let losses = history.rejected_rows(RejectedQuery::Tasks).await;
        let losses = losses.map_err(|away| self.history_failed(&away)).ok()?;
        Some(HistoryShortfall {
            behind,
            rejected: losses.into_iter().map(|loss| loss.task_id).collect(),
            scan_timed_out: AtomicBool::new(false),
        })
    }

    /// Merges the live tasks that the database may lack into `rows`, and keeps one row more than a page.
    /// `key` gives a task's position in the list, or `None` if it belongs to an earlier page. `narrow`
    /// restricts the filter to the page, given its last row so far, so that the node copies fewer tasks.
    pub(super) async fn add_unstored<K: Ord + Send>(
        &self,
        rows: Vec<(K, TaskView)>,
        unstored: &HistoryShortfall,
        walk: &ListParams,
        key: impl Fn(&TaskView) -> Option<K> + Send,
        narrow: impl Fn(&mut TaskFilter, Option<&TaskView>) + Send,
    ) -> Result<Vec<(K, TaskView)>, ApiError> {
        if !unstored.behind && unstored.rejected.is_empty() {
            return Ok(rows);
        }
        let mut rows: BTreeMap<K, TaskView> = rows.into_iter().collect();
        let ids = (!unstored.behind).then(|| Vec::from_iter(unstored.rejected.iter().cloned()));
        let (mut next, begun) = (Some(0), Instant::now());
        // Tasks in memory are unordered, so each page scans them all.
        while let Some(cursor) = next.filter(|_| begun.elapsed() <= SCAN_MAX) {
            let mut filter = Box::new(walk.filter.clone());
            narrow(
                &mut filter,
                rows.values().next_back().filter(|_| rows.len() > walk.limit as usize),
            );
            let (ids, limit) = (ids.clone(), SCAN_STEP);
            let request = Request::Tasks { ids, filter, cursor, limit, stale: true };
            let page: TaskPage = self.ask_local(request).await?;
            next = page.next;
            for task in page.tasks.into_iter().filter(|task| walk.filter.matches(&task.summary())) {
                rows.extend(key(&task).map(|key| (key, task)));
                if rows.len() > walk.limit as usize + 1 {
                    rows.pop_last();
                }
            }
        }
        unstored.scan_timed_out.store(next.is_some(), Ordering::Relaxed);
        Ok(rows.into_iter().collect())
    }
}
