//! Dependencies: a run waits for its upstream tasks (P18.6), and a workflow waits for its steps.
//! When a task finishes, its outcome is copied to each run that waits for it.

use alloc::vec::Vec;

use crate::cursor::Cursor;
use crate::id::{Slot, Token};
use crate::invariant::Assume;
use crate::limits;
use crate::seeded_bugs::Bug;
use crate::spec::workflows::upstream::read_archived_upstreams;
use crate::spec::{ArchivedUpstreams, OnFailure, UpstreamOutcome, UpstreamResult};
use crate::state::changes::Changes;
use crate::state::rows::record::{Phase, flag};
use crate::state::rows::run_conditions::{Dependency, FinishReason};
use crate::state::view::{RunCause, RunView, TaskStatus};
use crate::state::{Refusal, Rerun, RerunKind, State};

/// The longest excerpt of a step's error that its workflow run keeps.
const REASON_BYTES_MAX: usize = 100;

/// One dependency of a run. Its upstream tasks come first, and then its steps.
#[derive(Clone, Copy)]
pub(super) struct DependencyRef {
    pub(super) slot: Slot,
    pub(super) index: usize,
}

/// Resolves the upstream tasks of a new task. Only history has the result of an archived task,
/// so the submit is refused until the command carries that result in `archived`.
pub(in crate::state) fn resolve_upstreams(
    state: &State,
    profile: u32,
    archived: &ArchivedUpstreams,
) -> Result<Vec<Dependency>, Refusal> {
    upstream_ids(state, profile).map(|id| resolve_upstream(state, id, archived)).collect()
}

/// Resolves the upstream tasks of a rerun, omitting those that cannot be resolved.
pub(in crate::state) fn resolve_upstreams_for_rerun(
    state: &State,
    profile: u32,
    archived: &[u8],
) -> Vec<Dependency> {
    let archived = read_archived_upstreams(&mut Cursor::new(archived)).unwrap_or_default();
    upstream_ids(state, profile)
        .filter_map(|id| resolve_upstream(state, id, &archived).ok())
        .collect()
}

/// Refuses a retry whose failure policy needs the outcome of an upstream task that no longer exists
/// (S139). If the task's latest run has started, that outcome has already let it run.
pub(in crate::state) fn check_upstreams_exist(
    state: &State,
    profile: u32,
    latest: Option<&RunView>,
    rerun: &Rerun<'_>,
) -> Result<(), Refusal> {
    let Some(own) = state.records.profile(profile).map(|it| it.profile.conditions()) else {
        return Ok(());
    };
    if !state.rules().applies_upstream_policy_to_retries()
        || rerun.kind == RerunKind::Trigger
        || own.on_failure == OnFailure::Run
        || latest.is_some_and(|run| run.attempts > 0)
    {
        return Ok(());
    }
    let known = resolve_upstreams_for_rerun(state, profile, rerun.archived_upstreams);
    if known.len() == own.after.len() { Ok(()) } else { Err(Refusal::UpstreamUnknown) }
}

pub(in crate::state) fn upstream_ids(state: &State, profile: u32) -> impl Iterator<Item = &str> {
    let held = state.records.profile(profile).into_iter();
    held.flat_map(|held| &held.profile.conditions().after).map(|id| &**id)
}

pub(in crate::state) fn resolve_upstream(
    state: &State,
    id: &str,
    archived: &ArchivedUpstreams,
) -> Result<Dependency, Refusal> {
    let Some(task) = state.find(id) else {
        let reported = archived.iter().find(|(own, _)| **own == *id && !state.is_deleted(id));
        let (_, outcome) = reported.ok_or(Refusal::UpstreamUnknown)?;
        return Ok(Dependency { outcome: Some(outcome.clone()), ..Dependency::named(id) });
    };
    if state.dependents_len(task) >= limits::DEPENDENTS_MAX {
        return Err(Refusal::TooManyDependents);
    }
    let outcome = outcome_for_dependents(state, task.slot);
    Ok(Dependency { task: Some(task), outcome, ..Dependency::named(id) })
}

pub(in crate::state) fn hold_for_upstreams(
    state: &mut State,
    slot: Slot,
    upstreams: Vec<Dependency>,
) {
    if upstreams.is_empty() {
        return;
    }
    state
        .edit(slot)
        .conditions_head(|head| (head.upstreams, head.waits) = (upstreams.len() as u16, true));
    for (index, dependency) in upstreams.into_iter().enumerate() {
        let outcome =
            dependency.outcome.map(|outcome| outcome.within(&mut result_capacity(state, slot)));
        state.edit(slot).set_dependency(index, Dependency { outcome, ..dependency });
    }
    state.alarm_now(slot);
}

/// Once all upstream tasks have finished, releases the run or finishes it according to its
/// failure policy. A triggered run is always released (S139).
pub(in crate::state) fn check_upstreams(state: &mut State, slot: Slot, changes: &mut Changes) {
    let Some(conditions) =
        state.records.conditions(slot).filter(|conditions| conditions.head.waits)
    else {
        return;
    };
    let Some(fates) =
        conditions.upstreams().iter().map(Dependency::fate).collect::<Option<Vec<_>>>()
    else {
        return;
    };
    let Some(run) = state.records.require(slot) else { return };
    let (held, is_first) = (run.phase == Phase::Held, !run.has(flag::RUN));
    let obeys = is_first
        || run.body.run_head().cause == RunCause::Retry
            && state.records.ending(slot).is_none()
            && state.rules().applies_upstream_policy_to_retries()
            && !Bug::RetryIgnoresUpstream.is_on();
    let own = state.records.profile(run.profile).map(|it| it.profile.conditions());
    // The failure that a retried cleanup is for can be that of a task that no longer exists.
    let own = own.filter(|own| {
        obeys && (is_first || own.on_failure != OnFailure::Only || fates.len() == own.after.len())
    });
    if let Some(fate) = own.and_then(|it| it.on_failure.outcome_without_running(fates.into_iter()))
    {
        // A retry that never starts must not compensate the earlier run whose journal it reuses.
        state.touch_run(slot);
        state.edit(slot).unlink();
        state.edit(slot).conditions_head(|head| head.finish_reason = Some(FinishReason::of(fate)));
        return state.finish_now(slot, fate.into(), changes);
    }
    state.edit(slot).conditions_head(|head| head.waits = false);
    if held {
        state.touch_run(slot);
        state.admit(slot, None, changes);
    }
}

/// Passes the outcome of a touched, finished record to its dependents and drops its conditions.
pub(in crate::state) fn run_finished(
    state: &mut State,
    slot: Slot,
    status: TaskStatus,
    changes: &mut Changes,
) {
    let parent = state.records.parent_of(slot);
    let task = parent.unwrap_or_else(|| state.records.reference(slot));
    // A skipped fire time does not resolve a dependency on the schedule.
    let counts = parent.is_none()
        || status != TaskStatus::Skipped
        || state.records.conditions(slot).is_some_and(|it| it.head.finish_reason.is_some());
    if let Some(runs) =
        state.records.all_conditions().dependents(task.serial).filter(|_| counts).cloned()
        && let Some(end) = outcome_for_dependents(state, slot)
    {
        let reason = state.run_view(slot).map(|run| run.reason).unwrap_or_default();
        let reason = reason.split(char::is_control).next().unwrap_or_default();
        let reason = &reason[..reason.floor_char_boundary(REASON_BYTES_MAX)];
        changes.resolved_dependencies += runs.len();
        for (run, index) in runs {
            resolve_dependency(state, DependencyRef { slot: run, index }, &end, reason);
            state.alarm_now(run);
        }
    }
    let head = state.records.conditions(slot).map(|conditions| &conditions.head);
    let why = head.map_or((None, None), |it| (it.finish_reason, it.failed_undos.clone()));
    state.edit(slot).drop_conditions();
    if why != (None, None) {
        state.edit(slot).conditions_head(|head| (head.finish_reason, head.failed_undos) = why);
    }
}

/// Resolves one dependency. Upholds S38: the dependent keeps a copy of the result, so the
/// upstream task may leave memory.
pub(super) fn resolve_dependency(
    state: &mut State,
    DependencyRef { slot, index }: DependencyRef,
    outcome: &UpstreamResult,
    reason: &str,
) {
    let dependency = state.records.conditions(slot).and_then(|it| it.dependencies().get(index));
    let Some(dependency) = dependency.assume("a resolved dependency exists") else { return };
    let outcome = Some(outcome.within(&mut result_capacity(state, slot)));
    let resolved = Dependency { outcome, reason: reason.into(), ..dependency.clone() };
    state.edit(slot).set_dependency(index, resolved);
}

/// How many more bytes of upstream results a run may hold. Each namespace has its own limit, so
/// that it cannot use up the cluster's.
fn result_capacity(state: &State, slot: Slot) -> usize {
    let handed = state.usage_of(slot).result_bytes as usize;
    state
        .records
        .all_conditions()
        .result_capacity(slot)
        .min(limits::UPSTREAM_BYTES_PER_NAMESPACE_MAX.saturating_sub(handed))
}

fn outcome_for_dependents(state: &State, slot: Slot) -> Option<UpstreamResult> {
    let record = state.records.require(slot)?;
    let Phase::Done(status) = record.phase else { return None };
    let reason =
        state.records.conditions(slot).and_then(|conditions| conditions.head.finish_reason);
    // A task with several runs was not needed if its last one was not.
    let last_run = state.records.series(slot).and_then(|series| series.last_run.as_ref());
    let last_run = last_run.filter(|_| state.rules().applies_upstream_policy_to_retries());
    let code = reason.map(FinishReason::code).or(last_run.map(|run| &*run.reason));
    let fate: UpstreamOutcome = status.fate(code.unwrap_or_default())?;
    let token = match state.records.series(slot) {
        Some(schedule) => schedule.last_run.as_ref().and_then(|run| run.token),
        None => Some(Token(record.last_token)).filter(|token| token.0 > 0),
    };
    let ending = token.and_then(|token| state.attempts.get(token.0)?.result.as_deref());
    let mut result = UpstreamResult::new(fate, token, ending.map(|ending| ending.output()));
    if fate == UpstreamOutcome::Failed && state.rules().passes_upstream_error() {
        let error = reason.map(FinishReason::code).or(ending.map(|ending| ending.error()));
        result.output = error.filter(|error| !error.is_empty()).map(Into::into);
        let class = ending.filter(|_| reason.is_none()).map(|it| it.details().error_class);
        result.error_class = class.filter(|class| !class.is_empty()).map(Into::into);
    }
    Some(result)
}
