//! Rebuilds the links from runs to their steps and upstream tasks after reconciliation. Links are
//! resolved by id, because the target may have finished or been recreated in another slot. A result
//! from after the backup is referenced by its execution id.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::DurableRun;
use super::durable::families::restore_journal;
use crate::id::{InstanceId, RecordRef, RunNumber, Serial, Slot, Token};
use crate::spec::workflows::steps;
use crate::spec::{UpstreamOutcome, UpstreamResult};
use crate::state::State;
use crate::state::keys;
use crate::state::rows::durable::Journal;
use crate::state::rows::record::flag;
use crate::state::rows::run_conditions::{ConditionsHead, Dependency, RunConditions};
use crate::state::view::{TaskStatus, TaskView};
use crate::state::workflows;
use crate::stored_text;

/// The data needed to rebuild dependencies, collected while tasks are evicted and recreated.
#[derive(Debug, Default)]
pub(super) struct DependencyLinks {
    /// The run conditions in the backup, by task and run.
    conditions: BTreeMap<(Serial, RunNumber), RunConditions>,
    /// The serial and outcome of each task with a newer row, by id.
    newer: BTreeMap<Box<str>, (Serial, Option<UpstreamResult>)>,
    /// The tasks with a newer row that no longer wait for their upstream tasks.
    released: BTreeSet<Serial>,
}

impl DependencyLinks {
    pub(super) fn of(state: &State) -> Self {
        let courses = state
            .records
            .all_conditions()
            .all()
            .filter_map(|(slot, it)| Some((run_identity(state, slot)?, it.clone())));
        let mut conditions: BTreeMap<_, _> = courses.collect();
        // A rerun leaves out the upstream tasks that no longer exist. If that is all of them, it
        // has no conditions, and must not start to wait now.
        for slot in state.records.slab().slots() {
            let profile =
                state.records.get(slot).and_then(|it| state.profile_of(it.reference(slot)));
            if profile.is_some_and(|it| !it.conditions().after.is_empty())
                && let Some(run) = run_identity(state, slot).filter(|run| run.1 > RunNumber(1))
            {
                conditions.entry(run).or_default();
            }
        }
        Self { conditions, ..Self::default() }
    }

    /// The journal that a run has in the backup.
    pub(super) fn journal(&self, run: &DurableRun) -> Option<&Journal> {
        self.conditions.get(&(Serial(run.incarnation), run.run))?.journal()
    }

    pub(super) fn note(&mut self, task: &TaskView) {
        let (serial, run) = (Serial(task.serial), task.last_run.as_ref());
        let fate = task.status.fate(run.map_or("", |run| &run.reason));
        let end = fate.map(|fate| UpstreamResult::new(fate, run.and_then(|run| run.token), None));
        if end.is_none()
            && run.is_some_and(|run| run.attempts > 0 || run.status == TaskStatus::Ready)
        {
            self.released.insert(serial);
        }
        self.newer.insert(task.id.clone(), (serial, end));
    }

    /// The ids of a task's upstream tasks, and of its steps that have newer rows.
    pub(super) fn awaited_by(&self, task: &TaskView) -> Vec<Box<str>> {
        let mut ids = task.profile.conditions().after.clone();
        if task.profile.has_steps() && task.status == TaskStatus::Running {
            let prefix: Box<str> = format!("{}~", task.id).into();
            let behind = self.newer.range(prefix.clone()..).map(|(id, _)| id);
            ids.extend(behind.take_while(|id| id.starts_with(&*prefix)).cloned());
        }
        ids
    }

    /// Resolves the dependency `name` on task `id`. `before` is the run's list in the backup.
    fn dependency(
        &self,
        state: &State,
        before: &[Dependency],
        (name, id): (&str, &str),
    ) -> Option<Dependency> {
        // A deleted task that is still stopping cannot be found by its id.
        let is_stopping = |task: RecordRef| {
            let record = state.records.get(task.slot).filter(|it| it.serial == task.serial.0);
            record.is_some_and(|it| it.has(flag::DELETED) && !it.is_done())
        };
        let is_kept =
            |part: &Dependency| part.outcome.is_some() || part.task.is_some_and(is_stopping);
        let known = before.iter().find(|part| *part.name == *name && is_kept(part)).cloned();
        let part = known
            .or_else(|| workflows::resolve_upstream(state, id, &Vec::new()).ok())
            .or_else(|| {
                let remembered = || {
                    state
                        .finished_task(id)
                        .map(|it| (Serial(it.serial), it.status.fate("").map(UpstreamResult::bare)))
                };
                let (serial, end) = self.newer.get(id).cloned().or_else(remembered)?;
                let end = end.unwrap_or(UpstreamResult::bare(UpstreamOutcome::Cancelled));
                let reason = if end.outcome == UpstreamOutcome::Failed {
                    stored_text::FAILED_BEFORE_RESTORE
                } else {
                    ""
                }
                .into();
                Some(Dependency {
                    task: Some(RecordRef { slot: Slot::NONE, serial }),
                    outcome: Some(end),
                    reason,
                    name: id.into(),
                })
            });
        part.map(|part| Dependency { name: name.into(), ..part })
    }

    /// The steps of a workflow run that has started.
    fn steps(&self, state: &State, slot: Slot, before: &[Dependency]) -> Option<Vec<Dependency>> {
        let token = state.records.require(slot)?.last_token;
        state.attempts.open(token).filter(|open| open.instance == InstanceId::SCHEDULER)?;
        let prefix = steps::id_of(state.id_of(state.records.reference(slot))?, Token(token), "");
        let mut names: Vec<&str> =
            state.records.step_rows(slot).iter().map(|row| row.name).collect();
        // A broadcast creates all steps at once, so a missing one would be awaited forever.
        let end = names.is_empty().then(|| UpstreamResult::bare(UpstreamOutcome::Cancelled));
        let unknown = |name| Dependency { outcome: end.clone(), ..Dependency::named(name) };
        if names.is_empty() {
            // A broadcast has no table of steps, so collect the names from the step ids.
            let made =
                self.newer.range(prefix.clone()..).map_while(|(id, _)| id.strip_prefix(&*prefix));
            names
                .extend(made.chain(before.iter().map(|part| &*part.name)).collect::<BTreeSet<_>>());
            names.truncate(crate::limits::STEPS_MAX);
        }
        let part = |name| self.dependency(state, before, (name, &format!("{prefix}{name}")));
        Some(names.into_iter().map(|name| part(name).unwrap_or_else(|| unknown(name))).collect())
    }
}

/// Rebuilds the run conditions of every unfinished run that needs them.
pub(super) fn relink(state: &mut State, links: &DependencyLinks, warnings: &mut Vec<String>) {
    let none = RunConditions::default();
    for slot in state.records.slab().slots() {
        let Some(run) = run_identity(state, slot) else { continue };
        let Some(profile) = state.profile_of(state.records.reference(slot)) else { continue };
        let before = links.conditions.get(&run);
        // A workflow that is being stopped may have the plain definition of a later edit.
        if before.is_none() && profile.is_plain() && state.records.conditions(slot).is_none() {
            continue;
        }
        let after = profile.conditions().after.clone();
        let waited = before.map_or(!after.is_empty(), |run_conditions| run_conditions.head.waits);
        let (waits, before) = (waited && !links.released.contains(&run.0), before.unwrap_or(&none));
        // History has the newer count for a run that was recreated.
        let lost = state.records.conditions(slot).map_or(0, |it| it.head.lost);
        state.edit(slot).drop_conditions();
        let mut parts = Vec::new();
        for id in &after {
            // P18.6: a task created after this one only reuses the id of its upstream task.
            let came_before = |part: &Dependency| {
                run.1 > RunNumber(1) || part.task.is_none_or(|task| task.serial < run.0)
            };
            let part = links.dependency(state, before.upstreams(), (id, id)).filter(came_before);
            let task = state.id_of(state.records.reference(slot)).unwrap_or_default();
            if waits && part.as_ref().is_some_and(|part| has_missed_upstream_run(state, slot, part))
            {
                warnings.push(format!(
                    "task {task} will wait for the next run of {id}, although an earlier run \
                     has finished"
                ));
            } else if part.is_none() && waits {
                warnings.push(format!(
                    "task {task} depends on {id}, which is not in the history database and is \
                     treated as cancelled"
                ));
                parts.push(Dependency {
                    outcome: Some(UpstreamResult::bare(UpstreamOutcome::Cancelled)),
                    ..Dependency::named(id)
                });
            }
            parts.extend(part.filter(|part| waits || part.outcome.is_some()));
        }
        let (upstreams, lost) = (parts.len() as u16, lost.max(before.head.lost));
        let head = ConditionsHead { upstreams, waits, lost, parent: None, ..before.head.clone() };
        parts.extend(links.steps(state, slot, before.steps()).unwrap_or_default());
        state.edit(slot).conditions_head(|held| *held = head);
        for (index, part) in parts.into_iter().enumerate() {
            state.edit(slot).set_dependency(index, part);
        }
        if let Some(journal) = before.journal() {
            restore_journal(state, slot, journal);
        }
        state.hold_if_blocked(slot);
        keys::promote_touched_keys(state);
        state.alarm_now(slot);
    }
}

/// Whether a run waits for a schedule that has finished a run since this one was created.
fn has_missed_upstream_run(state: &State, slot: Slot, part: &Dependency) -> bool {
    let schedule = part.awaits().and_then(|task| state.records.series(task.slot));
    let ended = schedule.and_then(|it| it.last_success_at.max(it.last_failure_at));
    ended > state.records.require(slot).map(|run| run.created_at)
}

pub(super) fn run_identity(state: &State, slot: Slot) -> Option<(Serial, RunNumber)> {
    let run = state.run_view(slot).filter(|run| !run.status.is_terminal())?;
    Some((state.task_of(state.records.reference(slot))?.serial, run.run))
}
