//! Retries or deletes many finished tasks with one read of the history database.
//!
//! Each task goes through the same steps as in [`Api::mutate`] (P8.5), but the tasks take each step
//! together. A task that needs anything more is left to the single operation.

use std::collections::{BTreeMap, BTreeSet};

use dtask_client::api::Reason;
use dtask_core::api::{ArchivedTask, Mutation, Request};
use dtask_core::spec::steps;
use dtask_core::state::RerunKind;
use dtask_proto::v1::{self, Act};
use futures_util::future::join_all;

use super::bulk::needs_finishing;
use crate::convert::views::is_schedule;
use crate::service::replies::Mutated;
use crate::service::{Api, NotServed};

/// What a batch did with one task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Batched {
    Done,
    /// The task has changed since it was selected, and was left alone.
    Changed,
    /// The task is not in memory. This is the state between the two steps.
    NotLive {
        stored: u64,
        ended: u64,
    },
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
        if request.act() == Act::Erase {
            let is_covered = erased_with_workflow(tasks);
            return tasks
                .iter()
                .map(|it| if is_covered(&it.id) { Batched::Done } else { Batched::Skipped })
                .collect();
        }
        let send = async |task: &v1::Task, past| {
            let Some(mutation) = mutation(request, task, past) else { return Batched::Skipped };
            match self.ask(Request::Mutate(mutation)).await {
                Ok(Mutated::Task(_) | Mutated::Repeated { .. }) => Batched::Done,
                Ok(Mutated::NotLive { stored, ended }) => Batched::NotLive { stored, ended },
                Err(NotServed::Refused(error)) if error.is(Reason::OutcomeUnknown) => {
                    Batched::Unknown
                }
                Err(_) => Batched::Skipped,
            }
        };
        let first = join_all(tasks.iter().map(|task| send(task, None))).await;
        let (mut ids, mut through) = (Vec::new(), 0);
        for (task, result) in tasks.iter().zip(&first) {
            if let Batched::NotLive { stored, .. } = result {
                ids.push(task.id.as_str().into());
                through = through.max(*stored);
            }
        }
        let rows = match self.verified_history().await {
            Ok(Some(history)) if !ids.is_empty() => history.small_tasks(ids, through).await,
            Ok(_) | Err(_) => return first,
        };
        let mut rows: BTreeMap<_, _> =
            rows.into_iter().flatten().map(|it| (it.id.clone(), it)).collect();
        let second = tasks.iter().zip(first).map(|(task, result)| {
            let row = rows.remove(&*task.id).filter(|row| row.status.is_terminal());
            let send = &send;
            async move {
                match (result, row) {
                    (Batched::NotLive { .. }, Some(view))
                        if (view.serial, view.runs_count)
                            != (task.incarnation, task.runs_count) =>
                    {
                        Batched::Changed
                    }
                    (Batched::NotLive { ended, .. }, Some(view)) => {
                        let past = ArchivedTask { view, as_of: ended, before_gap: false };
                        send(task, Some(Box::new(past))).await
                    }
                    (result, _) => result,
                }
            }
        });
        join_all(second).await
    }
}

/// Tells whether an id is that of a step whose workflow is among `tasks`, and is erased with it.
pub(super) fn erased_with_workflow(tasks: &[v1::Task]) -> impl Fn(&str) -> bool + use<> {
    let erasable = tasks.iter().filter(|task| needs_finishing(Act::Erase, task).is_none());
    let ids = BTreeSet::from_iter(erasable.map(|task| task.id.clone()));
    move |id| steps::parse_id(id).is_some_and(|(workflow, _)| ids.contains(workflow))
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
        && task.after_task.is_empty();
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
    format!("{}.{:x}", request.request_id, task.incarnation)
}
