//! Reads the journal that the retry of a durable run reuses (P19.8). A missing row would repeat a
//! step, so the retry is refused unless history provably has all of them.

use bytes::Bytes;
use dtask_client::api::{ApiError, Reason, when};
use dtask_core::api::Request;
use dtask_core::id::RunNumber;
use dtask_core::spec::child;
use dtask_core::spec::conditions::KEEP_FOREVER;
use dtask_core::state::view::{RunView, TaskStatus, TaskView};
use dtask_core::state::{CopyError, JournalCopy, OwnPayload, RunInput, SettingsRow};
use dtask_history::read::{HistoryRead, JournalQuery};
use tonic::Code;

use super::steps::optional;
use crate::service::{Api, NotServed};

const PAGE_ROWS: u32 = 2_000;
const ALL_STEPS: &str = "to run every step again, retry the task with `--all-steps` or `all_steps`";

impl Api {
    /// The inputs of a finished run, with the entries before the call `from`, or else those that
    /// need not run again.
    pub(super) async fn run_with_journal(
        &self,
        task: &TaskView,
        run: RunNumber,
        from: Option<&str>,
    ) -> Result<RunInput, ApiError> {
        let latest = task.last_run.as_ref().filter(|it| it.run == run);
        if latest.is_some_and(|it| !it.status.is_terminal()) {
            return Err(unfinished());
        }
        let row = self.current_history().await?.run(&task.id, task.serial, run).await;
        let row = row.map_err(|away| self.history_failed(&away))?;
        let (view, payload) = match (&row, latest) {
            (Some(row), _) => (&row.view, row.payload.clone()),
            // The only run of a one-off task has no row.
            (None, Some(latest)) => (latest, OwnPayload::Unrecorded),
            (None, None) => return Err(incomplete(run, "is no longer in the history database")),
        };
        if !view.status.is_terminal() {
            return Err(unfinished());
        }
        let copy = self.read_journal(task, run, JournalCopy::new(from)).await?;
        if self.may_have_expired(task, view).await? {
            return Err(incomplete(run, "is older than its retention"));
        }
        let journal = copy.finish(run.0 == task.runs_count).map_err(|error| match error {
            CopyError::Invalid => incomplete(run, "is too large or damaged"),
            CopyError::Restored => incomplete(run, "has two versions, because of a restore"),
            CopyError::NotUndone(_) => ApiError::invalid("all_steps", error.to_string(), ALL_STEPS),
            CopyError::UnknownCall(_)
            | CopyError::MapItem(_)
            | CopyError::Compensated(_)
            | CopyError::Superseded(_) => {
                ApiError::invalid("from_step", error.to_string(), ALL_STEPS)
            }
        })?;
        if view.status == TaskStatus::Succeeded && from.is_none() && !journal.is_empty() {
            let detail = format!("run {run} has succeeded, so its retry would only replay results");
            return Err(needs_choice(detail));
        }
        Ok(RunInput { journal: Some(journal), ..RunInput::of(task.serial, view, payload) })
    }

    /// Refuses to repeat a compensation once its task has run again, because it could undo that work.
    pub(super) async fn check_compensation_is_current(
        &self,
        undo: &TaskView,
    ) -> Result<(), NotServed> {
        if !child::is_compensation_id(&undo.id) || undo.finished_at.is_none() {
            return Ok(());
        }
        let Some(root) = optional(self.read_task(child::root_of(&undo.id), false).await)? else {
            return Ok(());
        };
        // No attempt of a run starts after one of its own compensations.
        let started = root.last_run.as_ref().and_then(|run| run.started_at);
        let is_latest = root.runs_count == 1 || started.is_some_and(|at| at <= undo.created_at);
        if is_latest && root.created_at <= undo.created_at {
            return Ok(());
        }
        let detail = format!(
            "{} may have run again since this compensation, which could undo that work",
            root.id
        );
        Err(ApiError::invalid(
            "id",
            detail,
            "if it is still needed, submit its type and payload as a new task",
        )
        .into())
    }

    async fn read_journal(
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
    async fn current_history(&self) -> Result<&dyn HistoryRead, ApiError> {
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
    async fn may_have_expired(&self, task: &TaskView, run: &RunView) -> Result<bool, ApiError> {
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

/// Stands for a journal that cannot be reused. No run has its number, so the leader refuses the
/// retry with `RUN_INPUT_UNKNOWN`, unless it repeats a request that was applied (P8.3).
pub(super) fn unusable(task: &TaskView) -> RunInput {
    RunInput {
        serial: task.serial,
        run: RunNumber(0),
        scheduled_for: task.created_at,
        payload: OwnPayload::Unrecorded,
        journal: Some(Bytes::new()),
    }
}

/// The refusal of a retry that must say which steps run again.
pub(super) fn needs_choice(detail: impl Into<String>) -> ApiError {
    let hint =
        format!("name the first step to repeat with `--from` or `from_step`, or {ALL_STEPS}");
    ApiError::invalid("all_steps", detail, hint)
}

fn incomplete(run: RunNumber, why: &str) -> ApiError {
    ApiError::invalid("all_steps", format!("the journal of run {run} {why}"), ALL_STEPS)
}

fn unfinished() -> ApiError {
    crate::convert::rejected(dtask_core::api::Rejection::Running)
}
