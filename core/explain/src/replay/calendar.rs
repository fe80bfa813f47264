//! Recomputes the fire time decisions in an entry with the leader's own code.
//!
//! A decision depends on the state before the entry, but counts only if `apply` accepts it: a
//! refused command was planned on an older state.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use dtask_core::id::RecordRef;
use dtask_core::leader::firing::ScheduleEvaluator;
use dtask_core::spec::ReasonCode;
use dtask_core::state::command::entry::EntryRef;
use dtask_core::state::{Applied, Changes, Command, DueSchedule, State};
use dtask_core::time::Timestamp;

use super::report::{FIRES_LISTED_MAX, Finding, FireDecision, Report};

/// One decision of an entry, as recorded and as this binary makes it.
pub(super) struct Comparison {
    /// The command's position in the entry.
    position: usize,
    task: RecordRef,
    fire_time: Timestamp,
    recorded: FireDecision,
    recomputed: Option<FireDecision>,
}

/// Recomputes the decisions of `entry` on the state before it.
pub(super) fn recompute(
    firing: &mut ScheduleEvaluator,
    state: &State,
    entry: &EntryRef<'_>,
) -> Vec<Comparison> {
    let commands = entry.commands().enumerate();
    let decisions: Vec<_> = commands
        .filter_map(|(position, command)| Some((position, Recorded::of(&command.ok()?)?)))
        .filter(|(_, it)| state.revision_of(it.task) == it.revision)
        .collect();
    if decisions.is_empty() {
        return Vec::new();
    }
    let at = entry.at();
    let tasks: BTreeSet<_> = decisions.iter().map(|(_, it)| it.task).collect();
    let due = state.due_schedules(at, tasks.len(), |task| tasks.contains(&task));
    firing.reset_budget();
    let compare = |(position, recorded): (usize, Recorded)| {
        let Recorded { task, fire_time, is_backfill, decision, .. } = recorded;
        let command = if is_backfill {
            let backfill = state.due_backfills().find(|it| it.task == task)?;
            (backfill.cursor.next == fire_time).then_some(())?;
            firing.fire_backfill(&backfill, state).map(Command::Fire)
        } else if state.stored_fire(task)?.next != fire_time {
            return None;
        } else if let Some(correction) = firing.correct(task, state, at)
            // The leader may have planned the entry before a raise of the level was applied.
            && correction.level() <= entry.level().max(dtask_core::member::LEVEL_FLOOR)
        {
            Some(correction)
        } else if let Some(due) = due.iter().find(|it| it.task == task) {
            // The leader may have planned the command before a resume of the cluster was applied.
            // It then skips no fire time for the pause, or only those of an earlier pause, and
            // leaves the rest to its next command.
            let was_paused = decision.skip == Some(ReasonCode::Paused.as_str());
            let skips_through = due.skips_through.filter(|_| was_paused);
            let last = decision.next.map_or(Timestamp::MAX, |next| next.plus_micros(-1));
            let skips_through = skips_through.map(|through| through.min(last));
            firing.fire(&DueSchedule { skips_through, ..due.clone() }, state, at).map(Command::Fire)
        } else {
            // The log moves a future fire time, and this binary would leave it where it is.
            (decision.skip == Some(ReasonCode::Moved.as_str())).then_some(())?;
            let (next, lanes) = (Some(fire_time), state.position(task)?.clone());
            let kept = FireDecision {
                skip: None,
                also_missed: 0,
                next,
                position: lanes,
                moved_from: None,
            };
            let recomputed = Some(kept);
            return Some(Comparison { position, task, fire_time, recorded: decision, recomputed });
        };
        let recomputed = command.as_ref().and_then(Recorded::of).map(|it| it.decision);
        Some(Comparison { position, task, fire_time, recorded: decision, recomputed })
    };
    decisions.into_iter().filter_map(compare).collect()
}

/// Adds the comparisons of the commands that `apply` accepted to the report.
pub(super) fn record(all: Vec<Comparison>, state: &State, changes: &Changes, report: &mut Report) {
    for Comparison { position, task, fire_time, recorded, recomputed } in all {
        if matches!(changes.answers.get(position), None | Some(Applied::Refused(_))) {
            continue;
        }
        report.fires_compared += 1;
        if recomputed.as_ref() == Some(&recorded) {
            continue;
        }
        report.fires_different += 1;
        if report.fires_different <= FIRES_LISTED_MAX {
            let (index, task) = (state.applied_index(), state.task_summary(task));
            let task = task.map_or("", |task| task.id).into();
            report.findings.push(Finding::Fire { index, task, fire_time, recorded, recomputed });
        }
    }
}

/// The decision in a `Fire` or `Reschedule` command.
struct Recorded {
    task: RecordRef,
    revision: u32,
    fire_time: Timestamp,
    is_backfill: bool,
    decision: FireDecision,
}

impl Recorded {
    fn of(command: &Command<'_>) -> Option<Self> {
        let (task, revision, fire_time, is_backfill, decision) = match command {
            Command::Fire(it) => {
                let (skip, also_missed) = (it.skip.map(skip_reason), it.also_missed);
                let position =
                    it.calendar.as_ref().map(|it| it.position.clone()).unwrap_or_default();
                let decision = FireDecision {
                    skip,
                    also_missed,
                    next: it.next,
                    position,
                    moved_from: it.moved_from,
                };
                (it.target, it.revision, it.fire_time, it.is_backfill, decision)
            }
            Command::Reschedule(it) => {
                let decision = FireDecision {
                    skip: Some(ReasonCode::Moved.as_str()),
                    also_missed: 0,
                    next: Some(it.to),
                    position: it.position.clone(),
                    moved_from: None,
                };
                (it.target, it.revision, it.from, false, decision)
            }
            _ => return None,
        };
        Some(Self { task, revision, fire_time, is_backfill, decision })
    }
}

/// Maps a recorded reason to a constant, so that no text from the log reaches a trace.
pub(super) fn skip_reason(recorded: &str) -> &'static str {
    let known = [ReasonCode::Misfire, ReasonCode::Paused, ReasonCode::Moved, ReasonCode::Closed];
    known.map(ReasonCode::as_str).into_iter().find(|reason| *reason == recorded).unwrap_or("other")
}
