//! Reads of tasks that have left memory, and the checks that keep them from giving a wrong answer.
//!
//! The history database proves something only if its cursor covers every change that has left this
//! node's memory, which [`Api::history`] checks, and if it did not reject the row in question.

use std::time::Duration;

use dtask_client::api::{ApiError, Reason};
use dtask_core::id::{RunNumber, Token};
use dtask_core::state::view::{AttemptView, TaskView};
use dtask_history::read::{HistoryRead, HistoryTask, RejectedQuery, RejectedRow, RowKind};
use dtask_proto::v1;
use tonic::Code;

use crate::convert::views;
use crate::service::Api;

/// After this long, a read checks that the database is available, which has a short time limit.
const PROMPT_READ_MAX: Duration = Duration::from_millis(100);

/// The rejected rows of one task.
#[derive(Debug, Default)]
pub(in crate::service) struct RejectedRows(Vec<RejectedRow>);

impl Api {
    /// A task that is not in memory. A task leaves memory only once it is stored, so a task that an
    /// up-to-date database neither has nor rejected does not exist (P8.6).
    pub(in crate::service) async fn stored(&self, id: &str) -> Result<TaskView, ApiError> {
        Ok(self.stored_task(id, false).await?.0)
    }

    /// A deleted task, whose row stays in the database until its id is used again.
    pub(in crate::service) async fn deleted_task(
        &self,
        request: v1::GetTaskRequest,
    ) -> Result<v1::Task, ApiError> {
        let id = &*request.id;
        let history = self.history().await?.ok_or_else(|| {
            let detail = "deleted tasks are not kept, because the cluster runs with --history none";
            ApiError::new(Code::Unimplemented, Reason::HistoryUnavailable, detail)
        })?;
        // A row from before the latest changes could be that of an earlier task with this id.
        if !self.catch_up(history, request.stale).await? {
            return Err(ApiError::history_unavailable());
        }
        self.losses(history, id, None).await?.check_task()?;
        let view = history.deleted_task(id).await.map_err(|away| self.history_failed(&away))?;
        let view = view.ok_or_else(|| ApiError::not_found("deleted task", id))?;
        self.context.check_visible(&view)?;
        Ok(views::task(view))
    }

    /// Like [`Self::stored`], and with the task's latest attempt if `with_execution`. The attempt is
    /// omitted if the database rejected any row of the task, because a later one may be missing.
    pub(in crate::service) async fn stored_task(
        &self,
        id: &str,
        with_execution: bool,
    ) -> Result<(TaskView, Option<AttemptView>), ApiError> {
        let missing = || ApiError::not_found("task", id);
        let Some(history) = self.verified_history().await? else { return Err(missing()) };
        let needed = self.last_change_out_of_memory().await?;
        // The database is rarely behind, so its cursor is read in the same job as the rows.
        let mut first = history.stored_task(id, with_execution);
        let mut read = match tokio::time::timeout(PROMPT_READ_MAX, &mut first).await {
            Ok(read) => read,
            Err(_) => {
                self.history().await?;
                first.await
            }
        };
        if !read.as_ref().is_ok_and(|read| read.through >= Some(needed)) {
            self.history().await?;
            read = history.stored_task(id, with_execution).await;
        }
        let HistoryTask { through: _, rejected, task, execution } =
            read.map_err(|away| self.history_failed(&away))?;
        let rejected = RejectedRows(rejected);
        if rejected.is_deleted() {
            return Err(missing());
        }
        rejected.check_task()?;
        let view = task.ok_or_else(missing)?;
        self.context.check_visible(&view)?;
        let execution =
            execution.filter(|row| rejected.is_empty() && row.incarnation == view.serial);
        Ok((view, execution.map(|row| row.view)))
    }

    /// The rejected rows of a task, or of the task and one of its runs.
    pub(in crate::service) async fn losses(
        &self,
        history: &dyn HistoryRead,
        id: &str,
        run: Option<RunNumber>,
    ) -> Result<RejectedRows, ApiError> {
        let losses = history.rejected_rows(RejectedQuery::OfTask { id: id.into(), run }).await;
        losses.map(RejectedRows).map_err(|away| self.history_failed(&away))
    }
}

impl RejectedRows {
    pub(in crate::service) const fn new(losses: Vec<RejectedRow>) -> Self {
        Self(losses)
    }

    pub(in crate::service) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The newest rejected row of the task itself.
    fn of_task(&self) -> Option<&RejectedRow> {
        self.0.iter().find(|loss| matches!(loss.kind, RowKind::Task { .. }))
    }

    fn is_deleted(&self) -> bool {
        self.of_task().is_some_and(|loss| loss.kind == RowKind::Task { deleted: true })
    }

    /// Fails if the task's own row, which leads to its runs and executions, is missing or outdated.
    pub(in crate::service) fn check_task(&self) -> Result<(), ApiError> {
        self.of_task().map_or(Ok(()), |_| Err(rejected("this task")))
    }

    /// Fails if the row of an execution from `newest` on is missing or outdated, so that `newest` is
    /// not the latest execution or not as stored.
    pub(in crate::service) fn check_latest(&self, newest: Option<Token>) -> Result<(), ApiError> {
        let is_later = |loss: &RejectedRow| matches!(loss.kind, RowKind::Execution { token, .. } if Some(token) >= newest);
        if self.0.iter().any(is_later) { Err(rejected("the latest execution")) } else { Ok(()) }
    }

    pub(in crate::service) fn has_run(&self, incarnation: u64, run: RunNumber) -> bool {
        self.0.iter().any(|loss| loss.incarnation == incarnation && loss.kind == RowKind::Run(run))
    }

    pub(in crate::service) fn has_execution(&self, id: Token) -> bool {
        self.0
            .iter()
            .any(|loss| matches!(loss.kind, RowKind::Execution { token, .. } if token == id))
    }
}

/// The error for a task, run or execution whose row the database rejected.
pub(in crate::service) fn rejected(what: &str) -> ApiError {
    let detail = format!(
        "the history database rejected the row for {what}, so its outcome is unknown; see table \
         dtask_rejected for the reason"
    );
    ApiError::new(Code::FailedPrecondition, Reason::HistoryGap, detail)
}
