//! Reads the journal that the retry of a durable run reuses (P19.8). A missing row would repeat a
//! step, so the retry is refused unless history provably has all of them.

use dtask_client::api::{ApiError, Reason, when};
use dtask_core::api::Request;
use dtask_core::id::RunNumber;
use dtask_core::spec::conditions::KEEP_FOREVER;
use dtask_core::state::view::{RunView, TaskStatus, TaskView};
use dtask_core::state::{JournalCopy, SettingsRow};
use dtask_history::read::{HistoryRead, JournalQuery};
use tonic::Code;

use crate::service::Api;

pub(super) const PAGE_ROWS: u32 = 2_000;
/// The `from_step` that repeats the same calls as a plain retry, even with another payload or if
/// it may repeat an effect. No full name starts with `/`.
pub(super) const FROM_FAILED: &str = "/failed";
/// The end of many hints, which gRPC cuts at 250 bytes.
pub(super) const ALL_STEPS: &str = "to run every step again, pass `--all-steps` or `all_steps`";

impl Api {
    pub(super) async fn read_journal(
        &self,
        task: &TaskView,
        run: RunNumber,
        mut copy: JournalCopy,
    ) -> Result<JournalCopy, ApiError> {
        let (task_id, incarnation, limit) = (task.id.clone(), task.serial, PAGE_ROWS);
        let mut query =
            JournalQuery { task_id, incarnation, run, after: 0, limit, with_values: true };
        let (history, failed) = (self.current_history().await?, |away| self.history_failed(&away));
        loop {
            let rows = history.journal(query.clone()).await.map_err(failed)?;
            let Some(last) = rows.last() else { break };
            query.after = last.number;
            self.take_turn().await;
            rows.iter().for_each(|row| copy.add(&row.change));
        }
        // The database may have been restored meanwhile, with its gap not yet recorded.
        let history = self.current_history().await?;
        match history.journal_has_gap(query, task.created_at).await.map_err(failed)? {
            true => Err(incomplete(run, "may be incomplete, because history has lost changes")),
            false => Ok(copy),
        }
    }

    /// The history database, once it has every committed change.
    pub(super) async fn current_history(&self) -> Result<&dyn HistoryRead, ApiError> {
        match self.synced_history(false).await? {
            (Some(history), false) => Ok(history),
            (None, false) => {
                let detail = "the cluster runs with --history none, so it has no journal to reuse";
                Err(ApiError::invalid("all_steps", detail, ALL_STEPS))
            }
            (_, true) => {
                let detail = format!(
                    "cannot read the run's journal, because the history database is behind or \
                     unavailable; try again later, or {ALL_STEPS}"
                );
                let error = ApiError::new(Code::Unavailable, Reason::HistoryUnavailable, detail);
                Err(error.retry_after_ms(2_000))
            }
        }
    }

    /// Whether a sweep may have deleted rows of the journal, which it does before it deletes the run.
    pub(super) async fn may_have_expired(
        &self,
        task: &TaskView,
        run: &RunView,
    ) -> Result<bool, ApiError> {
        let is_kept = task.finished_at.is_none() && run.run.0 == task.runs_count;
        let Some(end) = run.finished_at.or(task.finished_at).filter(|_| !is_kept) else {
            return Ok(false);
        };
        let settings: SettingsRow = self.ask_local(Request::Settings { stale: true }).await?;
        let default = settings.retention().filter(|it| end >= it.since).and_then(|it| {
            if run.status == TaskStatus::Failed { it.failed_ms } else { Some(it.retain_ms) }
        });
        let retain = task.profile.conditions().retain_ms.or(default);
        Ok(retain.is_some_and(|ms| ms != KEEP_FOREVER && end < when::now().minus_ms(ms)))
    }
}

pub(super) fn incomplete(run: RunNumber, why: &str) -> ApiError {
    ApiError::invalid("all_steps", format!("the journal of run {run} {why}"), ALL_STEPS)
}
