//! Handles a cancel of a task or run that has already finished. If it finished as cancelled, the
//! request succeeds as a repeat (P8.3). Otherwise the error names its status.

use dtask_client::api::{ApiError, Reason};
use dtask_core::state::view::TaskStatus;
use dtask_proto::json::names;
use dtask_proto::v1;
use tonic::Code;

use crate::convert::views;
use crate::service::Api;

impl Api {
    /// `error` is the node's reason for having nothing to cancel.
    pub(super) async fn cancelled_before(
        &self,
        request: &v1::CancelTaskRequest,
        error: ApiError,
    ) -> Result<v1::Task, ApiError> {
        let (id, Some(number)) = (&*request.id, request.run) else {
            return self.cancelled_task(&request.id, error).await;
        };
        if !matches!(error.reason(), Some(Reason::Terminal | Reason::NotFound)) {
            return Err(error);
        }
        let run = self.run(id, number, false).await?;
        match run.status() {
            v1::TaskStatus::Cancelled => Ok(views::task(self.read_task(id, false).await?)),
            // The run has only just finished, or its cancellation is still in progress.
            v1::TaskStatus::Unspecified
            | v1::TaskStatus::Waiting
            | v1::TaskStatus::Ready
            | v1::TaskStatus::Running
            | v1::TaskStatus::Pending => Err(error),
            v1::TaskStatus::Succeeded | v1::TaskStatus::Failed | v1::TaskStatus::Skipped => {
                let word = names::name::<v1::TaskStatus>(run.status).unwrap_or_default();
                let detail = format!("run {number} has already finished with status {word}");
                Err(ApiError::new(Code::FailedPrecondition, Reason::Terminal, detail))
            }
        }
    }

    async fn cancelled_task(&self, id: &str, error: ApiError) -> Result<v1::Task, ApiError> {
        if !error.is(Reason::Terminal) {
            return Err(error);
        }
        match self.read_task(id, false).await {
            Ok(view) if view.status == TaskStatus::Cancelled => Ok(views::task(view)),
            Ok(_) | Err(_) => Err(error),
        }
    }
}
