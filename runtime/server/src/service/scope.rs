//! Scope checks that have to look a task up before its runs, executions or logs are read (P12.4).
//! They cost nothing for a caller whose scope is not limited.

use dtask_client::api::ApiError;
use dtask_core::state::outbox::AttemptRow;

use super::Api;

impl Api {
    /// Fails unless the caller may read the task. For a scoped token, returns the only incarnation
    /// that it may read: history may still have rows of an earlier task with the same id.
    pub(super) async fn check_task_scope(&self, id: &str) -> Result<Option<u64>, ApiError> {
        if self.context.scoped_token().is_none() {
            return Ok(None);
        }
        Ok(Some(self.read_task(id, false).await?.serial))
    }

    /// Fails unless the caller may read the attempt, which may belong to an earlier incarnation.
    pub(super) async fn check_attempt_scope(&self, row: &AttemptRow) -> Result<(), ApiError> {
        if self.context.scoped_token().is_none() {
            return Ok(());
        }
        let missing = || ApiError::not_found("execution", &row.view.token.to_string());
        let task = self.read_task(&row.task_id, false).await.map_err(|_| missing())?;
        if task.serial == row.incarnation { Ok(()) } else { Err(missing()) }
    }
}
