//! Decides which results and idempotency keys the retry of a durable run reuses (P19.8), and when
//! the retry is refused.

use bytes::Bytes;
use dtask_client::api::{ApiError, Reason};
use dtask_core::id::RunNumber;
use dtask_core::state::view::{RunView, TaskStatus, TaskView};
use dtask_core::state::{
    CopyError, CopyTarget, JournalCopy, OwnPayload, Repeat, RunInput, copy_has_entries,
};
use dtask_history::read::RunQuery;

use super::journal_copy::{ALL_STEPS, FROM_FAILED, PAGE_ROWS, incomplete};
use super::repeated_work::{describe_work, hides_started_step};
use crate::service::{Api, NotServed};

/// The remedy for a trigger or retry of a task that has an unfinished run.
pub(in crate::service) const WHILE_RUNNING: &str =
    "wait for the current run to finish or cancel it, then try again";

impl Api {
    /// The inputs of a finished run, with the part of its journal that is not repeated.
    pub(in crate::service) async fn run_with_journal(
        &self,
        task: &TaskView,
        run: RunNumber,
        asked: Repeat<'_>,
        has_new_payload: bool,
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
        let repeat = if asked == Repeat::From(FROM_FAILED) { Repeat::Failed } else { asked };
        let copy = self.read_journal(task, run, JournalCopy::new(repeat)).await?;
        if self.may_have_expired(task, view).await? {
            return Err(incomplete(run, "is older than its retention"));
        }
        let is_latest = run.0 == task.runs_count;
        let repeats_child = || copy.repeated_children(&task.id, false).next().is_some();
        if asked == Repeat::Failed && (copy.is_compensated() || !is_latest || repeats_child()) {
            self.check_no_compensation_is_retried(task).await?;
        }
        let mut effects = match asked {
            Repeat::Failed => self.repeated_effects(task, &copy).await?,
            Repeat::From(_) | Repeat::All => Vec::new(),
        };
        // An earlier retry may have used the keys, and then have been compensated.
        let keeps_keys = is_latest || !self.may_have_been_retried(task, view).await?;
        if !keeps_keys && asked == Repeat::Failed {
            effects.push(format!(
                "a later run already repeats run {run}, so its work would be done again with new \
                 idempotency keys"
            ));
        }
        let is_compensated = copy.is_compensated();
        let has_own_payload = matches!(payload, OwnPayload::Given { .. });
        // With an old key, a receiver could skip the work for a new input.
        let is_edited =
            task.edited_at.zip(view.started_at).is_some_and(|(edit, start)| edit > start);
        let may_have_changed = has_new_payload
            || asked == Repeat::Failed && is_edited && !has_own_payload && !copy.knows_payload();
        let has_open_key =
            copy.has_open_key() || !is_compensated && hides_started_step(task, &copy);
        if may_have_changed && asked == Repeat::Failed && has_open_key {
            effects.push("a step may have had its effect before the task was changed".into());
            return Err(other_payload(effects.join("; ")));
        }
        let target = CopyTarget {
            is_latest,
            key_run: (keeps_keys && !may_have_changed).then_some(run),
            payload: (asked == Repeat::Failed && !has_own_payload).then_some(&task.payload),
        };
        let work = describe_work(&copy);
        let journal =
            copy.finish(target).map_err(|error| refusal(&error, run, repeat, &effects, &work))?;
        if view.status == TaskStatus::Succeeded
            && repeat == Repeat::Failed
            && copy_has_entries(&journal)
        {
            let detail = format!("run {run} has succeeded, so its retry would only replay results");
            return Err(needs_choice(detail));
        } else if !effects.is_empty() && is_compensated && keeps_keys {
            return Err(may_not_be_undone(&effects.join("; "), &work));
        } else if !effects.is_empty() {
            return Err(may_repeat(&effects));
        }
        let input = RunInput::of(task.serial, view, payload);
        Ok(RunInput { journal: Some(journal), revision: Some(task.revision), ..input })
    }

    /// Whether a later run repeats this one. It would have the same due time.
    async fn may_have_been_retried(
        &self,
        task: &TaskView,
        run: &RunView,
    ) -> Result<bool, ApiError> {
        let query = RunQuery {
            task_id: task.id.clone(),
            newest_first: false,
            after: Some((task.serial, run.run)),
            from: Some(run.scheduled_for),
            to: Some(run.scheduled_for + std::time::Duration::from_millis(1)),
            limit: PAGE_ROWS,
        };
        let later = self.current_history().await?.runs(query).await;
        let later = later.map_err(|away| self.history_failed(&away))?;
        Ok(later.iter().any(|row| row.view.retry_of.is_some()))
    }
}

/// Stands for a journal that cannot be reused. No run has its number, so the leader refuses the
/// retry with `RUN_INPUT_UNKNOWN`, unless it repeats a request that was applied (P8.3).
pub(in crate::service) fn unusable(task: &TaskView) -> RunInput {
    RunInput {
        serial: task.serial,
        run: RunNumber(0),
        scheduled_for: task.created_at,
        moved_from: None,
        payload: OwnPayload::Unrecorded,
        journal: Some(Bytes::new()),
        revision: None,
    }
}

/// The refusal of a retry whose journal cannot be reused. It also names the other `effects`, because
/// its way out repeats them too.
fn refusal(
    error: &CopyError,
    run: RunNumber,
    repeat: Repeat<'_>,
    effects: &[String],
    work: &str,
) -> ApiError {
    let cause = error.to_string();
    let others = effects.iter().filter(|it| **it != cause);
    let detail = others.fold(cause.clone(), |all, it| format!("{all}; {it}"));
    let hint = match error {
        CopyError::OtherPayload => return other_payload(detail),
        CopyError::Invalid => return incomplete(run, "is too large or damaged"),
        CopyError::Restored => return incomplete(run, "has two versions, because of a restore"),
        CopyError::MaybeNotUndone { .. }
        | CopyError::WithoutUndo(_)
        | CopyError::Released(_)
        | CopyError::NotUndone(_) => return may_not_be_undone(&detail, work),
        CopyError::InheritedIteration => {
            format!("name the outermost loop with `--from`, or {ALL_STEPS}")
        }
        CopyError::Superseded(_) if repeat == Repeat::Failed => ALL_STEPS.into(),
        CopyError::UnknownCall(_)
        | CopyError::MapItem(_)
        | CopyError::Compensated(_)
        | CopyError::Superseded(_) => return ApiError::invalid("from_step", detail, ALL_STEPS),
    };
    ApiError::invalid("all_steps", detail, hint)
}

/// The refusal of a plain retry after a compensation. Only the user knows what that has undone, so
/// this names all the run's `work`, and advises the one way out that is right whatever remains.
fn may_not_be_undone(causes: &str, work: &str) -> ApiError {
    let hint = "check these calls and those in `dtask task steps`, and undo every effect that remains, \
                also of a call that failed; then pass `--all-steps` (or `all_steps`). `--from` can \
                skip an effect that was undone";
    ApiError::invalid("all_steps", format!("{work}{causes}"), hint)
}

/// The refusal of a plain retry that [`FROM_FAILED`] would accept.
fn may_repeat(effects: &[String]) -> ApiError {
    let hint = format!(
        "check these calls and those of any other child (`dtask task steps`), and undo every effect \
         that must not repeat, also of a call that failed; then pass `--from {FROM_FAILED}` (or \
         `from_step`), which repeats only what this retry would"
    );
    ApiError::invalid("from_step", effects.join("; "), hint)
}

/// The refusal of a retry that must say which steps run again.
fn needs_choice(detail: impl Into<String>) -> ApiError {
    let hint =
        format!("name the first step to repeat with `--from` or `from_step`, or {ALL_STEPS}");
    ApiError::invalid("all_steps", detail, hint)
}

pub(in crate::service) fn other_payload(detail: impl Into<String>) -> ApiError {
    let hint = format!(
        "if the results are still valid, pass `--from {FROM_FAILED}`, which keeps the idempotency \
         keys unless you pass a payload; otherwise name the first step to repeat with `--from`, or \
         {ALL_STEPS}"
    );
    ApiError::invalid("all_steps", detail, hint)
}

fn unfinished() -> ApiError {
    let error = crate::convert::rejected(dtask_core::api::Rejection::Running);
    NotServed::from(error).with_remedy(Reason::Running, WHILE_RUNNING).into_error()
}
