//! Retries or deletes many finished tasks with one read of the history database.
//!
//! [`Api::mutate`] reads a task's row after the leader has asked for it (P8.5). Here the rows are sent
//! at once, and the leader ignores those of tasks in memory. A task that needs anything more is left
//! to the single operation.

use std::collections::BTreeMap;

use dtask_client::api::{ApiError, Reason};
use dtask_core::api::{ArchivedTask, Mutation, Request};
use dtask_core::spec::role::Role;
use dtask_core::spec::workflows::steps;
use dtask_core::state::RerunKind;
use dtask_proto::v1::{self, Act};
use futures_util::future::join_all;

use crate::convert::views::is_schedule;
use crate::service::replies::{Mutated, TaskPage};
use crate::service::{Api, NotServed};

/// What a batch did with one task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Batched {
    Done,
    /// The task has changed since it was selected, and was left alone.
    Changed,
    /// The action was not applied.
    Skipped,
    /// The action may have been applied.
    Unknown,
}

impl Api {
    /// Returns one result for each task, in order.
    pub(super) async fn act_on_finished(
        &self,
        request: &v1::ActOnTasksRequest,
        tasks: &[v1::Task],
    ) -> Vec<Batched> {
        let plain = tasks.iter().filter(|task| mutation(request, task, None).is_some());
        let ids = Vec::from_iter(plain.map(|task| task.id.as_str().into()));
        let was_live = self.tasks_in_memory(ids.clone()).await;
        let mut rows = self.archived_rows(ids.clone()).await.unwrap_or_default();
        // A search can take seconds, in which a task can have run again.
        let Some((was_live, live)) = was_live.zip(self.tasks_in_memory(ids).await) else {
            return vec![Batched::Skipped; tasks.len()];
        };
        let send = async |task: &v1::Task, past: Option<Box<ArchivedTask>>| {
            let selected = Some((task.incarnation, task.runs_count));
            let stored = past.as_ref().map(|it| (it.view.serial, it.view.runs_count));
            if stored.max(live.get(&*task.id).copied()) > selected {
                return Batched::Changed;
            }
            // A row that was read while its task was in memory is useless. The leader ignores it, or,
            // if the task has left since, writes a command that `apply` must refuse.
            let is_usable = stored == selected && !was_live.contains_key(&*task.id);
            let past = past.filter(|it| is_usable && it.view.status.is_terminal());
            let Some(mutation) = mutation(request, task, past) else { return Batched::Skipped };
            match self.ask(Request::Mutate(mutation)).await {
                Ok(Mutated::Task(_) | Mutated::Repeated { .. }) => Batched::Done,
                Err(NotServed::Refused(error)) if error.is(Reason::OutcomeUnknown) => {
                    Batched::Unknown
                }
                Ok(Mutated::NotLive { .. }) | Err(_) => Batched::Skipped,
            }
        };
        join_all(tasks.iter().map(|task| send(task, rows.remove(&*task.id)))).await
    }

    /// Whether a finished task has run again, or has been replaced, since it was selected.
    pub(super) async fn has_changed(&self, act: Act, task: &v1::Task) -> Result<bool, ApiError> {
        if !matches!(act, Act::Retry | Act::Delete | Act::Erase) || task.finished_at.is_none() {
            return Ok(false);
        }
        match self.read_task(&task.id, false).await {
            Ok(now) => Ok((now.serial, now.runs_count) > (task.incarnation, task.runs_count)),
            // The action reports that the task is gone.
            Err(error) if error.is(Reason::NotFound) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// The serial and the number of runs of those tasks that this node has in memory, by id.
    async fn tasks_in_memory(&self, ids: Vec<Box<str>>) -> Option<BTreeMap<Box<str>, (u64, u32)>> {
        let (limit, ids, filter) = (ids.len() as u32, Some(ids), Box::default());
        let live = self.ask_local(Request::Tasks { ids, filter, cursor: 0, limit, stale: true });
        let TaskPage { tasks, .. } = live.await.ok()?;
        Some(tasks.into_iter().map(|it| (it.id, (it.serial, it.runs_count))).collect())
    }

    /// The stored rows of those tasks that have small payloads, by id.
    async fn archived_rows(
        &self,
        ids: Vec<Box<str>>,
    ) -> Option<BTreeMap<Box<str>, Box<ArchivedTask>>> {
        if ids.is_empty() {
            return None;
        }
        let history = self.verified_history().await.ok()??;
        // No task has the empty id, so the reply says how many tasks have left memory. `apply` refuses
        // the row of one that leaves later.
        let position = self.ask_local(Request::Task { id: "".into(), stale: true }).await;
        let Ok(Mutated::NotLive { stored, ended }) = position else { return None };
        let rows = history.small_tasks(ids, stored).await.ok()?;
        // The next request waits for history, which can store the previous page beside this one.
        self.want_history(self.local_view().await.ok()?.changes).await;
        let rows = rows.into_iter().map(|view| {
            (view.id.clone(), Box::new(ArchivedTask { view, as_of: ended, before_gap: false }))
        });
        Some(rows.collect())
    }
}

/// The mutation for a task, unless it needs more than its own row.
fn mutation(
    request: &v1::ActOnTasksRequest,
    task: &v1::Task,
    past: Option<Box<ArchivedTask>>,
) -> Option<Mutation> {
    let id = task.finished_at.map(|_| task.id.as_str().into())?;
    let is_plain = task.runs_count <= 1
        && !is_schedule(task)
        && task.r#type != steps::KIND
        && task.after_task.is_empty()
        && !task.durable
        && Role::of(&task.id) != Role::Compensation;
    match request.act() {
        Act::Delete => Some(Mutation::Delete { id, cancel: request.cancel, past }),
        Act::Retry if is_plain => Some(Mutation::Trigger {
            id,
            kind: RerunKind::RetryLatest,
            ignore_overlap: false,
            payload: None,
            upstreams: Default::default(),
            request: Some(request_id(request, task).into()),
            retry: request.retry,
            past,
            stored_run: None,
        }),
        Act::Unspecified | Act::Erase | Act::Retry | Act::Cancel | Act::Pause | Act::Resume => None,
    }
}

/// The idempotency key for one task. A new task with the same id must not be mistaken for one that
/// was already handled.
pub(super) fn request_id(request: &v1::ActOnTasksRequest, task: &v1::Task) -> String {
    // Concurrent bulk retries share the key of a run, because one could otherwise repeat a task that
    // the other has just made succeed. `as_of` keeps a resend from selecting the new run.
    if request.act() == Act::Retry && request.as_of.is_some() && !is_schedule(task) {
        // A caller in a namespace can use only its keys, and other callers use the task's.
        let names = [&request.request_id, &task.id].into_iter();
        let namespace = names.filter_map(|it| Some(&it[..=it.find('/')?])).next().unwrap_or("");
        return format!("{namespace}dtask-retry.{:x}.{}", task.incarnation, task.runs_count);
    }
    format!("{}.{:x}", request.request_id, task.incarnation)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operators_inside_and_outside_a_namespace_share_the_key_of_a_retry() {
        let task = v1::Task { id: "shop/pay-7".into(), runs_count: 1, ..Default::default() };
        let keys = ["shop/mine", "theirs"].map(|key| {
            let (act, as_of) = (Act::Retry.into(), Some(1));
            let request =
                v1::ActOnTasksRequest { act, as_of, request_id: key.into(), ..Default::default() };
            request_id(&request, &task)
        });
        assert_eq!(keys, ["shop/dtask-retry.0.1"; 2]);
    }
}
