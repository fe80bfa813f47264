//! Counts a queue's finished tasks.
//!
//! The count waits until the history database has stored every committed change, and then reads only
//! the database. It therefore includes the tasks that were still in memory, and counts none twice.

use dtask_client::api::{ApiError, Reason};
use dtask_core::namespace;
use dtask_core::state::view::TaskStatus;
use dtask_history::read::{COUNT_TIME_MAX, RejectedQuery};
use dtask_proto::v1;
use tokio::time::Instant;
use tonic::Code;

use crate::service::Api;
use crate::service::reads::stored::rejected;

impl Api {
    /// The exact counts, if the request asks for them.
    pub(super) async fn finished_counts(
        &self,
        request: &v1::GetQueueRequest,
    ) -> Result<Option<v1::FinishedCounts>, ApiError> {
        let queue = &*request.name;
        if !request.count_finished {
            return Ok(None);
        }
        self.context.check_whole_queue("counting", queue)?;
        let history = self.history().await?.ok_or_else(ApiError::no_history)?;
        if !self.catch_up(history, false).await? {
            return Err(ApiError::history_unavailable());
        }
        let losses = history.rejected_rows(RejectedQuery::Tasks).await;
        let losses = losses.map_err(|away| self.history_failed(&away))?;
        if losses.iter().any(|loss| namespace::of(&loss.task_id) == namespace::of(queue)) {
            return Err(rejected("a task that may be in this queue"));
        }
        let deadline = Instant::now() + COUNT_TIME_MAX;
        let counts = match tokio::time::timeout(COUNT_TIME_MAX, history.status_counts(queue)).await
        {
            Ok(Ok(counts)) => counts,
            Ok(Err(away)) if Instant::now() < deadline => return Err(self.history_failed(&away)),
            Ok(Err(_)) | Err(_) => return Err(too_slow()),
        };
        let of = |status| counts.iter().find(|it| it.0 == status).map_or(0, |it| it.1);
        Ok(Some(v1::FinishedCounts {
            succeeded: of(TaskStatus::Succeeded),
            failed: of(TaskStatus::Failed),
            cancelled: of(TaskStatus::Cancelled),
            skipped: of(TaskStatus::Skipped),
        }))
    }
}

fn too_slow() -> ApiError {
    let detail = format!(
        "the history database did not count the queue's finished tasks within {COUNT_TIME_MAX:?}; \
         keep fewer of them with `retain`, or omit `count_finished`"
    );
    ApiError::new(Code::Unavailable, Reason::HistoryUnavailable, detail)
}
