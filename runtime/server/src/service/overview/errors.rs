//! Groups recent failed attempts by error message, because many failures often share a cause.

use std::collections::BTreeMap;

use dtask_client::api::ApiError;
use dtask_core::api::pattern;
use dtask_core::spec::AttemptOutcome;
use dtask_core::time::Timestamp;
use dtask_history::read::ExecutionQuery;
use dtask_proto::v1;

use crate::convert::failure_text;
use crate::service::Api;
use crate::service::reads::search::{OpenedRange, SearchResult, search_attempts};

/// The most failed attempts that one request examines.
const ATTEMPTS_MAX: usize = 1_000;
/// The most tasks, types, queues or workers that a group names.
const NAMED_MAX: usize = 20;
const FAILED: [AttemptOutcome; 3] =
    [AttemptOutcome::Failed, AttemptOutcome::TimedOut, AttemptOutcome::Lost];

impl Api {
    pub(in crate::service) async fn errors(
        &self,
        request: v1::ListErrorsRequest,
    ) -> Result<v1::ListErrorsResponse, ApiError> {
        let (history, mut partial) = self.synced_history(request.stale).await?;
        let Some(history) = history else {
            return if partial {
                Ok(v1::ListErrorsResponse { partial, ..Default::default() })
            } else {
                Err(ApiError::no_history())
            };
        };
        let given = |text: &str| (!text.is_empty()).then(|| text.into());
        let query = ExecutionQuery {
            outcomes: FAILED.map(Some).to_vec(),
            queue: given(&request.queue),
            kind: given(&request.r#type),
            worker: given(&request.worker),
            newest_first: true,
            limit: ATTEMPTS_MAX as u32 + 1,
            ..ExecutionQuery::default()
        };
        let time = |micros: Option<i64>| micros.map(Timestamp::from_micros);
        let span = OpenedRange { from: time(request.from), to: time(request.to) };
        let SearchResult { mut rows, stopped_at } =
            self.rows_or_partial(search_attempts(history, &query, span).await, &mut partial);
        let more = rows.len() > ATTEMPTS_MAX || stopped_at.is_some();
        rows.truncate(ATTEMPTS_MAX);
        let looked_at = rows.len() as u32;
        let ids = rows.iter().map(|row| &*row.task_id).collect();
        let labels = self.labels(history, ids, &mut partial).await;
        let errors = groups(rows.into_iter().map(|row| labels.execution(row)));
        Ok(v1::ListErrorsResponse { looked_at, more, errors, partial })
    }
}

/// Groups failed attempts, which arrive newest first. The largest group comes first.
fn groups(failures: impl Iterator<Item = v1::Execution>) -> Vec<v1::ErrorGroup> {
    let mut groups: BTreeMap<String, v1::ErrorGroup> = BTreeMap::new();
    for failure in failures {
        let message = failure_text(&failure);
        let error = match message.lines().find(|line| !line.trim().is_empty()) {
            Some(line) => line.trim(),
            None if failure.status() == v1::ExecutionStatus::Lost => "the worker was lost",
            None if failure.status() == v1::ExecutionStatus::TimedOut => "timed out",
            None => "failed without an error message",
        };
        let group = groups.entry(pattern(error)).or_insert_with(|| v1::ErrorGroup {
            error: error.to_owned(),
            last_at: failure.opened_at,
            latest_execution: failure.id,
            ..v1::ErrorGroup::default()
        });
        add(group, failure);
    }
    let mut groups: Vec<_> = groups.into_values().collect();
    groups.sort_by_key(|group| std::cmp::Reverse((group.count, group.last_at)));
    groups
}

/// Adds an attempt that is older than the others in the group.
fn add(group: &mut v1::ErrorGroup, failure: v1::Execution) {
    let v1::Execution { task_id, task_name, r#type, queue, worker_id, opened_at, .. } = failure;
    group.count += 1;
    group.first_at = opened_at;
    for (names, name) in [
        (&mut group.types, &r#type),
        (&mut group.queues, &queue),
        (&mut group.workers, &worker_id),
        (&mut group.task_ids, &task_id),
    ] {
        if names.len() < NAMED_MAX && !name.is_empty() && !names.contains(name) {
            names.push(name.clone());
        }
    }
    if let Some(task) = group.tasks.iter_mut().find(|task| task.id == task_id) {
        task.since = opened_at;
    } else if group.tasks.len() < NAMED_MAX {
        let since = opened_at;
        group.tasks.push(v1::AffectedTask { id: task_id, name: task_name, r#type, queue, since });
    }
}
