//! Lists of a task's runs: the history database's rows, overlaid with the runs in memory (P8.7).

use std::collections::BTreeMap;

use dtask_client::api::ApiError;
use dtask_core::api::Request;
use dtask_core::id::RunNumber;
use dtask_core::state::RerunKind;
use dtask_core::state::view::{RunView, TaskView};
use dtask_core::time::Timestamp;
use dtask_history::read::{HistoryRead, HistoryUnavailable, RejectedQuery, RunQuery};
use dtask_proto::v1;

use super::stored::{RejectedRows, rejected};
use crate::convert::views;
use crate::service::page::{PagePosition, cut};
use crate::service::replies::LiveTask;
use crate::service::{Api, page};

impl Api {
    pub(in crate::service) async fn runs(
        &self,
        mut request: v1::ListRunsRequest,
    ) -> Result<v1::ListRunsResponse, ApiError> {
        let limit = page::size(request.page_size)?;
        let newest_first = page::newest_first(&request.order_by, "run", false)?;
        let token = std::mem::take(&mut request.page_token);
        request.page_size = None;
        // A relative time differs on each page, so the range is not part of the fingerprint.
        let [from, to] =
            [request.from.take(), request.to.take()].map(|at| at.map(Timestamp::from_micros));
        let in_range = |run: &RunView| {
            from.is_none_or(|from| run.scheduled_for >= from)
                && to.is_none_or(|to| run.scheduled_for < to)
        };
        let fingerprint = page::fingerprint(&request);
        let after = match PagePosition::read(&token, fingerprint)? {
            Some(PagePosition::Run(incarnation, run)) => Some((incarnation, run)),
            Some(_) | None => None,
        };
        let only = self.check_task_scope(&request.task_id).await?;
        let task_id: Box<str> = request.task_id.as_str().into();
        let live = self.live(&task_id, request.stale).await?;
        let query =
            RunQuery { task_id: task_id.clone(), newest_first, after, from, to, limit: limit + 1 };
        let (history, mut partial) = self.synced_history(request.stale).await?;
        let mut stored = match history {
            Some(history) => self.rows_or_partial(history.runs(query).await, &mut partial),
            None => Vec::new(),
        };
        stored.retain(|row| is_current_incarnation(row.incarnation, only, live.as_ref()));
        let of_task = RejectedQuery::OfTask { id: task_id.clone(), run: None };
        let losses = RejectedRows::new(match history {
            Some(history) => {
                self.rows_or_partial(history.rejected_rows(of_task).await, &mut partial)
            }
            None => Vec::new(),
        });
        partial |= !losses.is_empty();
        if live.is_none() {
            losses.check_task()?;
        }
        if live.is_none() && stored.is_empty() && after.is_none() {
            // A one-off task has no row in `runs`, so its only run is derived from the task.
            let only = self.only_run(&task_id).await?.filter(in_range);
            let runs = only.map(|run| views::run(&task_id, run)).into_iter().collect();
            return Ok(v1::ListRunsResponse { runs, next_page_token: String::new(), partial });
        }
        let beyond = |key, place| if newest_first { key < place } else { key > place };
        let mut rows: BTreeMap<(u64, RunNumber), RunView> = BTreeMap::new();
        let whole = stored.len() <= limit as usize;
        let last = stored.last().map(|row| (row.incarnation, row.view.run));
        rows.extend(stored.into_iter().map(|row| ((row.incarnation, row.view.run), row.view)));
        for (serial, run) in live.iter().flat_map(LiveTask::keyed_runs) {
            let key = (serial, run.run);
            let here = whole || last.is_some_and(|last| !beyond(key, last));
            if here && in_range(&run) && after.is_none_or(|after| beyond(key, after)) {
                rows.insert(key, run);
            }
        }
        let rows = in_order(rows, newest_first);
        let (mut rows, next) =
            cut(rows, limit, |((serial, run), _)| PagePosition::Run(*serial, *run));
        let is_live = |number| live.iter().flat_map(|live| &live.runs).any(|run| run.run == number);
        rows.retain(|((serial, run), _)| !losses.has_run(*serial, *run) || is_live(*run));
        for ((serial, _), run) in &mut rows {
            let added = add_lost_attempt(history, &task_id, *serial, run).await;
            partial |= added.is_err();
        }
        Ok(v1::ListRunsResponse {
            runs: rows.into_iter().map(|(_, run)| views::run(&task_id, run)).collect(),
            next_page_token: next.map_or_else(String::new, |place| place.token(fingerprint)),
            partial,
        })
    }

    /// One run of a task's latest incarnation. Its cost does not depend on the number of runs.
    pub async fn run(&self, task_id: &str, number: u32, stale: bool) -> Result<v1::Run, ApiError> {
        let task_id = &mut task_id.to_owned();
        self.qualify_id(task_id);
        let task_id = task_id.as_str();
        self.check_task_scope(task_id).await?;
        let number = RunNumber(number);
        let shown = |run| views::run(task_id, run);
        let completed = async |serial, mut run| {
            if lacks_attempt(&run) {
                let added = add_lost_attempt(self.history().await?, task_id, serial, &mut run);
                added.await.map_err(|away| self.history_failed(&away))?;
            }
            Ok::<_, ApiError>(shown(run))
        };
        let live = self.live(task_id, stale).await?;
        let found = live.iter().flat_map(LiveTask::keyed_runs).find(|(_, run)| run.run == number);
        if let Some((serial, run)) = found {
            return Ok(completed(serial, run.clone()).await.unwrap_or_else(|_| shown(run)));
        }
        let missing = || ApiError::not_found("this task's run", &number.to_string());
        let Some(history) = self.history().await? else { return Err(missing()) };
        self.catch_up(history, stale).await?;
        let losses = self.losses(history, task_id, Some(number)).await?;
        if live.is_none() {
            losses.check_task()?;
        }
        let read = async |newest_first, after| {
            let query = RunQuery {
                task_id: task_id.into(),
                newest_first,
                after,
                limit: 1,
                ..RunQuery::default()
            };
            let rows = history.runs(query).await.map_err(|away| self.history_failed(&away))?;
            Ok::<_, ApiError>(rows.into_iter().next())
        };
        let serial = match &live {
            Some(live) => Some(live.task.serial),
            None => read(true, None).await?.map(|newest| newest.incarnation),
        };
        let Some(serial) = serial else {
            // A one-off task has no row in `runs`.
            let only = self.only_run(task_id).await?.filter(|run| run.run == number);
            return only.map(shown).ok_or_else(missing);
        };
        if losses.has_run(serial, number) {
            return Err(rejected("this run"));
        }
        let before = (serial, RunNumber(number.0.saturating_sub(1)));
        let row = read(false, Some(before)).await?;
        let row = row.filter(|row| (row.incarnation, row.view.run) == (serial, number));
        if row.is_none() {
            losses.check_task()?;
        }
        completed(serial, row.ok_or_else(missing)?.view).await
    }

    /// The only run of a one-off task that has left memory, built from its row and latest attempt.
    pub(in crate::service) async fn only_run(
        &self,
        task_id: &str,
    ) -> Result<Option<RunView>, ApiError> {
        let task = self.stored(task_id).await?;
        let Some(mut run) = task.last_run else { return Ok(None) };
        run.finished_at = task.finished_at;
        if let Some(history) = self.history().await? {
            let latest = history.latest_execution(task_id, None).await;
            let latest = latest.map_err(|away| self.history_failed(&away))?;
            let latest = latest.filter(|row| row.incarnation == task.serial);
            // If the latest attempt's row was rejected, the run is shown without an execution.
            let losses = self.losses(history, task_id, None).await?;
            let latest = latest.filter(|row| losses.check_latest(Some(row.view.token)).is_ok());
            run.token = latest.as_ref().map(|row| row.view.token);
            run.started_at = latest.map(|row| row.view.opened_at);
        }
        Ok(Some(run))
    }

    /// The history database after waiting for it to catch up, and whether rows may be missing
    /// because it is unavailable or behind. Without a database, nothing counts as missing.
    pub(in crate::service) async fn synced_history(
        &self,
        stale: bool,
    ) -> Result<(Option<&dyn HistoryRead>, bool), ApiError> {
        match self.history().await {
            Ok(Some(history)) => {
                let level = self.catch_up(history, stale).await?;
                Ok((Some(history), !level))
            }
            Ok(None) => Ok((None, false)),
            Err(_) => Ok((None, true)),
        }
    }

    /// Unwraps a history read. If it failed, this sets `partial` and returns no rows.
    pub(in crate::service) fn rows_or_partial<T: Default>(
        &self,
        read: Result<T, HistoryUnavailable>,
        partial: &mut bool,
    ) -> T {
        read.unwrap_or_else(|away| {
            self.history_failed(&away);
            *partial = true;
            T::default()
        })
    }

    /// A task's data in memory, or `None` if it is not there.
    pub(in crate::service) async fn live(
        &self,
        id: &str,
        stale: bool,
    ) -> Result<Option<LiveTask>, ApiError> {
        self.ask_local(Request::Attempts { id: id.into(), with_output: None, stale }).await
    }
}

impl LiveTask {
    fn keyed_runs(&self) -> Vec<(u64, RunView)> {
        self.runs.iter().map(|run| (self.task.serial, run.clone())).collect()
    }
}

/// Whether a row belongs to the right incarnation. Until history has a new task's row, it returns
/// the rows of an earlier task with the same id.
pub(super) fn is_current_incarnation(
    incarnation: u64,
    only: Option<u64>,
    live: Option<&LiveTask>,
) -> bool {
    only.or(live.map(|live| live.task.serial)).is_none_or(|serial| serial == incarnation)
}

pub(super) fn in_order<K, V>(rows: BTreeMap<K, V>, newest_first: bool) -> Vec<(K, V)> {
    let mut rows: Vec<_> = rows.into_iter().collect();
    if newest_first {
        rows.reverse();
    }
    rows
}

/// When a one-off task gets a second run, its first one becomes a row of its own. If that run's
/// attempt has left memory by then, the row does not name it.
fn lacks_attempt(run: &RunView) -> bool {
    run.run == RunNumber(1)
        && run.attempts > 0
        && run.status.fate(&run.reason).is_some()
        && run.started_at.is_none()
}

async fn add_lost_attempt(
    history: Option<&dyn HistoryRead>,
    task_id: &str,
    serial: u64,
    run: &mut RunView,
) -> Result<(), HistoryUnavailable> {
    let Some(history) = history.filter(|_| lacks_attempt(run)) else { return Ok(()) };
    let latest = history.latest_execution(task_id, Some(run.run)).await?;
    if let Some(row) = latest.filter(|row| row.incarnation == serial) {
        (run.token, run.started_at) = (Some(row.view.token), Some(row.view.opened_at));
    }
    Ok(())
}

/// The run that a retry repeats.
pub(in crate::service) const fn repeated_run(task: &TaskView, kind: RerunKind) -> RunNumber {
    match kind {
        RerunKind::Retry(run) => run,
        RerunKind::RetryLatest | RerunKind::Trigger => RunNumber(task.runs_count),
    }
}
