//! S46: `dtask troubles` lists exactly the troubles that exist, each with its true count, tasks and
//! cause, and none before its time. `ledger/alerts.rs` checks the failures of one-off tasks,
//! and `ledger/troubles.rs` the durable runs that have diverged.

use std::collections::BTreeMap;
use std::time::Duration;

use dtask_core::api::{Trouble, TroubleCause, TroubleKind, pattern};
use dtask_core::id::{RecordRef, Serial};
use dtask_core::spec::ReasonCode;
use dtask_core::state::view::{TaskStatus, WaitCode};
use dtask_core::stored_text;
use dtask_core::time::Timestamp;

use super::lines::Line;
use super::{Facts, mentions};
use crate::check::ledger::LedgerRecord;
use crate::check::{Verdict, hold};

const LISTED_MAX: usize = 20;
const LATE_AFTER: Duration = Duration::from_secs(10);
const FORGOTTEN_AFTER: Duration = Duration::from_secs(86_400);
const MISSED_FOR: Duration = Duration::from_secs(3 * 86_400);
const SKIPPED_MIN: u32 = 3;
/// A reply may be capped only if the leader has more tasks and runs than this.
const SCAN_MAX: usize = 2_000;

/// What distinguishes the troubles of schedules and pauses from each other.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    /// The pattern of the error.
    Failing(String),
    Missed,
    Overrunning,
    Skipping,
    PausedTask,
}

/// An affected task, with the values that the summary shows if it is the only one.
#[derive(Debug)]
struct Affected<'a> {
    id: &'a str,
    since: Timestamp,
    values: Vec<String>,
    error: String,
}

impl<'a> Facts<'a> {
    pub(super) fn s46_troubles_are_exact(&self, mut found: Vec<Trouble>, capped: bool) -> Verdict {
        hold!("S46", !capped || self.state.records() > SCAN_MAX, "few troubles are capped");
        if capped {
            return Ok(());
        }
        let is_sorted = found.is_sorted_by_key(|it| (it.kind, it.since));
        hold!("S46", is_sorted, "the troubles are not in order of severity and age: {found:?}");
        // A failed one-off task is shown as it was when it failed.
        for shown in found.iter().filter(|it| !is_of_one_offs(it)).flat_map(|it| &it.tasks) {
            let task = self.state.find(&shown.id).and_then(|it| self.state.task_summary(it));
            let names = task.map(|it| (it.name, &*it.profile.kind, &*it.profile.queue));
            let is_true = names.is_none_or(|it| it == (&*shown.name, &*shown.kind, &*shown.queue));
            hold!("S46", is_true, "{shown:?} is {names:?}");
        }
        let wall = self.now.wall;
        self.ledger.s46_calendar_troubles_are_exact(&found, wall)?;
        self.ledger.s46_failed_compensations_are_exact(&found)?;
        found.retain(|it| {
            !matches!(it.kind, TroubleKind::Calendar | TroubleKind::CompensationFailed)
        });
        let mut take = |what: &dyn std::fmt::Debug, fits: &dyn Fn(&Trouble) -> bool| {
            let place = found.iter().position(fits);
            hold!("S46", place.is_some(), "at {wall} no trouble describes {what:?}: {found:?}");
            place.map(|place| found.remove(place));
            Ok(())
        };
        for (cause, tasks) in self.affected_tasks() {
            take(&(&cause, &tasks), &|trouble| describes(trouble, &cause, &tasks))?;
        }
        for (queue, pause) in self.state.paused_queues() {
            if wall.since(pause.since) > FORGOTTEN_AFTER {
                take(&(queue, pause), &|it| {
                    (it.kind, it.since, it.count) == (TroubleKind::Paused, pause.since, 1)
                        && it.tasks.is_empty()
                        && (queue.is_empty() || mentions(&it.summary, queue))
                        && it.summary.contains(&*stored_text::display(&pause.note))
                })?;
            }
        }
        for mut line in self.state.ready_class_ids().filter_map(|class| self.line(class)) {
            line.runs.retain(|run| !self.state.is_key_full(run.key));
            let Some(oldest) = line.runs.iter().min_by_key(|run| run.sequence) else { continue };
            if wall.since(oldest.since) > LATE_AFTER && !self.ledger.is_paused(line.queue) {
                let what = (line.queue, line.kind, line.needs, oldest, &line.silent);
                take(&what, &|it| it.since == oldest.since && self.describes_line(it, &line))?;
            }
        }
        for trouble in found.into_iter().filter(|it| it.kind != TroubleKind::JournalDiverged) {
            let has_count = mentions(&trouble.summary, &trouble.count.to_string());
            let is_true = is_of_one_offs(&trouble) && has_count;
            hold!("S46", is_true, "at {wall} nothing accounts for {trouble:?}");
        }
        Ok(())
    }

    /// The schedules and paused tasks that have a trouble.
    fn affected_tasks(&self) -> BTreeMap<Cause, Vec<Affected<'a>>> {
        let (state, wall, mut all) = (self.state, self.now.wall, BTreeMap::<_, Vec<_>>::new());
        let mut add = |cause, id, since, values, error: &str| {
            let error = stored_text::display(error).into();
            all.entry(cause).or_default().push(Affected { id, since, values, error });
        };
        for (serial, record) in self.ledger.live_schedules() {
            // A deleted task may have lost its id, but then it has a run that is still stopping.
            let unfinished = self.ledger.unfinished_runs(serial);
            let of_run = unfinished.first().and_then(|&run| {
                state
                    .task_of(RecordRef { slot: self.ledger.record(run)?.slot, serial: Serial(run) })
            });
            let Some(task) = of_run.or_else(|| state.find(&record.id)) else { continue };
            let (id, runs) = (&*record.id, state.run_views(task));
            let last = runs.iter().find(|run| run.status.is_terminal());
            if let Some(view) = (record.failures > 0).then(|| state.task_brief(task)).flatten() {
                let failed = last.filter(|run| run.status == TaskStatus::Failed);
                let error = failed.and_then(|run| run.reason.lines().next()).unwrap_or_default();
                let (since, times) = match record.failures {
                    1 => (view.last_failure_at, vec![]),
                    times => (view.streak_start.or(view.last_success_at), vec![times.to_string()]),
                };
                let since = since.unwrap_or(view.created_at);
                add(Cause::Failing(pattern(error)), id, since, times, error);
            }
            let count = self.ledger.run_count(serial);
            let skipped = last.filter(|run| run.status == TaskStatus::Skipped);
            // A closed fire time is skipped on purpose.
            let skipped = skipped.filter(|run| run.reason_code() != Some(ReasonCode::Closed));
            if let Some(run) = self.ledger.missed_run(serial).filter(|_| record.paused.is_none())
                && run.finished_at.is_some_and(|at| wall.since(at) <= MISSED_FOR)
            {
                add(Cause::Missed, id, run.scheduled_for, vec![run.scheduled_for.to_string()], "");
            }
            let mut unfinished = unfinished.iter().filter_map(|run| self.ledger.record(*run));
            let has_later = unfinished.clone().any(|run| run.run_number() < count);
            let is_overtaken = |run: &&LedgerRecord| {
                has_later && state.last_fire_time(task) > Some(run.due_since())
            };
            match unfinished.find(|run| !run.beside).filter(is_overtaken) {
                Some(run) if skipped.is_some() && count - run.run_number() >= SKIPPED_MIN => {
                    add(Cause::Skipping, id, run.due_since(), vec![], "");
                }
                Some(run) if run.open.is_some() => {
                    add(Cause::Overrunning, id, run.due_since(), vec![], "");
                }
                Some(_) | None => {}
            }
        }
        for task in self.ledger.paused().filter(|task| task.done.is_none()) {
            if let Some(pause) = task.pause().filter(|it| wall.since(it.since) > FORGOTTEN_AFTER) {
                let note =
                    (!pause.note.is_empty()).then(|| stored_text::display(&pause.note).into());
                add(Cause::PausedTask, &task.id, pause.since, Vec::from_iter(note), "");
            }
        }
        all
    }

    /// Whether a trouble has the late runs of a line, and a cause that is true.
    fn describes_line(&self, trouble: &Trouble, line: &Line<'_>) -> bool {
        let Trouble { kind, cause, count, summary, advice, tasks, .. } = trouble;
        let first = line.runs.iter().take(LISTED_MAX);
        let mut first: Vec<_> =
            first.map(|run| (self.state.id_of(run.target), run.since)).collect();
        first.dedup_by_key(|(id, _)| *id);
        let has_runs = *count == line.runs.len() as u64
            && mentions(summary, &count.to_string())
            && tasks.iter().map(|it| (Some(&*it.id), it.since)).eq(first);
        if self.shortage(line) != WaitCode::NoFreeSlot {
            let needs_labels = self.shortage(line) == WaitCode::NoWorkerForLabels;
            return has_runs
                && advice.contains("--label") == needs_labels
                && *kind == TroubleKind::NoWorker
                && *cause == Some(TroubleCause::Shortage(self.shortage(line)))
                && self.names_shortage(summary, line);
        }
        let limits = self.ledger.queue_limits().find(|(queue, ..)| *queue == line.queue);
        let (concurrency, rate) = limits.map_or((None, None), |(_, most, rate)| (most, rate));
        let is_full = self.ledger.restriction(line.queue, self.plans.at).is_some();
        // A limit is also the cause if it leaves no more room than the workers do.
        let may_be_limited =
            is_full || rate.is_some() || self.plans.has_reservations() || self.has_room(line);
        let (silent, reserved) = (line.silent.first().copied(), self.reserved_for(line));
        let (is_true, value, option) = match cause {
            Some(TroubleCause::ConcurrencyLimit(it)) => {
                (concurrency == Some(*it) && may_be_limited, it.to_string(), "--concurrency")
            }
            Some(TroubleCause::RateLimit(it)) => (rate == Some(*it), it.to_string(), "--rate"),
            _ if is_full && rate.is_none() => return false,
            Some(TroubleCause::SilentWorker(name)) => (silent == Some(name), name.to_string(), ""),
            Some(TroubleCause::Reserved(task)) => {
                ((silent, reserved) == (None, Some(task)), task.to_string(), "--slots")
            }
            Some(TroubleCause::BusyWorkers) => {
                (silent.or(reserved).is_none(), line.kind.to_owned(), "--slots")
            }
            _ => return false,
        };
        has_runs
            && *kind == TroubleKind::Late
            && is_true
            && mentions(summary, line.queue)
            && mentions(summary, &value)
            && advice.contains(option)
    }
}

fn is_of_one_offs(trouble: &Trouble) -> bool {
    trouble.kind == TroubleKind::Failing && trouble.cause == Some(TroubleCause::OneOffTasks)
}

fn describes(trouble: &Trouble, cause: &Cause, affected: &[Affected<'_>]) -> bool {
    let Trouble { kind, since, count, summary, advice, error, tasks, .. } = trouble;
    let expected = match cause {
        Cause::Failing(_) => TroubleKind::Failing,
        Cause::Missed | Cause::Skipping => TroubleKind::Skipping,
        Cause::Overrunning => TroubleKind::Overrunning,
        Cause::PausedTask => TroubleKind::Paused,
    };
    let has_values = match affected {
        [only] => {
            only.values.iter().chain([&only.error]).all(|value| summary.contains(value))
                && (*cause == Cause::Overrunning || mentions(advice, only.id))
        }
        _ => mentions(summary, &count.to_string()),
    };
    *kind == expected
        && has_values
        && affected.iter().any(|it| it.error == *error)
        && trouble.cause == (*cause == Cause::Missed).then_some(TroubleCause::MissedFire)
        && *count == affected.len() as u64
        && Some(*since) == affected.iter().map(|it| it.since).min()
        && tasks.len() == affected.len().min(LISTED_MAX)
        && tasks
            .iter()
            .all(|task| affected.iter().any(|it| (it.id, it.since) == (&task.id, task.since)))
}
