//! Rebuilds each unfinished run's conditions once all tasks exist again: its links to upstream
//! tasks and steps, and its journal. `links` resolves each dependency.

use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;

use super::durable::restore_journal;
use super::identity::RunIdentity;
use super::links::DependencyLinks;
use super::{RestoreWarning, WarningKind};
use crate::id::Slot;
use crate::spec::{UpstreamOutcome, UpstreamResult};
use crate::state::rows::run_conditions::{ConditionsHead, Dependency, RunConditions};
use crate::state::{State, keys};

/// Rebuilds the run conditions of every unfinished run that needs them.
pub(super) fn relink(
    state: &mut State,
    links: &DependencyLinks,
    warnings: &mut Vec<RestoreWarning>,
) {
    let none = RunConditions::default();
    for slot in state.records.slab().slots() {
        let Some(run) = RunIdentity::of(state, slot) else { continue };
        let Some(profile) = state.profile_of(state.records.reference(slot)) else { continue };
        let before = links.conditions(run);
        // A workflow that is being stopped may have the plain definition of a later edit.
        if before.is_none() && profile.is_plain() && state.records.conditions(slot).is_none() {
            continue;
        }
        let after = profile.conditions().after.clone();
        let waited = before.map_or(!after.is_empty(), |run_conditions| run_conditions.head.waits);
        let (waits, before) = (waited && !links.is_released(run.task), before.unwrap_or(&none));
        // History knows the newer attempts of a run that was recreated.
        let newer = state.records.conditions(slot).unwrap_or(&none);
        let lost = newer.head.lost.max(before.head.lost);
        let has_unknown_outcome = newer.head.has_unknown_outcome || before.head.has_unknown_outcome;
        state.edit(slot).drop_conditions();
        let dependent = Dependent { slot, run, after: &after, before, waits };
        let mut parts = dependent.upstreams(state, links, warnings);
        let (upstreams, before_head) = (parts.len() as u16, before.head.clone());
        // The parent may be in another slot now. `durable` links the children that are still
        // awaited, and cancels the others.
        let head = ConditionsHead {
            upstreams,
            waits,
            lost,
            has_unknown_outcome,
            parent: None,
            ..before_head
        };
        parts.extend(links.steps(state, slot, before.steps()).unwrap_or_default());
        state.edit(slot).conditions_head(|held| *held = head);
        for (index, part) in parts.into_iter().enumerate() {
            state.edit(slot).set_dependency(index, part);
        }
        if let Some(journal) = before.journal() {
            restore_journal(state, slot, journal);
        }
        // The run may have been admitted without its dependencies, and they may have outcomes that
        // it has not acted on yet.
        state.hold_if_blocked(slot);
        keys::promote_touched_keys(state);
        state.alarm_now(slot);
    }
}

/// A run whose upstream tasks must be resolved again.
struct Dependent<'a> {
    slot: Slot,
    run: RunIdentity,
    /// The ids of its upstream tasks.
    after: &'a [Box<str>],
    /// Its conditions in the backup.
    before: &'a RunConditions,
    /// It still waits for its upstream tasks.
    waits: bool,
}

impl Dependent<'_> {
    /// Resolves the upstream tasks, and warns of those that the run cannot wait for as it did.
    fn upstreams(
        self,
        state: &State,
        links: &DependencyLinks,
        warnings: &mut Vec<RestoreWarning>,
    ) -> Vec<Dependency> {
        let Self { slot, run, after, before, waits } = self;
        let mut parts = Vec::new();
        for id in after {
            // P18.6: a task created after this one only reuses the id of its upstream task.
            let came_before = |part: &Dependency| {
                run.is_later_run() || part.task.is_none_or(|task| task.serial < run.task)
            };
            let part = links.dependency(state, before.upstreams(), id, id).filter(came_before);
            let task = state.id_of(state.records.reference(slot)).unwrap_or_default();
            let mut warn = |kind, line| {
                warnings.push(RestoreWarning { kind, task: Some(task.into()), line });
            };
            if waits && part.as_ref().is_some_and(|part| has_missed_upstream_run(state, slot, part))
            {
                warn(
                    WarningKind::UpstreamRunMissed,
                    format!(
                        "task {task} will wait for the next run of {id}, although an earlier run \
                     has finished"
                    ),
                );
            } else if part.is_none() && waits {
                warn(
                    WarningKind::UpstreamMissing(id.clone()),
                    format!(
                        "task {task} depends on {id}, which is not in the history database and is \
                     treated as cancelled"
                    ),
                );
                parts.push(Dependency {
                    outcome: Some(UpstreamResult::bare(UpstreamOutcome::Cancelled)),
                    ..Dependency::named(id)
                });
            }
            // A run that no longer waits keeps only outcomes, or it would start to wait again.
            parts.extend(part.filter(|part| waits || part.outcome.is_some()));
        }
        parts
    }
}

/// Whether a run waits for a schedule that has finished a run since this one was created.
fn has_missed_upstream_run(state: &State, slot: Slot, part: &Dependency) -> bool {
    let schedule = part.awaits().and_then(|task| state.records.series(task.slot));
    let ended = schedule.and_then(|it| it.last_success_at.max(it.last_failure_at));
    ended > state.records.require(slot).map(|run| run.created_at)
}
