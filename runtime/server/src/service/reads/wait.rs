//! `WaitTask`: waits for the end of a run, and returns its result in the same call if asked.

use std::time::Duration;

use dtask_client::api::{ApiError, Reason};
use dtask_core::api::{Rejection, Request};
use dtask_core::id::RunNumber;
use dtask_core::spec::AttemptOutcome;
use dtask_core::spec::ReasonCode;
use dtask_core::state::view::{AttemptView, RunView, TaskStatus, TaskView};
use dtask_proto::v1;

use crate::convert::rejected;
use crate::convert::views;
use crate::edge::turns::{Party, SMALL_BYTES, take_turn};
use crate::service::replies::InMemory;
use crate::service::{Api, NotServed, op};

/// The timeout of a request that has none. It is below the idle timeout of common proxies.
const WAIT_DEFAULT: Duration = Duration::from_secs(30);

impl Api {
    /// Waits until a task's latest run, or a certain one, has ended.
    pub(in crate::service) async fn wait_task(
        &self,
        request: v1::WaitTaskRequest,
    ) -> Result<v1::WaitTaskResponse, ApiError> {
        let timeout = request.timeout.map_or(WAIT_DEFAULT, |millis| {
            Duration::from_millis(u64::try_from(millis).unwrap_or(0))
        });
        self.check_task_scope(&request.id).await?;
        self.check_run_exists(&request.id, request.run, false).await?;
        let id: Box<str> = request.id.as_str().into();
        let wait_request = Request::Wait { id: id.clone(), run: request.run.map(RunNumber) };
        let waited = tokio::time::timeout(timeout, self.ask::<InMemory>(wait_request)).await;
        if self.context.quota.is_some() {
            // Thousands of waits can end at once, each with a response of 1 MB.
            take_turn(Party::Clients(self.context.principal()), SMALL_BYTES).await;
        }
        match waited {
            Ok(Ok(Some(view))) => {
                let attempt = match wanted_run(&request, &view).and_then(|run| run.token) {
                    // The run has ended even if this fails. The client then lists its executions,
                    // and that call reports the cause.
                    Some(token) => self.full_attempt(&id, token).await.unwrap_or(None),
                    None => None,
                };
                let error_class = self.error_class(&request, &view).await?;
                Ok(v1::WaitTaskResponse { error_class, ..finished(&request, *view, attempt) })
            }
            Ok(Ok(None)) => {
                let (view, attempt) = self.stored_task(&id, request.include_execution).await?;
                // The task has finished, but a history gap has lost its outcome.
                if !view.status.is_terminal() {
                    return Err(rejected(Rejection::InGap));
                }
                let error_class = self.error_class(&request, &view).await?;
                Ok(v1::WaitTaskResponse { error_class, ..finished(&request, view, attempt) })
            }
            Ok(Err(NotServed::Refused(error))) => Err(error),
            Ok(Err(NotServed::Forward(leader))) => {
                self.forward::<op::WaitTask>(&leader, request).await
            }
            Err(_) => {
                let task = v1::GetTaskRequest { id: id.into(), stale: false };
                let task = self.call::<op::GetTask>(task).await?;
                Ok(v1::WaitTaskResponse { done: false, task: Some(task), ..Default::default() })
            }
        }
    }

    /// The class of the error with which the awaited run has failed, if it is known.
    async fn error_class(
        &self,
        request: &v1::WaitTaskRequest,
        task: &TaskView,
    ) -> Result<String, ApiError> {
        let Some(last) = task.last_run.as_ref() else { return Ok(String::new()) };
        let earlier = request.run.filter(|number| *number != last.run.0);
        if !request.include_execution || earlier.is_none() && last.status != TaskStatus::Failed {
            return Ok(String::new());
        }
        let read = async {
            let run = match earlier {
                Some(number) => self.run(&task.id, number, false).await?,
                None => views::run(&task.id, last.clone()),
            };
            if run.status() != v1::TaskStatus::Failed {
                return Ok(None);
            }
            // A reason such as a deadline replaces the attempt's error.
            let is_cause = |it: &AttemptView| {
                ReasonCode::of_failed(&run.reason).is_none_or(|code| *code.as_str() == *it.error)
            };
            Ok::<_, ApiError>(
                self.latest_attempt(&task.id, Some(RunNumber(run.run))).await?.filter(is_cause),
            )
        };
        match Box::pin(read).await {
            Err(error) if error.is(Reason::NoLeader) || error.is(Reason::Unavailable) => Err(error),
            // Without the history database, the caller must still learn that the run has failed.
            attempt => {
                Ok(attempt.ok().flatten().map(|it| it.error_class.into()).unwrap_or_default())
            }
        }
    }
}

/// The run whose execution belongs in the response, if any.
fn wanted_run<'a>(request: &v1::WaitTaskRequest, task: &'a TaskView) -> Option<&'a RunView> {
    task.last_run.as_ref().filter(|run| {
        request.include_execution
            && run.status == TaskStatus::Succeeded
            && request.run.is_none_or(|number| number == run.run.0)
    })
}

/// The response for a run that has ended. It includes `attempt` only if that holds the run's result.
fn finished(
    request: &v1::WaitTaskRequest,
    task: TaskView,
    attempt: Option<AttemptView>,
) -> v1::WaitTaskResponse {
    let run = wanted_run(request, &task).map(|run| run.run);
    let execution = attempt
        .filter(|it| Some(it.run) == run && it.outcome == Some(AttemptOutcome::Succeeded))
        .map(|it| v1::Execution {
            task_name: task.name.to_string(),
            r#type: task.profile.kind.to_string(),
            queue: task.profile.queue.to_string(),
            ..views::execution(&task.id, it)
        });
    v1::WaitTaskResponse {
        done: true,
        task: Some(views::task(task)),
        execution,
        ..Default::default()
    }
}
