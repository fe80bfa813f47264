//! Derives an unfinished task from its history rows, and from the backup where the rows have no
//! data. This module does not change the state.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::earlier_runs::{KnownRuns, SettledRuns};
use super::identity::same_task;
use super::{Reconciler, RestoreWarning, WarningKind};
use crate::id::Token;
use crate::limits;
use crate::spec::schedule::{FireTimes, ParsedRule};
use crate::spec::{AttemptOutcome, Recurrence};
use crate::state::State;
use crate::state::outbox::{AttemptRow, RunRow, TaskRow};
use crate::state::rows::schedules::RunSeries;
use crate::state::view::{
    AttemptView, PauseView, RunCause, RunView, TaskStatus, TaskView, WaitCode,
};
use crate::stored_text;
use crate::time::Timestamp;

/// The reason of a run that may have finished, if a pause cannot hold it or it must not repeat.
const MAY_HAVE_FINISHED: &str = "skipped by a restore because the run may have finished already";

/// A row of `tasks`, with the rows of its runs and attempts.
pub(super) struct TaskRows<'a> {
    pub(super) row: TaskRow,
    pub(super) runs: &'a [RunRow],
    pub(super) attempts: &'a [AttemptRow],
}

/// The description of an unfinished task to recreate.
#[derive(Debug)]
pub(super) struct TaskPlan {
    pub(super) row: TaskRow,
    /// `None` for a one-off task whose record is its only run.
    pub(super) schedule: Option<Box<RunSeries>>,
    /// The unfinished runs, in the order in which they must be admitted.
    pub(super) runs: Vec<UnfinishedRun>,
    /// The runs that have finished although their rows do not show it. History gets their end.
    pub(super) finished: Vec<UnfinishedRun>,
}

/// The description of a run to recreate.
#[derive(Debug)]
pub(super) struct UnfinishedRun {
    pub(super) view: RunView,
    /// The attempts that count against `max_retries`.
    pub(super) failures: u16,
    /// The attempts that count against `lost_retries`.
    pub(super) lost: u16,
    /// An attempt has ended, and no row shows that it reported a failure or never started.
    pub(super) has_unknown_outcome: bool,
    /// The time until which the run waits.
    pub(super) until: Option<Timestamp>,
    /// The row of the running attempt.
    pub(super) open: Option<Box<AttemptView>>,
    /// The run is exempt from the overlap policy.
    pub(super) concurrent: bool,
    /// The payload that replaces the task's.
    pub(super) payload: Option<Box<[u8]>>,
    /// The running attempt is a workflow's, which has no worker.
    pub(super) has_steps: bool,
    /// Why the run must not start, if it must not.
    pub(super) skip: Option<&'static str>,
    /// The payload that a manual run has on record for a later retry.
    pub(super) recorded: Option<Box<[u8]>>,
    /// One of its attempts has ended after the backup.
    pub(super) has_later_result: bool,
    /// The token of the last attempt that has ended, if that has a row.
    pub(super) last_ended: Option<Token>,
}

/// Whether the task's runs are child records.
pub(super) const fn has_runs(view: &TaskView) -> bool {
    view.recurrence.is_some() || view.runs_count > 1
}

impl Reconciler {
    /// The newest version of each run that was unfinished in the backup or has changed since.
    pub(super) fn known_runs(&self, view: &TaskView, rows: &[RunRow]) -> BTreeMap<u32, RunView> {
        let before = self.series_in_backup(view);
        let held = before.iter().flat_map(|it| it.live.values());
        let held = held.filter_map(|&slot| {
            let run = self.state.run_view(slot)?;
            let was_waiting = self.behind_keys.contains(&slot) && run.status == TaskStatus::Ready;
            Some(if was_waiting { RunView { status: TaskStatus::Waiting, ..run } } else { run })
        });
        // Upholds S45: a deposed leader's uncommitted entries may have reused a change number. So a
        // row with any number counts if its run has finished or is unknown to the backup.
        let is_newer = |run: &&RunRow| {
            run.number > self.after
                || run.view.status.is_terminal()
                || before.is_some_and(|it| run.view.run.0 > it.runs)
        };
        let newer = rows.iter().filter(is_newer).map(|run| run.view.clone());
        // Later sources override earlier ones. A task's row is never older than its runs' rows.
        let all = held.chain(newer).chain(view.last_run.clone());
        all.map(|run| (run.run.0, run)).collect()
    }

    fn series_in_backup(&self, view: &TaskView) -> Option<&RunSeries> {
        self.state.records.series(same_task(&self.state, view)?)
    }

    /// Plans an unfinished task, and reports what the operator must check.
    pub(super) fn plan(&mut self, rows: TaskRows<'_>) -> Result<TaskPlan, &'static str> {
        let mut warnings = Vec::new();
        let plan = self.plan_with_warnings(rows, &mut warnings)?;
        self.report.warnings.append(&mut warnings);
        Ok(plan)
    }

    fn plan_with_warnings(
        &self,
        TaskRows { mut row, runs: rows, attempts }: TaskRows<'_>,
        warnings: &mut Vec<RestoreWarning>,
    ) -> Result<TaskPlan, &'static str> {
        let (state, view) = (&self.state, &row.view);
        let (before, all) = (self.series_in_backup(view), self.known_runs(view, rows));
        // If the backup has no series, the rows from before it show which runs it had.
        let old = rows.iter().filter(|run| run.number <= self.after).map(|run| run.view.run.0);
        let first_new = before.map(|it| it.runs).or(old.max()).unwrap_or(0).saturating_add(1);
        let SettledRuns { unfinished, finished, in_doubt, doubts } =
            SettledRuns::of(view, KnownRuns { newest: &all, first_new }, rows, attempts);
        let plan_run = |run: &RunView| UnfinishedRun::of(state, view, run, attempts);
        let finished = finished.iter().map(plan_run).collect();
        let mut runs: Vec<UnfinishedRun> = unfinished.iter().map(plan_run).collect();
        // The pause below holds the other doubtful runs until the operator has checked. It does not
        // hold a manual run, and a careless resume must not repeat an at-most-once run.
        for run in runs.iter_mut().filter(|run| in_doubt.contains(&run.view.run)) {
            if run.view.cause.is_manual() || view.profile.conditions().at_most_once {
                run.skip = Some(MAY_HAVE_FINISHED);
            }
        }
        // Started runs go first, then queued ones, so that a run that waited behind them for the
        // overlap policy or a concurrency key cannot take their place.
        runs.sort_by_key(|it| (it.view.attempts == 0, it.view.status != TaskStatus::Ready));
        warnings.extend(runs.iter().filter_map(|run| self.run_warning(run, view)));
        if !has_runs(view) {
            let plan =
                (runs.len() == 1).then_some(TaskPlan { row, schedule: None, runs, finished });
            return plan.ok_or("the task has no run");
        }
        self.warn_of_lost_progress(view, before, &runs, warnings);
        let mut schedule = schedule(view, before, &all, &runs)?;
        schedule.missed_before_closure = super::calendars::missed_before_closure(&all, before);
        let has_ended = schedule.next_run_at.is_none() && runs.is_empty();
        let note = if row.deleted { None } else { pause_note(view, has_ended, doubts, warnings) };
        let is_cancelled = !row.deleted && may_be_cancelled(view, &schedule, &runs);
        let cancelled = is_cancelled.then(|| stored_text::RESTORED_MAYBE_CANCELLED.into());
        // Each note is reported. The task keeps a pause that it has, or else gets the first note.
        for note in [cancelled, note].into_iter().flatten() {
            warnings
                .push(WarningKind::Paused.about_task(&row.view.id, stored_text::display(&note)));
            let note = note[..note.floor_char_boundary(limits::NOTE_BYTES_MAX)].into();
            row.view.paused.get_or_insert(PauseView { since: state.at(), note });
        }
        Ok(TaskPlan { row, schedule: Some(Box::new(schedule)), runs, finished })
    }

    /// Warns of the parts of a schedule's progress that its rows may not show. `before` is its
    /// series in the backup.
    fn warn_of_lost_progress(
        &self,
        view: &TaskView,
        before: Option<&RunSeries>,
        runs: &[UnfinishedRun],
        warnings: &mut Vec<RestoreWarning>,
    ) {
        let counts = view.recurrence.as_ref().is_some_and(|it| it.details.max_runs.is_some());
        if counts && view.revision != before.map_or(1, |it| it.revision) {
            let what = "it was updated after the backup, so earlier runs may count against \
                        max_runs; check how many runs remain";
            warnings.push(WarningKind::MaxRunsInDoubt.about_task(&view.id, what));
        }
        if before.is_some_and(|it| it.backfill.is_some())
            || self.backfilled.contains(&view.id)
            || runs.iter().any(|run| run.view.cause == RunCause::Backfill)
        {
            let what = "a backfill may have been in progress; start it again for the fire times \
                        that have no run";
            warnings.push(WarningKind::BackfillInDoubt.about_task(&view.id, what));
        }
    }

    /// A warning about a run, if its rows are ambiguous.
    fn run_warning(&self, run: &UnfinishedRun, task: &TaskView) -> Option<RestoreWarning> {
        let overdue = |open: &AttemptView| {
            task.updated_at.since(open.opened_at).as_millis() >= task.profile.run_timeout_ms.into()
        };
        let number = run.view.run;
        let (kind, what) = match run.open.as_deref() {
            _ if run.skip.is_some() => (
                WarningKind::RunDropped(number),
                "cannot be continued; trigger or retry it if it must run",
            ),
            Some(open) if open.stop_requested && overdue(open) => (
                WarningKind::RunCancelled(number),
                "was being stopped and is now cancelled; retry it if it was stopped by its timeout",
            ),
            Some(open) if run.has_steps && self.may_have_expired(task, open.opened_at) => (
                WarningKind::StepsMayRepeat(number),
                "may be older than its `retain` period, so steps that are no longer in the \
                 history database will run again",
            ),
            Some(_) | None => return None,
        };
        Some(kind.about_task(&task.id, format_args!("run {number} {what}")))
    }

    /// Whether retention may have deleted the task's history from time `then`.
    fn may_have_expired(&self, task: &TaskView, then: Timestamp) -> bool {
        let (conditions, age) = (task.profile.conditions(), self.state.at().since(then));
        let retain = self.state.retain_ms_of(conditions);
        self.settings_changed && conditions.retain_ms.is_none()
            || retain.is_some_and(|retain| u128::from(retain) <= age.as_millis())
    }
}

/// The note with which doubts about a task's runs pause it. A task that has ended cannot be paused,
/// so its doubts become warnings instead.
fn pause_note(
    view: &TaskView,
    has_ended: bool,
    doubts: Vec<(WarningKind, String)>,
    warnings: &mut Vec<RestoreWarning>,
) -> Option<String> {
    if has_ended {
        warnings.extend(doubts.into_iter().map(|(kind, what)| kind.about_task(&view.id, what)));
        warnings.push(WarningKind::Finished.about_task(&view.id, end_warning(view)));
        return None;
    }
    (!doubts.is_empty()).then(|| {
        format!(
            "paused by a restore; check its runs, cancel those that must not run, and resume it: \
             {}",
            Vec::from_iter(doubts.into_iter().map(|(_, what)| what)).join("; ")
        )
    })
}

/// The warning for an unfinished schedule that has neither a fire time nor a run left, and so
/// cannot be paused.
const fn end_warning(view: &TaskView) -> &'static str {
    if view.paused.is_some() {
        // The row of a paused task does not show a fire time that was overdue at the pause.
        "it was paused after its last fire time, so it has finished; fire times that were overdue \
         at the pause do not run"
    } else {
        "it has no fire time left and no run that is known to be unfinished, so it has finished; \
         check its runs, and backfill the fire times that did not run"
    }
}

/// Whether a schedule that would fire again may have been cancelled. Its row shows only that it has
/// no next fire time, also while its runs stop or when it was triggered after the cancel.
fn may_be_cancelled(view: &TaskView, schedule: &RunSeries, runs: &[UnfinishedRun]) -> bool {
    let stops = |run: &UnfinishedRun| run.open.as_ref().is_some_and(|open| open.stop_requested);
    let is_stopping = !runs.is_empty() && runs.iter().all(stops);
    view.next_run_at.is_none()
        && (schedule.next_run_at.is_some() && (view.paused.is_none() || is_stopping)
            || schedule.awaits_run_end && is_stopping)
}

fn ended_attempts(run: &RunView) -> u16 {
    run.attempts.saturating_sub((run.status == TaskStatus::Running).into())
}

/// How many of a run's closed attempts count against each of its retry limits.
#[derive(Default)]
struct UsedRetries {
    /// Against `max_retries`.
    failures: u16,
    /// Against `lost_retries`.
    lost: u16,
}

impl UsedRetries {
    fn of(task: &TaskView, run: &RunView, attempts: &[AttemptRow]) -> Self {
        let conditions = task.profile.conditions();
        // Each new entry gives a durable run its retries again, which its attempts do not show.
        if conditions.needs.durable {
            return Self::default();
        }
        let count = |outcome| {
            let own = attempts.iter().filter(|it| it.run == run.run);
            u16::try_from(own.filter(|it| it.view.outcome == Some(outcome)).count())
                .unwrap_or(u16::MAX)
        };
        let closed = ended_attempts(run);
        let lost = conditions.lost_retries.map_or(0, |_| count(AttemptOutcome::Lost));
        // Attempts can lack their rows, so each counts as a failure unless a row shows otherwise.
        let failures =
            closed.saturating_sub(count(AttemptOutcome::Interrupted)).saturating_sub(lost);
        Self { failures: failures.min(task.profile.retry.max_retries), lost }
    }
}

impl UnfinishedRun {
    /// Plans the run `view` of `task`. `state` still has the backup's version of the task, if any.
    fn of(state: &State, task: &TaskView, view: &RunView, attempts: &[AttemptRow]) -> Self {
        let own = || attempts.iter().filter(|it| it.run == view.run).map(|it| &it.view);
        let running = view.status == TaskStatus::Running;
        let is_durable = task.profile.conditions().needs.durable;
        let UsedRetries { failures, lost } = UsedRetries::of(task, view, attempts);
        let open = own().find(|it| running && it.attempt == view.attempts && it.outcome.is_none());
        let known = own().filter(|it| {
            it.outcome == Some(AttemptOutcome::Failed)
                || it.outcome == Some(AttemptOutcome::Interrupted) && it.started_at.is_none()
        });
        let waits = view.status == TaskStatus::Waiting && task.status == TaskStatus::Waiting;
        // Only its journal holds a suspended run, so that an event can end the wait early.
        let wait = task.wait.as_ref().filter(|it| {
            waits && !matches!(it.code, WaitCode::Sleep | WaitCode::Event | WaitCode::Children)
        });
        // A run's row has no payload, profile or journal. Only the backup's record can supply them.
        let slot = same_task(state, task);
        let held = slot.and_then(|slot| state.records.series(slot)?.live.get(&view.run.0));
        let journal = held.and_then(|&run| state.records.journal(run));
        let before = held.copied().or(slot).and_then(|run| state.run_view(run));
        let ended_before =
            before.filter(|it| it.run == view.run).as_ref().map_or(0, ended_attempts);
        let has_results = journal.is_some_and(|it| it.len() > 0);
        let held = held.and_then(|&run| state.records.require(run));
        let kept = slot.and_then(|slot| state.records.extras(slot)?.retained_for(view.run.0));
        // Upholds S33: a started run keeps its payload, and so does a retry that reuses results.
        let begun = slot.filter(|_| held.is_some_and(|run| run.attempts > 0 || has_results));
        let begun = begun.and_then(|slot| state.records.require(slot)).map(|it| it.body.payload());
        let payload = kept.or(begun.filter(|it| *it != &*task.payload));
        // Upholds S22: a recreated run gets its task's current type and queue, for which its
        // payload was never authorized.
        let was = held.and_then(|run| state.records.profile(run.profile)).map(|it| &it.profile);
        let moved =
            was.is_some_and(|it| it.kind != task.profile.kind || it.queue != task.profile.queue);
        // A manual run may have had its own payload, which these rows do not contain.
        let unknown = held.is_none() && matches!(view.cause, RunCause::Trigger | RunCause::Retry);
        // An attempt stays a worker's or a workflow's, whatever an edit has made of its task.
        let begun_as = was.filter(|_| begun.is_some()).unwrap_or(&task.profile);
        let has_steps = open.map_or(begun_as.has_steps(), |open| open.worker.is_empty());
        let is_converted = running && has_steps != task.profile.has_steps()
            || begun_as.conditions().needs.durable != is_durable;
        let is_unrunnable = unknown || moved && payload.is_some() || is_converted;
        Self {
            view: view.clone(),
            failures,
            lost,
            has_unknown_outcome: !is_durable && known.count() < ended_attempts(view).into(),
            until: wait.and_then(|wait| wait.until),
            open: open.cloned().map(Box::new),
            concurrent: held.is_some_and(|run| run.body.run_head().concurrent),
            payload: payload.filter(|_| !moved).map(Box::from),
            recorded: held
                .and_then(|run| run.body.run_head().own_payload)
                .filter(|own| own.is_empty() || !moved)
                .map(Box::from),
            has_steps,
            has_later_result: ended_attempts(view) > ended_before,
            last_ended: own().find(|it| it.attempt == ended_attempts(view)).map(|it| it.token),
            skip: is_unrunnable.then_some(stored_text::RESTORED_WITHOUT_PAYLOAD),
        }
    }
}

/// Rebuilds the run counters and the next fire time of a task with child runs.
fn schedule(
    view: &TaskView,
    before: Option<&RunSeries>,
    runs: &BTreeMap<u32, RunView>,
    unfinished: &[UnfinishedRun],
) -> Result<RunSeries, &'static str> {
    let fired = || runs.values().filter(|run| run.cause == RunCause::Schedule);
    let ended = runs.values().filter(|run| run.status.is_terminal());
    let ended = before.and_then(|it| it.last_run.as_ref()).into_iter().chain(ended);
    let last_fire_time = fired().map(|run| run.scheduled_for).max();
    let mut schedule = RunSeries {
        revision: view.revision,
        runs: view.runs_count,
        last_fire_time: last_fire_time.max(before.and_then(|it| it.last_fire_time)),
        last_success_at: view.last_success_at,
        last_failure_at: view.last_failure_at,
        failures: view.consecutive_failures,
        last_run: ended.max_by_key(|run| run.run).cloned(),
        ..RunSeries::new(view.recurrence.clone(), None)
    };
    let Some(recurrence) = &view.recurrence else { return Ok(schedule) };
    if recurrence.details.calendar.is_some() {
        schedule.position.clone_from(&view.progress.position);
    }
    // A row from below level 3 has no count, so it is estimated from the runs since the backup.
    if let Some(max_runs) = recurrence.details.max_runs {
        let (known, counted) = before.map_or((0, 0), |it| (it.runs, it.counted));
        let since = fired().filter(|it| it.run.0 > known && it.status != TaskStatus::Skipped);
        // A schedule with a next fire time, or an idle unfinished one, has a run left.
        let left = view.next_run_at.is_some() || unfinished.is_empty();
        let bound = max_runs.saturating_sub(left.into());
        let estimate = counted.saturating_add(since.count() as u32).min(bound);
        schedule.counted = view.progress.counted_runs.unwrap_or(estimate);
        if schedule.counted >= max_runs {
            return Ok(schedule);
        }
    }
    let busy = unfinished.iter().any(|run| run.view.cause == RunCause::Schedule);
    // The row of a paused task shows no next fire time, so recover it from the other data.
    match view.next_run_at {
        Some(next) => schedule.next_run_at = Some(next),
        None if !schedule.position.is_empty() => schedule.next_run_at = schedule.position.next(),
        None if recurrence.details.from_finish && busy => schedule.awaits_run_end = true,
        None => {
            schedule.next_run_at = fire_time_after_pause(view, recurrence, schedule.last_fire_time)?
        }
    }
    Ok(schedule)
}

/// Computes the next fire time of a paused task from its rule, because its row shows none. Upholds
/// S15: the result is after the last fire time that fired.
fn fire_time_after_pause(
    view: &TaskView,
    recurrence: &Recurrence,
    last: Option<Timestamp>,
) -> Result<Option<Timestamp>, &'static str> {
    let work = ParsedRule::new(&recurrence.rule).map_err(|_| "the schedule cannot be parsed")?;
    let clock = FireTimes::new(&work, &recurrence.details);
    let paused_at = view.paused.as_ref().map_or(view.updated_at, |pause| pause.since);
    let paused_at = paused_at.max(last.unwrap_or_default());
    let Some(first) = clock.first(view.created_at) else { return Ok(None) };
    // An interval without a start time takes its phase from its last fire time.
    let known = match work {
        ParsedRule::Every { start: None, .. } => last.unwrap_or(first),
        ParsedRule::Every { start: Some(_), .. } | ParsedRule::Cron(_) => first,
    };
    Ok(if first > paused_at { Some(first) } else { clock.skip_past(known, paused_at).0 })
}
