//! Applies a bulk action to one of its tasks, and follows a change of leader.

use std::time::Duration;

use dtask_client::api::{ApiError, Reason};
use dtask_proto::v1::{self, Act};
use tokio::time::{Instant, sleep};

use super::archived::{self, Batched};
use super::selection::missing_action;
use crate::service::{Api, op};

/// Single operations in flight. They share one sync of the log, and leave most of the leader's
/// inbox to other clients.
pub(super) const CONCURRENCY: usize = 64;
/// How long the actions of a page are retried while there is no leader. An election takes less.
pub(super) const RETRY_MAX: Duration = Duration::from_secs(5);

impl Api {
    /// Applies the action to one task, and retries transient errors, which the request id makes
    /// safe. Returns false if the task has changed since its selection.
    pub(super) async fn act_with_retries(
        &self,
        request: &v1::ActOnTasksRequest,
        task: &v1::Task,
        batched: Batched,
        until: Instant,
    ) -> Result<bool, ApiError> {
        // After a try with an unknown outcome, a change may be this action's own.
        let mut was_tried = batched == Batched::Unknown;
        loop {
            let again = request.retry || was_tried;
            let act = async {
                if !was_tried && self.has_changed(request.act(), task).await? {
                    return Ok(false);
                }
                self.act_on_one(request, task, again).await.map(|()| true)
            };
            let error = match act.await {
                Ok(done) => return Ok(done),
                // An earlier try deleted it, and the reply was lost.
                Err(error) if again && is_gone(request, &error.0) => return Ok(true),
                Err(error) => error,
            };
            match retry_delay(&error) {
                Some(wait) if Instant::now() < until => {
                    was_tried |= is_unknown(&error);
                    sleep(wait).await;
                }
                // An earlier try may have been applied, and no leader can confirm it.
                Some(_) if again => return Err(ApiError::outcome_unknown()),
                Some(_) | None => return Err(error),
            }
        }
    }

    async fn act_on_one(
        &self,
        request: &v1::ActOnTasksRequest,
        task: &v1::Task,
        retry: bool,
    ) -> Result<(), ApiError> {
        let id = task.id.clone();
        let request_id = archived::request_id(request, task);
        let done = match request.act() {
            Act::Unspecified => return Err(missing_action()),
            Act::Cancel => {
                let cancel = v1::CancelTaskRequest { id, run: None, request_id, retry };
                self.call::<op::CancelTask>(cancel).await
            }
            Act::Retry => {
                let again = v1::RetryTaskRequest { id, request_id, retry, ..Default::default() };
                self.call::<op::RetryTask>(again).await
            }
            Act::Delete => {
                let cancel = request.cancel;
                self.call::<op::DeleteTask>(v1::DeleteTaskRequest { id, cancel }).await
            }
            Act::Erase => return Box::pin(self.erase_task(task)).await,
            Act::Pause => {
                let note = request.note.clone();
                self.call::<op::PauseTask>(v1::PauseTaskRequest { id, note }).await
            }
            Act::Resume => {
                let missed = request.missed;
                self.call::<op::ResumeTask>(v1::ResumeTaskRequest { id, missed }).await
            }
        };
        done.map(drop)
    }
}

/// The delay before a retry, if the error is transient: there is no leader, or history is down. A
/// longer delay means that the error is the task's own, such as too many unfinished runs.
pub(super) fn retry_delay(error: &ApiError) -> Option<Duration> {
    let wait = Duration::from_millis(error.0.retry_after?.unsigned_abs());
    (wait < RETRY_MAX).then_some(wait)
}

pub(super) fn is_unknown(error: &ApiError) -> bool {
    error.is(Reason::OutcomeUnknown)
}

/// Whether the error means that a task to be deleted is already gone.
pub(super) fn is_gone(request: &v1::ActOnTasksRequest, error: &v1::Error) -> bool {
    request.act() == Act::Delete && error.reason == Reason::NotFound.word()
}
