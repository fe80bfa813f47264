//! Erases a task's data: deletes the task, and commits a request that history carries out (P17.17).

use std::time::Duration;

use dtask_client::api::{ApiError, Reason};
use dtask_core::api::{Mutation, Request};
use dtask_core::id::Serial;
use dtask_core::spec::steps;
use dtask_proto::v1::{self, Act, TaskStatus};
use tokio::time::{Instant, sleep};
use tonic::Code;

use crate::edge::authz::out_of_scope;
use crate::service::replies::Applied;
use crate::service::{Api, NotServed, op};

/// How long a request waits until the data is gone, and how often it looks.
const WAIT_MAX: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(50);

impl Api {
    /// Fails before any task is deleted if its data could not be erased afterwards.
    pub(super) async fn check_may_erase(&self) -> Result<(), ApiError> {
        if let Some(token) = self.context.scoped_token() {
            return Err(out_of_scope(token, "erasing needs a token without such limits"));
        }
        self.history_reader().ok_or_else(ApiError::no_history)?;
        self.require_level_3("erasing").await?;
        if self.sync_point().await?.1 { Ok(()) } else { Err(ApiError::history_unavailable()) }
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
        missing.retain(|it| rows.iter().all(|row| *row.id != it.id));
        let task = |row: dtask_history::read::TaskSummary| v1::Task {
            id: row.id.into(),
            incarnation: row.incarnation,
            ..v1::Task::default()
        };
        Ok(rows.into_iter().map(task).collect())
    }

    pub(super) async fn erase_task(&self, task: &v1::Task) -> Result<(), ApiError> {
        let (id, mut serial) = (&task.id, Serial(task.incarnation));
        let unfinished = || {
            let detail = "the task has not finished; cancel it, and erase it when it has stopped";
            ApiError::new(Code::FailedPrecondition, Reason::Running, detail)
        };
        if let Some((workflow, _)) = steps::parse_id(id)
            && self.read_task(workflow, false).await.is_ok()
        {
            let hint = format!("erase the workflow {workflow} instead");
            return Err(ApiError::invalid(
                "id",
                "the step's workflow has a copy of its data",
                hint,
            ));
        }
        if task.status() != TaskStatus::Unspecified {
            task.finished_at.ok_or_else(unfinished)?;
            match self
                .call::<op::DeleteTask>(v1::DeleteTaskRequest { id: id.clone(), cancel: false })
                .await
            {
                Ok(deleted) => serial = Serial(deleted.incarnation),
                Err(error) if error.is(Reason::NotFound) => {}
                Err(error) => return Err(error),
            }
        }
        match self
            .ask::<Applied>(Request::Mutate(Mutation::Erase { id: id.as_str().into(), serial }))
            .await
        {
            Ok(_) => Ok(()),
            Err(NotServed::Refused(error)) if error.is(Reason::Running) => Err(unfinished()),
            Err(NotServed::Refused(error)) => Err(error),
            Err(NotServed::Forward(leader)) => {
                let one = v1::ActOnTasksRequest {
                    act: Act::Erase.into(),
                    ids: vec![id.clone()],
                    ..Default::default()
                };
                let refused = self.forward::<op::ActOnTasks>(&leader, one).await?.faults.pop();
                refused.and_then(|it| it.error).map_or(Ok(()), |error| Err(ApiError(error)))
            }
        }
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
