//! Remembers what runs depend on while tasks are evicted and recreated, and resolves each
//! dependency afterwards. It is resolved by id, because its target may have finished or been
//! recreated in another slot. A result from after the backup is referenced by its execution id.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;

use super::identity::{DurableRun, RunIdentity};
use crate::id::{InstanceId, RecordRef, Serial, Slot, Token};
use crate::spec::workflows::steps;
use crate::spec::{UpstreamOutcome, UpstreamResult};
use crate::state::rows::durable::Journal;
use crate::state::rows::record::flag;
use crate::state::rows::run_conditions::{Dependency, RunConditions};
use crate::state::view::{TaskStatus, TaskView};
use crate::state::{State, workflows};
use crate::stored_text;

/// What a dependency needs to know of a task that is no longer, or not yet, in memory.
#[derive(Clone, Debug)]
struct KnownTask {
    serial: Serial,
    /// `None` if the task is unfinished.
    end: Option<UpstreamResult>,
}

/// The data needed to rebuild dependencies, collected while tasks are evicted and recreated.
#[derive(Debug, Default)]
pub(super) struct DependencyLinks {
    /// The run conditions in the backup, by task and run.
    conditions: BTreeMap<RunIdentity, RunConditions>,
    /// The serial and outcome of each task with a newer row, by id.
    newer: BTreeMap<Box<str>, KnownTask>,
    /// The tasks with a newer row that no longer wait for their upstream tasks.
    released: BTreeSet<Serial>,
}

impl DependencyLinks {
    pub(super) fn of(state: &State) -> Self {
        let of_runs = state
            .records
            .all_conditions()
            .all()
            .filter_map(|(slot, it)| Some((RunIdentity::of(state, slot)?, it.clone())));
        let mut conditions: BTreeMap<_, _> = of_runs.collect();
        // A rerun leaves out the upstream tasks that no longer exist. If that is all of them, it
        // has no conditions, and must not start to wait now.
        for slot in state.records.slab().slots() {
            let profile =
                state.records.get(slot).and_then(|it| state.profile_of(it.reference(slot)));
            if profile.is_some_and(|it| !it.conditions().after.is_empty())
                && let Some(run) = RunIdentity::of(state, slot).filter(|run| run.is_later_run())
            {
                conditions.entry(run).or_default();
            }
        }
        Self { conditions, ..Self::default() }
    }

    /// The journal that a run has in the backup.
    pub(super) fn journal(&self, run: &DurableRun) -> Option<&Journal> {
        self.conditions.get(&run.identity())?.journal()
    }

    /// The conditions that a run has in the backup.
    pub(super) fn conditions(&self, run: RunIdentity) -> Option<&RunConditions> {
        self.conditions.get(&run)
    }

    /// Whether a newer row shows that a task no longer waits for its upstream tasks.
    pub(super) fn is_released(&self, task: Serial) -> bool {
        self.released.contains(&task)
    }

    /// Records what a row shows of a task, for the runs that depend on it.
    pub(super) fn note(&mut self, task: &TaskView) {
        let (serial, run) = (Serial(task.serial), task.last_run.as_ref());
        let fate = task.status.fate(run.map_or("", |run| &run.reason));
        let end = fate.map(|fate| UpstreamResult::new(fate, run.and_then(|run| run.token), None));
        if end.is_none()
            && run.is_some_and(|run| run.attempts > 0 || run.status == TaskStatus::Ready)
        {
            self.released.insert(serial);
        }
        self.newer.insert(task.id.clone(), KnownTask { serial, end });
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
    pub(super) fn dependency(
        &self,
        state: &State,
        before: &[Dependency],
        name: &str,
        id: &str,
    ) -> Option<Dependency> {
        // A deleted task that is still stopping cannot be found by its id.
        let is_stopping = |task: RecordRef| {
            let record = state.records.get(task.slot).filter(|it| it.serial == task.serial.0);
            record.is_some_and(|it| it.has(flag::DELETED) && !it.is_done())
        };
        let is_kept =
            |part: &Dependency| part.outcome.is_some() || part.task.is_some_and(is_stopping);
        let known = before.iter().find(|part| *part.name == *name && is_kept(part)).cloned();
        // An outcome in the backup is final. Otherwise prefer a task in memory, which the run can
        // still wait for, to what is only remembered of one.
        let part = known
            .or_else(|| workflows::resolve_upstream(state, id, &Vec::new()).ok())
            .or_else(|| self.ended_dependency(state, id));
        part.map(|part| Dependency { name: name.into(), ..part })
    }

    /// A dependency on a task that is not in memory, from its row or else from the dedup table.
    fn ended_dependency(&self, state: &State, id: &str) -> Option<Dependency> {
        let remembered = || {
            state.finished_task(id).map(|it| KnownTask {
                serial: Serial(it.serial),
                end: it.status.fate("").map(UpstreamResult::bare),
            })
        };
        let KnownTask { serial, end } = self.newer.get(id).cloned().or_else(remembered)?;
        // A task that is not in memory will never finish, so nothing may wait for it.
        let end = end.unwrap_or(UpstreamResult::bare(UpstreamOutcome::Cancelled));
        let has_failed = end.outcome == UpstreamOutcome::Failed;
        let reason = if has_failed { stored_text::FAILED_BEFORE_RESTORE } else { "" };
        Some(Dependency {
            task: Some(RecordRef { slot: Slot::NONE, serial }),
            outcome: Some(end),
            reason: reason.into(),
            name: id.into(),
        })
    }

    /// The steps of a workflow run that has started.
    pub(super) fn steps(
        &self,
        state: &State,
        slot: Slot,
        before: &[Dependency],
    ) -> Option<Vec<Dependency>> {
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
        let part = |name| self.dependency(state, before, name, &format!("{prefix}{name}"));
        Some(names.into_iter().map(|name| part(name).unwrap_or_else(|| unknown(name))).collect())
    }
}
