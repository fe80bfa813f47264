//! Derives an unfinished task from its history rows, and from the backup where the rows have no
//! data. This module does not change the state.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::spec::schedule::{FireTimes, ParsedRule};
use crate::spec::{AttemptOutcome, Recurrence};
use crate::state::State;
use crate::state::outbox::{AttemptRow, RunRow, TaskRow};
use crate::state::rows::schedules::RunSeries;
use crate::state::view::{AttemptView, PauseView, RunCause, RunView, TaskStatus, TaskView};
use crate::stored_text;
use crate::time::Timestamp;

/// The description of an unfinished task to recreate.
#[derive(Debug)]
pub(super) struct TaskPlan {
    pub(super) row: TaskRow,
    /// `None` for a one-off task whose record is its only run.
    pub(super) schedule: Option<Box<RunSeries>>,
    /// The unfinished runs, in the order in which they must be admitted.
    pub(super) runs: Vec<UnfinishedRun>,
}

#[derive(Debug)]
pub(super) struct UnfinishedRun {
    pub(super) view: RunView,
    pub(super) failures: u16,
    /// The time until which the run waits.
    pub(super) until: Option<Timestamp>,
    /// The row of the running attempt.
    pub(super) open: Option<Box<AttemptView>>,
    pub(super) concurrent: bool,
    /// The payload that replaces the task's.
    pub(super) payload: Option<Box<[u8]>>,
    /// The run must not start: its payload is unknown, or was meant for another type or queue.
    pub(super) is_unrunnable: bool,
    /// The payload that a manual run has on record for a later retry.
    pub(super) recorded: Option<Box<[u8]>>,
}

/// Whether the task's runs are child records.
pub(super) const fn has_runs(view: &TaskView) -> bool {
    view.recurrence.is_some() || view.runs_count > 1
}

/// Whether retention may have deleted the task's history from time `then`.
pub(super) fn may_have_expired(state: &State, task: &TaskView, then: Timestamp) -> bool {
    let age = state.at().since(then).as_millis();
    state.retain_ms_of(task.profile.conditions()).is_some_and(|retain| u128::from(retain) <= age)
}

impl TaskPlan {
    pub(super) fn of(
        state: &State,
        mut row: TaskRow,
        (rows, after): (&[RunRow], u64),
        attempts: &[AttemptRow],
        warnings: &mut Vec<String>,
    ) -> Result<Self, &'static str> {
        let view = &row.view;
        let task = state.same_task(view);
        let before = task.and_then(|slot| state.schedules.get(slot));
        // Later sources override earlier ones. A task's row is never older than its runs' rows.
        let held = before.iter().flat_map(|it| it.live.values());
        let is_expired = |run: &RunView| {
            run.run.0 < view.runs_count
                && may_have_expired(state, view, run.scheduled_for)
                && rows.iter().all(|row| row.view.run != run.run)
        };
        let (expired, held): (Vec<_>, Vec<_>) =
            held.filter_map(|&slot| state.run_view(slot)).partition(is_expired);
        // Upholds S45: a deposed leader's uncommitted entries may have reused a change number. So a
        // row with any number counts if its run has finished or is unknown to the backup.
        let is_newer = |run: &&RunRow| {
            run.number > after
                || run.view.status.is_terminal()
                || before.is_some_and(|it| run.view.run.0 > it.runs)
        };
        let newer = rows.iter().filter(is_newer);
        let all =
            held.into_iter().chain(newer.map(|run| run.view.clone())).chain(view.last_run.clone());
        let all: BTreeMap<u32, RunView> = all.map(|run| (run.run.0, run)).collect();
        let unfinished = all.values().filter(|run| !run.status.is_terminal());
        let mut runs: Vec<UnfinishedRun> =
            unfinished.map(|it| UnfinishedRun::of(state, view, it, attempts)).collect();
        runs.sort_by_key(|it| (it.view.attempts == 0, it.view.status != TaskStatus::Ready));
        let mut doubt = |what: &str| warnings.push(format!("task {}: {what}", view.id));
        for run in expired {
            doubt(&format!(
                "run {} is no longer in the history database because `retain` expired; it is \
                 treated as finished",
                run.run
            ));
        }
        runs.iter().filter_map(|run| run.warning(state, view)).for_each(|what| doubt(&what));
        if !has_runs(view) {
            let own = runs.len() == 1;
            return if own {
                Ok(Self { row, schedule: None, runs })
            } else {
                Err("the task has no run")
            };
        }
        let counts = view.recurrence.as_ref().is_some_and(|it| it.details.max_runs.is_some());
        if counts && view.revision != before.map_or(1, |it| it.revision) {
            doubt(
                "it was updated after the backup, so earlier runs may count against max_runs; \
                 check how many runs remain",
            );
        }
        if before.is_some_and(|it| it.backfill.is_some())
            || runs.iter().any(|run| run.view.cause == RunCause::Backfill)
        {
            doubt("a backfill was in progress; start it again for the fire times that have no run");
        }
        let schedule = schedule(view, before, &all)?;
        // The row of a paused task does not show a fire time that was overdue at the pause.
        let has_ended = view.recurrence.is_some() && schedule.next_run_at.is_none();
        if has_ended && view.paused.is_some() && runs.is_empty() && !row.deleted {
            doubt(
                "it was paused after its last fire time, so it has finished; fire times that were \
                 overdue at the pause do not run",
            );
        }
        // The row looks the same whether the schedule was cancelled, or only its runs were
        // cancelled while it had no next fire time.
        let stops = |run: &UnfinishedRun| run.open.as_ref().is_some_and(|open| open.stop_requested);
        let would_fire = view.next_run_at.is_none()
            && (schedule.next_run_at.is_some() || schedule.awaits_run_end);
        if would_fire && !row.deleted && !runs.is_empty() && runs.iter().all(stops) {
            let note = stored_text::RESTORED_MAYBE_CANCELLED;
            doubt(&stored_text::display(note));
            row.view.paused = Some(PauseView { since: state.at(), note: note.into() });
        }
        Ok(Self { row, schedule: Some(Box::new(schedule)), runs })
    }
}

impl UnfinishedRun {
    fn of(state: &State, task: &TaskView, view: &RunView, attempts: &[AttemptRow]) -> Self {
        let own = || attempts.iter().filter(|it| it.run == view.run).map(|it| &it.view);
        let running = view.status == TaskStatus::Running;
        let closed = view.attempts.saturating_sub(running.into());
        let free = own().filter(|it| it.outcome == Some(AttemptOutcome::Interrupted)).count();
        let failures = closed.saturating_sub(u16::try_from(free).unwrap_or(u16::MAX));
        let open = own().find(|it| running && it.attempt == view.attempts && it.outcome.is_none());
        let waits = view.status == TaskStatus::Waiting && task.status == TaskStatus::Waiting;
        let slot = state.same_task(task);
        let held = slot.and_then(|slot| state.schedules.get(slot)?.live.get(&view.run.0));
        let held = held.and_then(|&run| state.slab.get(run));
        let kept = slot.and_then(|slot| state.extras.get(&slot)?.retained_for(view.run.0));
        // Upholds S33: a started run keeps its payload.
        let begun = slot.filter(|_| held.is_some_and(|run| run.attempts > 0));
        let begun = begun.and_then(|slot| state.slab.get(slot)).map(|it| it.body.payload());
        let payload = kept.or(begun.filter(|it| *it != &*task.payload));
        // Upholds S22: a recreated run gets its task's current type and queue, for which its
        // payload was never authorized.
        let was = held.and_then(|run| state.profiles.get(run.profile)).map(|it| &it.profile);
        let moved =
            was.is_some_and(|it| it.kind != task.profile.kind || it.queue != task.profile.queue);
        // A manual run may have had its own payload, which these rows do not contain.
        let unknown = held.is_none() && matches!(view.cause, RunCause::Trigger | RunCause::Retry);
        Self {
            view: view.clone(),
            failures: failures.min(task.profile.retry.max_retries),
            until: task.wait.as_ref().and_then(|wait| wait.until).filter(|_| waits),
            open: open.cloned().map(Box::new),
            concurrent: held.is_some_and(|run| run.body.run_head().concurrent),
            payload: payload.filter(|_| !moved).map(Box::from),
            recorded: held
                .and_then(|run| run.body.run_head().own_payload)
                .filter(|own| own.is_empty() || !moved)
                .map(Box::from),
            is_unrunnable: unknown || moved && payload.is_some(),
        }
    }

    /// A warning about this run, if its rows are ambiguous.
    fn warning(&self, state: &State, task: &TaskView) -> Option<String> {
        let overdue = |open: &AttemptView| {
            task.updated_at.since(open.opened_at).as_millis() >= task.profile.run_timeout_ms.into()
        };
        let what = match self.open.as_deref() {
            _ if self.is_unrunnable => {
                "was unfinished and cannot be continued; trigger or retry it"
            }
            Some(open) if open.stop_requested && overdue(open) => {
                "was being stopped and is now cancelled; retry it if it was stopped by its \
                 timeout"
            }
            Some(open)
                if task.profile.has_steps() && may_have_expired(state, task, open.opened_at) =>
            {
                "is older than its `retain` period, so steps that are no longer in the history \
                 database will run again"
            }
            Some(_) | None => return None,
        };
        Some(format!("run {} {what}", self.view.run))
    }
}

/// Rebuilds the run counters and the next fire time of a task with child runs.
fn schedule(
    view: &TaskView,
    before: Option<&RunSeries>,
    runs: &BTreeMap<u32, RunView>,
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
    if let Some(max_runs) = recurrence.details.max_runs {
        let (known, counted) = before.map_or((0, 0), |it| (it.runs, it.counted));
        let since = fired().filter(|it| it.run.0 > known && it.status != TaskStatus::Skipped);
        // A schedule with a next fire time, or an idle unfinished one, has a run left.
        let left = view.next_run_at.is_some() || runs.values().all(|it| it.status.is_terminal());
        let bound = max_runs.saturating_sub(left.into());
        schedule.counted = counted.saturating_add(since.count() as u32).min(bound);
        if schedule.counted == max_runs {
            return Ok(schedule);
        }
    }
    let busy = fired().any(|run| !run.status.is_terminal());
    match view.next_run_at {
        Some(next) => schedule.next_run_at = Some(next),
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
    let known = match work {
        ParsedRule::Every { start: None, .. } => last.unwrap_or(first),
        ParsedRule::Every { start: Some(_), .. } | ParsedRule::Cron(_) => first,
    };
    Ok(if first > paused_at { Some(first) } else { clock.skip_past(known, paused_at).0 })
}
