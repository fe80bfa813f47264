//! Groups failed attempts by error message, because many failures often share a cause.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dtask_client::api::ApiError;
use dtask_core::spec::AttemptOutcome;
use dtask_core::time::Timestamp;
use dtask_history::read::ExecutionQuery;
use dtask_proto::v1;
use tokio::time::Instant;

use crate::convert::error_group;
use crate::service::Api;
use crate::service::page::{PAGE_MAX, PageSize};
use crate::service::search::{OpenedRange, in_range};

/// A request reads no further page of attempts after this time.
const WORK_MAX: Duration = Duration::from_secs(4);
/// The most groups of a response. Once it is large, the smaller groups name only one task.
const GROUPS_MAX: usize = 1_000;
/// The most tasks, types, queues or workers that a group names.
const NAMED_MAX: usize = 20;
const FAILED: [AttemptOutcome; 3] =
    [AttemptOutcome::Failed, AttemptOutcome::TimedOut, AttemptOutcome::Lost];

/// The groups by their ids, each with the incarnations of its tasks.
type Groups = BTreeMap<String, (v1::ErrorGroup, BTreeSet<u64>)>;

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
            worker: given(&request.worker),
            newest_first: true,
            limit: PAGE_MAX,
            ..ExecutionQuery::default()
        };
        let time = |micros: Option<i64>| micros.map(Timestamp::from_micros);
        let span = OpenedRange { from: time(request.from), to: time(request.to) };
        let mut rest =
            self.rows_or_partial(in_range(history, &query, span).await.map(Some), &mut partial);
        let (mut groups, mut looked_at, begun) = (Groups::new(), 0, Instant::now());
        'pages: while let Some(query) = rest.take_if(|_| begun.elapsed() < WORK_MAX) {
            let rows = self.rows_or_partial(history.executions(query.clone()).await, &mut partial);
            let before = rows.get(PAGE_MAX as usize - 1).map(|last| last.view.token);
            let ids = rows.iter().map(|row| &*row.task_id).collect();
            let labels = self.labels(history, ids, &mut partial).await;
            for row in rows {
                let (incarnation, failure) = (row.incarnation, labels.execution(row));
                if !request.r#type.is_empty() && failure.r#type != request.r#type {
                    continue;
                }
                if !count(&mut groups, incarnation, failure) {
                    rest = Some(query);
                    break 'pages;
                }
                looked_at += 1;
            }
            rest = before.map(|_| ExecutionQuery { before, ..query });
            self.take_turn().await;
        }
        let mut errors: Vec<_> = groups.into_values().map(|(group, _)| group).collect();
        errors.sort_by_key(|group| std::cmp::Reverse((group.count, group.last_at)));
        let mut size = PageSize::default();
        for group in errors.iter_mut().filter_map(|group| size.add(group).then_some(group)) {
            group.tasks.truncate(1);
            for names in
                [&mut group.task_ids, &mut group.types, &mut group.queues, &mut group.workers]
            {
                names.truncate(1);
            }
        }
        Ok(v1::ListErrorsResponse { looked_at, more: rest.is_some(), errors, partial })
    }
}

/// Counts a failed attempt. They must arrive newest first. Returns false if there is no room.
fn count(groups: &mut Groups, incarnation: u64, failure: v1::Execution) -> bool {
    let error = error_group::headline(&failure);
    let id = error_group::id(&error);
    if groups.len() >= GROUPS_MAX && !groups.contains_key(&id) {
        return false;
    }
    let (group, tasks) = groups.entry(id).or_insert_with_key(|id| {
        let (id, last_at, latest_execution) = (id.clone(), failure.opened_at, failure.id);
        (
            v1::ErrorGroup { id, error, last_at, latest_execution, ..Default::default() },
            BTreeSet::new(),
        )
    });
    group.task_count += u32::from(tasks.insert(incarnation));
    add(group, failure);
    true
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
