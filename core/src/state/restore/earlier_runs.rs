//! Decides what became of the runs before a task's latest one.
//!
//! A task's row shows only its latest run, and is written ahead of the rows of its other runs and
//! attempts (P9.1). Those rows can therefore be missing or outdated, and they can contradict each
//! other. This module compares them, and does not change the state.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::WarningKind;
use crate::id::RunNumber;
use crate::spec::AttemptOutcome;
use crate::state::outbox::{AttemptRow, RunRow};
use crate::state::view::{RunView, TaskStatus, TaskView, WaitCode};

/// The reason of a run that has finished, if no row says how.
const OUTCOME_LOST: &str = "the run finished before a restore, and its outcome is lost";

/// The runs of a task that the backup or history shows.
#[derive(Clone, Copy)]
pub(super) struct KnownRuns<'a> {
    /// The newest version of each run, by run number.
    pub(super) newest: &'a BTreeMap<u32, RunView>,
    /// The number of the first run that was created after the backup.
    pub(super) first_new: u32,
}

/// The runs that their own rows, or the backup, show as unfinished.
#[derive(Debug, Default)]
pub(super) struct SettledRuns {
    /// Those that may still be unfinished, updated with their newest attempts.
    pub(super) unfinished: Vec<RunView>,
    /// Those that other rows prove to have finished, with their final status.
    pub(super) finished: Vec<RunView>,
    /// The runs in `unfinished` that may have finished.
    pub(super) in_doubt: BTreeSet<RunNumber>,
    /// What the rows leave open, one phrase each. The task must not run until someone has checked.
    pub(super) doubts: Vec<(WarningKind, String)>,
}

impl SettledRuns {
    pub(super) fn of(
        task: &TaskView,
        known: KnownRuns<'_>,
        rows: &[RunRow],
        attempts: &[AttemptRow],
    ) -> Self {
        let (mut settled, is_over) = (Self::default(), earlier_runs_have_finished(task));
        for mut run in known.newest.values().filter(|run| !run.status.is_terminal()).cloned() {
            // The latest run comes from the task's row, so nothing newer can contradict it.
            if run.run.0 >= task.runs_count {
                settled.unfinished.push(run);
                continue;
            }
            let is_between_attempts = catch_up(&mut run, task, attempts);
            if is_over && !run.status.is_terminal() {
                (run.status, run.reason) = (TaskStatus::Skipped, OUTCOME_LOST.into());
            }
            if run.status.is_terminal() {
                settled.finished.push(run);
                continue;
            }
            // A task's status is that of its most advanced run.
            let is_contradicted = run.status > task.status;
            if is_contradicted {
                run.status = TaskStatus::Waiting;
            }
            // Retention may have deleted the row of a run that the backup has.
            let has_row = rows.iter().any(|row| row.view.run == run.run);
            if is_between_attempts || is_contradicted || !has_row {
                settled.in_doubt.insert(run.run);
            }
            settled.unfinished.push(run);
        }
        settled.check_task_status(task);
        settled.doubts.extend(settled.in_doubt.iter().map(|&run| {
            (WarningKind::RunMayHaveFinished(run), format!("run {run} may have finished already"))
        }));
        settled.check_missing_runs(task, known, is_over);
        settled
    }

    /// A task that is ready or running has a run with that status. If none has it, the rows of the
    /// earlier runs are outdated, and any of those runs may have finished.
    fn check_task_status(&mut self, task: &TaskView) {
        if task.status != TaskStatus::Waiting
            && self.unfinished.iter().all(|run| run.status != task.status)
        {
            let earlier = self.unfinished.iter().filter(|run| run.run.0 < task.runs_count);
            self.in_doubt.extend(earlier.map(|run| run.run));
            let status = task.status.name();
            let doubt = format!("the history database does not show which run was {status}");
            self.doubts.push((WarningKind::RunsUnknown, doubt));
        }
    }

    /// Reports the runs from after the backup that have no row. If `is_over`, they have finished,
    /// and matter only if `max_runs` must be counted from the rows.
    fn check_missing_runs(&mut self, task: &TaskView, known: KnownRuns<'_>, is_over: bool) {
        let KnownRuns { newest: known, first_new } = known;
        let counts = task.recurrence.as_ref().is_some_and(|it| it.details.max_runs.is_some())
            && task.progress.counted_runs.is_none();
        let missing = (first_new..task.runs_count).find(|run| !known.contains_key(run));
        if let Some(first) = missing.filter(|_| !is_over || counts) {
            let present = known.range(first..task.runs_count).count() as u32;
            let runs = match task.runs_count - first - present - 1 {
                0 => format!("run {first}"),
                more => format!("run {first} and {more} more"),
            };
            let effect = if is_over { "may count against max_runs" } else { "may not have run" };
            let doubt = format!("the history database lacks {runs}, which {effect}");
            self.doubts.push((WarningKind::RunsUnknown, doubt));
        }
    }
}

/// Whether a task's row proves that only its latest run can be unfinished. A one-off task has one
/// unfinished run at most, and a schedule waits for its next fire time only if it has none.
fn earlier_runs_have_finished(task: &TaskView) -> bool {
    let is_idle = task.wait.as_ref().is_some_and(|wait| {
        wait.code == WaitCode::NotDue && wait.until.is_some() && wait.until == task.next_run_at
            || wait.code == WaitCode::UnknownCalendar
    });
    task.recurrence.is_none() || task.status == TaskStatus::Waiting && is_idle
}

/// Updates a run with an attempt that its row does not show yet. Upholds S45: no attempt number is
/// used twice. Returns whether that attempt has ended, and a retry may or may not have followed.
fn catch_up(run: &mut RunView, task: &TaskView, attempts: &[AttemptRow]) -> bool {
    // A run's progress is ordered by attempt number, and then by whether that attempt has ended.
    let (number, seen) = (run.run, (run.attempts, run.status != TaskStatus::Running));
    let own = || attempts.iter().filter(|row| row.run == number).map(|row| &row.view);
    let newest = own().max_by_key(|attempt| attempt.attempt);
    let Some(newest) = newest.filter(|it| (it.attempt, it.outcome.is_some()) > seen) else {
        return false;
    };
    // With `lost_retries`, lost attempts and other failures each have their own limit.
    let lost_retries = |outcome| {
        task.profile.conditions().lost_retries.filter(|_| outcome == AttemptOutcome::Lost)
    };
    let limit = newest.outcome.and_then(lost_retries);
    let outcomes = own().filter_map(|it| it.outcome);
    let failures =
        outcomes.filter(|it| *it != AttemptOutcome::Interrupted && lost_retries(*it) == limit);
    // Each new entry gives a durable run its retries again, so its attempts prove nothing.
    let is_spent = !task.profile.conditions().needs.durable
        && failures.count()
            > limit.unwrap_or_else(|| task.profile.retry.max_retries.into()) as usize;
    run.attempts = newest.attempt;
    run.status = match newest.outcome {
        None => TaskStatus::Running,
        Some(AttemptOutcome::Succeeded) => TaskStatus::Succeeded,
        Some(AttemptOutcome::Cancelled) => TaskStatus::Cancelled,
        Some(AttemptOutcome::Failed | AttemptOutcome::TimedOut | AttemptOutcome::Lost)
            if is_spent && !newest.stop_requested =>
        {
            run.reason.clone_from(&newest.error);
            TaskStatus::Failed
        }
        Some(
            AttemptOutcome::Failed
            | AttemptOutcome::TimedOut
            | AttemptOutcome::Lost
            | AttemptOutcome::Interrupted,
        ) => TaskStatus::Waiting,
    };
    run.finished_at = newest.finished_at.filter(|_| run.status.is_terminal());
    run.status == TaskStatus::Waiting
}
