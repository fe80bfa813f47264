//! Lists the latest runs of given tasks, and the unsuccessful runs of all tasks.

use std::collections::BTreeMap;

use dtask_client::api::{ApiError, Reason};
use dtask_core::id::RunNumber;
use dtask_core::state::outbox::RunRow;
use dtask_core::state::view::{RunView, TaskStatus};
use dtask_core::time::Timestamp;
use dtask_history::read::{BadRunQuery, RunPosition};
use dtask_proto::v1;
use futures_util::future::join_all;
use tonic::Code;

use crate::convert::spec::statuses;
use crate::convert::views;
use crate::service::page::{PagePosition, cut};
use crate::service::{Api, page};

const TASKS_MAX: usize = 100;
/// How many runs of each task are returned by default.
const LATEST_DEFAULT: u32 = 20;
const LATEST_MAX: u32 = 100;
const UNSUCCESSFUL: [TaskStatus; 3] =
    [TaskStatus::Failed, TaskStatus::Cancelled, TaskStatus::Skipped];

/// One task's runs, by incarnation and run number.
type RunsByNumber = BTreeMap<(u64, RunNumber), RunView>;

impl Api {
    /// The latest runs of some tasks, read with one query however many tasks there are.
    pub(in crate::service) async fn latest_runs(
        &self,
        request: v1::LatestRunsRequest,
    ) -> Result<v1::LatestRunsResponse, ApiError> {
        let latest = request.latest.unwrap_or(LATEST_DEFAULT);
        if latest > LATEST_MAX {
            let detail = format!("too many runs ({latest})");
            return Err(ApiError::invalid("latest", detail, format!("use at most {LATEST_MAX}")));
        }
        let mut ids: Vec<Box<str>> = request.task_id.iter().map(|id| id.as_str().into()).collect();
        ids.sort_unstable();
        ids.dedup();
        if ids.is_empty() || ids.len() > TASKS_MAX {
            let detail = format!("invalid number of tasks ({})", ids.len());
            return Err(ApiError::invalid(
                "task_id",
                detail,
                format!("specify 1 to {TASKS_MAX} tasks"),
            ));
        }
        // Read memory first: a run that has left it is stored by the time the database is read.
        let live = join_all(ids.iter().map(|id| self.live(id, request.stale))).await;
        let (history, mut partial) = self.synced_history(request.stale).await?;
        let stored = match history {
            Some(history) => {
                self.rows_or_partial(history.latest_runs(ids.clone(), latest).await, &mut partial)
            }
            None => Vec::new(),
        };
        let mut strips: BTreeMap<Box<str>, RunsByNumber> =
            ids.iter().map(|id| (id.clone(), RunsByNumber::new())).collect();
        for RunRow { task_id, incarnation, view, .. } in stored {
            strips.entry(task_id).or_default().insert((incarnation, view.run), view);
        }
        for (id, live) in ids.iter().zip(live) {
            let Some(live) = live? else { continue };
            let serial = live.task.serial;
            let strip = strips.entry(id.clone()).or_default();
            // Drop the runs of an earlier task with this id.
            strip.retain(|(incarnation, _), _| *incarnation == serial);
            strip.extend(live.runs.into_iter().map(|run| ((serial, run.run), run)));
        }
        let bare: Vec<Box<str>> =
            strips.iter().filter(|(_, strip)| strip.is_empty()).map(|(id, _)| id.clone()).collect();
        let only = join_all(bare.iter().map(|id| self.only_run(id))).await;
        for (id, only) in bare.iter().zip(only) {
            match only {
                Ok(Some(run)) => {
                    strips.entry(id.clone()).or_default().insert((0, run.run), run);
                }
                Ok(None) => {}
                Err(error) if error.code() == Code::NotFound => {}
                // The task has left memory, and the database is unavailable.
                Err(error) if error.code() == Code::Unavailable => partial = true,
                Err(error) if error.is(Reason::HistoryGap) => partial = true,
                Err(error) => return Err(error),
            }
        }
        let runs = strips.into_iter().map(|(id, strip)| {
            let early = strip.len().saturating_sub(latest as usize);
            let runs = strip.into_values().skip(early).map(|run| views::run(&id, run)).collect();
            (id.into(), v1::Runs { runs })
        });
        Ok(v1::LatestRunsResponse { runs: runs.collect(), partial })
    }

    /// A page of failed, cancelled and skipped runs.
    pub(in crate::service) async fn bad_runs(
        &self,
        mut request: v1::ListBadRunsRequest,
    ) -> Result<v1::ListBadRunsResponse, ApiError> {
        let limit = page::size(request.page_size)?;
        let token = std::mem::take(&mut request.page_token);
        let (from, to) = (request.from.take(), request.to.take());
        request.page_size = None;
        let fingerprint = page::fingerprint(&request);
        let after = match PagePosition::read(&token, fingerprint)? {
            Some(PagePosition::AnyRun(occasion)) => Some(occasion),
            Some(_) | None => None,
        };
        let query = BadRunQuery {
            statuses: status_filter(&request.status)?,
            from: from.map(Timestamp::from_micros),
            to: to.map(Timestamp::from_micros),
            after,
            limit: limit + 1,
        };
        let (history, mut partial) = self.synced_history(request.stale).await?;
        let Some(history) = history else {
            return if partial {
                Ok(v1::ListBadRunsResponse { partial, ..Default::default() })
            } else {
                Err(ApiError::no_history())
            };
        };
        // A finished run never changes, so memory has nothing newer.
        let rows = self.rows_or_partial(history.bad_runs(query).await, &mut partial);
        let (rows, next) = cut(rows, limit, |row| {
            PagePosition::AnyRun(RunPosition {
                scheduled_for: row.view.scheduled_for,
                task_id: row.task_id.clone(),
                incarnation: row.incarnation,
                run: row.view.run,
            })
        });
        let ids = rows.iter().map(|row| &*row.task_id).collect();
        let labels = self.labels(history, ids, &mut partial).await;
        let runs = rows.into_iter().map(|row| {
            let label = labels.of(&row.task_id, row.incarnation);
            v1::Run {
                task_name: label.map(|it| it.name.to_string()),
                r#type: label.map(|it| it.kind.to_string()),
                queue: label.map(|it| it.queue.to_string()),
                ..views::run(&row.task_id, row.view)
            }
        });
        Ok(v1::ListBadRunsResponse {
            runs: runs.collect(),
            next_page_token: next.map_or_else(String::new, |place| place.token(fingerprint)),
            partial,
        })
    }
}

/// Parses the status filter. An empty one means all unsuccessful statuses.
fn status_filter(numbers: &[i32]) -> Result<Vec<TaskStatus>, ApiError> {
    if numbers.is_empty() {
        return Ok(UNSUCCESSFUL.to_vec());
    }
    let statuses = statuses(numbers)?;
    if let Some(other) = statuses.iter().find(|status| !UNSUCCESSFUL.contains(status)) {
        let detail =
            format!("this list cannot be filtered by status {}", views::status_name(*other));
        let hint = "use failed, cancelled or skipped; to see all attempts, use /v1/executions";
        return Err(ApiError::invalid("status", detail, hint));
    }
    Ok(statuses)
}
