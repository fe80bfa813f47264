//! Erases a task's data: commits a request, and deletes the task. History then carries the request
//! out (P17.17). In this order, a filter finds a task again whose erasing was interrupted.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dtask_client::api::{ApiError, Reason};
use dtask_core::api::{Mutation, Request, TroubleKind};
use dtask_core::id::Serial;
use dtask_core::spec::role::{self, Role};
use dtask_core::spec::workflows::steps;
use dtask_proto::v1::{self, Act, TaskStatus};
use tokio::time::{Instant, sleep};
use tonic::Code;

use super::selection::{needs_finishing, owner_of};
use crate::edge::authz::out_of_scope;
use crate::service::replies::{Applied, Troubles};
use crate::service::{Api, NotServed, op};

/// How long a request waits until the data is gone, and how often it looks.
const WAIT_MAX: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(50);

/// The tasks that a request erases, on any of its pages. Their steps, children and
/// compensations are erased with them.
#[derive(Default)]
pub(super) struct ErasedWorkflows(BTreeSet<String>);

impl ErasedWorkflows {
    pub(super) fn add(&mut self, act: Act, tasks: &[v1::Task]) {
        // A deleted task has no type.
        let may_have_steps =
            |it: &&v1::Task| it.broadcast || it.durable || ["", steps::KIND].contains(&&*it.r#type);
        let erased =
            tasks.iter().filter(|it| act == Act::Erase && needs_finishing(act, it).is_none());
        self.0.extend(erased.filter(may_have_steps).map(|task| task.id.clone()));
    }

    pub(super) fn remove(&mut self, id: &str) {
        self.0.remove(id);
    }

    pub(super) fn has_step(&self, id: &str) -> bool {
        holder_of_copy(id).is_some_and(|workflow| self.0.contains(workflow))
    }
}

/// The task that has a copy of the payload or the result of the task `id`, or whose descendant has.
fn holder_of_copy(id: &str) -> Option<&str> {
    owner_of(id).or_else(|| (Role::of(id) == Role::Compensation).then(|| role::root_of(id)))
}

impl Api {
    /// Fails before any task is deleted if its data could not be erased afterwards.
    pub(super) async fn check_may_erase(&self) -> Result<(), ApiError> {
        if let Some(token) = self.context.scoped_token() {
            return Err(out_of_scope(token, "erasing needs a token without such limits"));
        }
        self.history_reader().ok_or_else(ApiError::no_history)?;
        if self.sync_point().await?.1 { Ok(()) } else { Err(ApiError::history_unavailable()) }
    }

    /// Dismisses a failed compensation that `dtask troubles` names, but that history does not have,
    /// and returns whether `id` is one. Only an erase can name a task without its row.
    pub(in crate::service) async fn dismiss_missing_compensation(
        &self,
        id: &str,
    ) -> Result<bool, NotServed> {
        let applies = Role::of(id) == Role::Compensation && self.context.scoped_token().is_none();
        let serial = id.rsplit_once('.').and_then(|(_, serial)| serial.parse().ok());
        let Some(serial) = serial.filter(|_| applies).map(Serial) else { return Ok(false) };
        let Troubles { troubles, .. } = self.ask(Request::Troubles).await?;
        let is_named = troubles.iter().any(|it| {
            it.kind == TroubleKind::CompensationFailed
                && it.tasks.iter().any(|task| *task.id == *id)
        });
        if is_named {
            self.ask::<Applied>(Request::Mutate(Mutation::Erase { id: id.into(), serial })).await?;
        }
        Ok(is_named)
    }

    /// Takes the deleted tasks out of those that were not found. They get no status.
    pub(super) async fn take_deleted(
        &self,
        missing: &mut Vec<v1::RefusedTask>,
    ) -> Result<Vec<v1::Task>, ApiError> {
        let history = self.history().await?.ok_or_else(ApiError::no_history)?;
        let is_unknown = |it: &&v1::RefusedTask| {
            it.error.as_ref().is_some_and(|it| it.reason == Reason::NotFound.word())
        };
        let ids = missing.iter().filter(is_unknown).map(|it| it.id.as_str().into()).collect();
        let rows = history.labels(ids).await.map_err(|error| self.history_failed(&error))?;
        let mut found =
            BTreeMap::from_iter(rows.into_iter().map(|it| (it.id.into(), it.incarnation)));
        // Retention deletes a task's row without the history of earlier tasks with its id.
        for it in missing.iter().filter(is_unknown) {
            if !found.contains_key(&it.id) {
                let latest = history.latest_incarnation(&it.id).await;
                let latest = latest.map_err(|error| self.history_failed(&error))?;
                found.extend(latest.map(|incarnation| (it.id.clone(), incarnation)));
            }
        }
        missing.retain(|it| !found.contains_key(&it.id));
        let task = |(id, incarnation)| v1::Task { id, incarnation, ..v1::Task::default() };
        Ok(found.into_iter().map(task).collect())
    }

    pub(super) async fn erase_task(&self, task: &v1::Task) -> Result<(), ApiError> {
        let (id, is_deleted) = (&task.id, task.status() == TaskStatus::Unspecified);
        let unfinished = || {
            let detail = "the task has not finished; cancel it, and erase it when it has stopped";
            ApiError::new(Code::FailedPrecondition, Reason::Running, detail)
        };
        if let Some(refusal) = self.refuse_step(id).await? {
            return Err(refusal);
        }
        if !is_deleted && task.finished_at.is_none() {
            return Err(unfinished());
        }
        let erase = Mutation::Erase { id: id.as_str().into(), serial: Serial(task.incarnation) };
        match self.ask::<Applied>(Request::Mutate(erase)).await {
            Ok(_) => {}
            Err(NotServed::Refused(error)) if error.is(Reason::Running) => return Err(unfinished()),
            Err(NotServed::Refused(error)) => return Err(error),
            Err(NotServed::Forward(leader)) => {
                // `as_of` spares a later task with this id.
                let (ids, as_of) = (vec![id.clone()], Some(task.updated_at));
                let one = v1::ActOnTasksRequest {
                    act: Act::Erase.into(),
                    ids,
                    as_of,
                    ..Default::default()
                };
                let mut reply = self.forward::<op::ActOnTasks>(&leader, one).await?;
                let refusal = reply.faults.pop().and_then(|it| it.error);
                return if reply.done > 0 {
                    Ok(())
                } else {
                    Err(refusal.map_or_else(unfinished, ApiError))
                };
            }
        }
        // History drops the request of a task that has run again.
        let rerun = || {
            let detail = "the task has run again since it was selected; erase it again by its id";
            ApiError::new(Code::FailedPrecondition, Reason::Running, detail)
        };
        let deleted = match self.read_task(id, false).await {
            Ok(now) if now.serial != task.incarnation => Ok(()),
            Ok(now) if !now.status.is_terminal() => Err(unfinished()),
            Ok(now) if now.runs_count != task.runs_count => Err(rerun()),
            Ok(_) => {
                let delete = v1::DeleteTaskRequest { id: id.clone(), cancel: false };
                let was = self.call::<op::DeleteTask>(delete).await;
                was.and_then(|it| {
                    (it.runs_count == task.runs_count).then_some(()).ok_or_else(rerun)
                })
            }
            Err(error) => Err(error),
        };
        deleted.or_else(|error| if error.is(Reason::NotFound) { Ok(()) } else { Err(error) })
    }

    /// The refusal to erase a step, a child or a compensation without the task that created it.
    pub(super) async fn refuse_step(&self, id: &str) -> Result<Option<ApiError>, ApiError> {
        let Some(workflow) = holder_of_copy(id) else { return Ok(None) };
        let detail =
            format!("the task that created it has a copy of its data, so erase {workflow} instead");
        let hint = "erasing a task also erases its steps, children and compensations";
        let refusal = ApiError::invalid("id", detail, hint);
        Ok(self.has_data(workflow).await?.then_some(refusal))
    }

    /// Whether a task exists, or has been deleted without being erased.
    async fn has_data(&self, id: &str) -> Result<bool, ApiError> {
        match self.read_task(id, false).await {
            Err(error) if error.is(Reason::NotFound) => {}
            found => return found.map(|_| true),
        }
        let history = self.history().await?.ok_or_else(ApiError::no_history)?;
        Ok(history.deleted_task(id).await.map_err(|error| self.history_failed(&error))?.is_some())
    }

    /// Waits until history has erased all that it can, and notes in the response what is left.
    pub(super) async fn await_erasures(&self, response: &mut v1::ActOnTasksResponse) {
        let (until, is_stored) =
            (Instant::now() + WAIT_MAX, matches!(self.sync_point().await, Ok((_, true))));
        response.erasing = response.done.into();
        while let Some(history) = self.history_reader().filter(|_| is_stored)
            && let Ok((pending, due)) = history.erasures().await
        {
            response.erasing = pending;
            if due == 0 || Instant::now() >= until {
                return;
            }
            sleep(POLL).await;
        }
    }
}
