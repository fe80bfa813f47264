//! Runs workflows and broadcasts (P18.2). Such a run has an attempt that no worker executes:
//! `apply` creates a task for each step that is ready, and closes the attempt after the last step.
//!
//! Pauses, overlap, edits and stops therefore treat the run like any attempt, while queues, retries
//! and history treat a step like any task.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::read::graph;
use super::upstreams::{DependencyRef, resolve_dependency};
use crate::id::{InstanceId, RecordRef, Slot, Token};
use crate::invariant::Assume;
use crate::limits;
use crate::seeded_bugs::Bug;
use crate::spec::conditions::WORKER_LABEL;
use crate::spec::task::defaults;
use crate::spec::workflows::steps::{self, StepRow, StepTask, TaskNames};
use crate::spec::{
    AttemptOutcome, Conditions, Profile, ReasonCode, StopReason, UpstreamOutcome, UpstreamResult,
    WorkerRequirements,
};
use crate::state::changes::Changes;
use crate::state::rows::run_conditions::{Dependency, FinishReason, RunConditions};
use crate::state::{Applied, Close, Refusal, State};
use crate::stored_text;

/// What happens to a step once the steps before it have finished.
enum StepAction {
    Start(Box<StepTask>),
    Finish(UpstreamResult, &'static str),
}

pub(in crate::state) fn begin(
    state: &mut State,
    target: RecordRef,
    workers: &[&str],
    changes: &mut Changes,
) -> Result<Applied, Refusal> {
    let slot = state.check_start(target)?;
    let profile = state.profile_of(target).filter(|it| it.has_steps()).ok_or(Refusal::Stale)?;
    if profile.conditions().needs.broadcast == workers.is_empty() {
        return Err(Refusal::Stale);
    }
    let profiles: Vec<Profile> =
        workers.iter().map(|worker| broadcast_profile(profile, worker)).collect();
    let payload = Bytes::copy_from_slice(state.records.payload_of(slot));
    // Input that the API would have refused gives no steps, so the run fails.
    let parts = match workers {
        [] => steps::rows(&payload)
            .unwrap_or_default()
            .iter()
            .map(|row| Dependency::named(row.name))
            .collect(),
        _ if payload.len() > limits::BROADCAST_PAYLOAD_BYTES_MAX => Vec::new(),
        _ => broadcast_steps(workers),
    };
    let token = state.start_queued(slot, InstanceId::SCHEDULER, changes);
    state.alarm_now(slot);
    let first = state
        .records
        .conditions(slot)
        .map_or(0, |run_conditions| run_conditions.dependencies().len());
    for (index, part) in (first..).zip(parts) {
        state.edit(slot).set_dependency(index, part);
    }
    let priority = state.records.require(slot).map_or(0, |run| run.priority);
    for (index, profile) in (first..).zip(profiles) {
        let work = StepTask { priority, profile, payload: payload.clone(), reused_result: None };
        begin_step(state, DependencyRef { slot, index }, token, &work, changes);
    }
    Ok(Applied::Opened { token, target })
}

/// Starts, skips or stops the steps of a run if its open attempt is a workflow, and closes the
/// attempt after the last step. Upholds S36.
pub(in crate::state) fn advance(state: &mut State, slot: Slot, token: u64, changes: &mut Changes) {
    let own = state.attempts.open(token).filter(|open| open.instance == InstanceId::SCHEDULER);
    let (Some(stop), Some(run_conditions)) =
        (own.map(|open| open.stop), state.records.conditions(slot))
    else {
        return;
    };
    let first = run_conditions.upstreams().len();
    for (step, action) in
        step_actions(&state.records.step_rows(slot), run_conditions.steps(), stop.is_some())
    {
        let step = DependencyRef { slot, index: first + step };
        match action {
            StepAction::Start(work) => begin_step(state, step, Token(token), &work, changes),
            StepAction::Finish(end, reason) => resolve_dependency(state, step, &end, reason),
        }
    }
    if let Some(why) = stop {
        stop_steps(state, slot, why, changes);
    }
    if steps_of(state, slot).iter().all(|step| step.outcome.is_some()) {
        close_workflow(state, slot, Token(token), stop, changes);
    }
}

/// Whether a worker has started any step of this run.
pub(in crate::state) fn has_started_step(state: &State, slot: Slot) -> bool {
    steps_of(state, slot).iter().any(|step| match (step.task, &step.outcome) {
        (None, _) => false,
        (Some(_), Some(end)) => end.execution.is_some(),
        (Some(task), None) => state.record(task).is_some_and(|task| task.attempts > 0),
    })
}

fn steps_of(state: &State, slot: Slot) -> &[Dependency] {
    state.records.conditions(slot).map_or(&[], RunConditions::steps)
}

fn begin_step(
    state: &mut State,
    step: DependencyRef,
    token: Token,
    work: &StepTask,
    changes: &mut Changes,
) {
    let DependencyRef { slot, index } = step;
    let Some(part) =
        state.records.conditions(slot).and_then(|it| it.dependencies().get(index)).cloned()
    else {
        return;
    };
    let task =
        state.id_of(state.records.reference(slot)).assume("a run has a task").unwrap_or_default();
    // Unlike the id, the name is the same in every run.
    let (id, name) = (steps::id_of(task, token, &part.name), format!("{task}~{}", part.name));
    let names = TaskNames { id: &id, name: &name };
    let made = match state.is_at_hard_quota(slot) {
        true => Err(stored_text::NAMESPACE_FULL),
        false => state.spawn_task(names, work, changes).or(Err(stored_text::CLUSTER_FULL)),
    };
    match made {
        Ok(made) => state.edit(slot).set_dependency(index, Dependency { task: Some(made), ..part }),
        Err(why) => {
            resolve_dependency(state, step, &UpstreamResult::bare(UpstreamOutcome::Failed), why);
            state.alarm_now(slot);
        }
    }
}

fn stop_steps(state: &mut State, slot: Slot, why: StopReason, changes: &mut Changes) {
    let why = if why == StopReason::Terminated { why } else { StopReason::Cancelled };
    let needs_stop = |step: &RecordRef| {
        let open = state.record(*step).and_then(|step| state.attempts.open(step.last_token));
        open.is_none_or(|open| open.stop != Some(why))
    };
    let steps: Vec<_> =
        steps_of(state, slot).iter().filter_map(Dependency::awaits).filter(needs_stop).collect();
    for step in steps {
        state.stop(step.slot, step, why, changes);
    }
}

/// Closes a workflow's attempt, with the outcome of each step as its result.
fn close_workflow(
    state: &mut State,
    slot: Slot,
    token: Token,
    stop: Option<StopReason>,
    changes: &mut Changes,
) {
    let steps = steps_of(state, slot);
    let bad = steps.iter().find(|step| !step.fate().is_some_and(UpstreamOutcome::is_success));
    let (outcome, error) = match (bad, stop) {
        (None, _) if steps.is_empty() => (AttemptOutcome::Failed, stored_text::NO_STEPS.into()),
        // As with any attempt, the real outcome counts if it came before the stop.
        (None, _) => (AttemptOutcome::Succeeded, String::new()),
        (Some(_), Some(StopReason::TimedOut)) => (AttemptOutcome::TimedOut, String::new()),
        (Some(_), Some(StopReason::Cancelled | StopReason::Terminated)) => {
            (AttemptOutcome::Cancelled, String::new())
        }
        (Some(step), None) => {
            let why = if step.reason.is_empty() { "cancelled" } else { &step.reason };
            (AttemptOutcome::Failed, format!("step {}: {why}", step.name))
        }
    };
    let error_class = bad.and_then(|step| step.outcome.as_ref()?.error_class.clone());
    let (output, tail) = graph(state, slot, token);
    let close = Close {
        slot,
        token,
        outcome,
        started_at: state.attempts.open(token.0).map(|open| open.opened_at),
        finished_at: Some(state.meta.at),
        exit_code: None,
        retryable: false,
        output: output.as_bytes(),
        error: &error,
        tail: tail.as_bytes(),
        again_after_ms: None,
        retry_exactly: false,
        error_class: error_class.as_deref().unwrap_or_default(),
        progress: None,
        suspension: None,
    };
    // The attempt is open, so this cannot be refused.
    let _ = state.close_open(slot, &close, changes);
}

/// Decides in one pass which pending steps start or are skipped, because all their predecessors
/// have finished. There is no countdown, so no predecessor can be counted twice (P18.3).
fn step_actions(
    rows: &[StepRow<'_>],
    steps: &[Dependency],
    stopped: bool,
) -> Vec<(usize, StepAction)> {
    let mut fates: Vec<Option<UpstreamOutcome>> = steps.iter().map(Dependency::fate).collect();
    let mut actions = Vec::new();
    for (index, (row, step)) in rows.iter().zip(steps).enumerate() {
        let before = row.after().map(|before| fates[before]);
        let needed = if Bug::StepWaitsForOneDependency.is_on() { 1 } else { usize::MAX };
        let waits = !stopped && before.clone().take(needed).any(|fate| fate.is_none());
        if step.task.is_some() || step.outcome.is_some() || waits {
            continue;
        }
        let action = match row.on_failure.outcome_without_running(before.flatten()) {
            // Upholds S17: after a stop, not even a cleanup step starts.
            _ if stopped => {
                StepAction::Finish(UpstreamResult::bare(UpstreamOutcome::Cancelled), "")
            }
            Some(fate) => {
                StepAction::Finish(UpstreamResult::bare(fate), FinishReason::of(fate).code())
            }
            None => match row.work() {
                Ok(StepTask { reused_result: Some(end), .. }) => {
                    StepAction::Finish(end, ReasonCode::TakenOver.as_str())
                }
                Ok(work) => StepAction::Start(Box::new(work)),
                Err(_) => StepAction::Finish(
                    UpstreamResult::bare(UpstreamOutcome::Failed),
                    stored_text::STEP_UNREADABLE,
                ),
            },
        };
        if let StepAction::Finish(end, _) = &action {
            fates[index] = Some(end.outcome);
        }
        actions.push((index, action));
    }
    actions
}

/// The profile of a broadcast's step, which only this worker can run (P18.7).
fn broadcast_profile(task: &Profile, worker: &str) -> Profile {
    let own = task.conditions();
    let mut needs = WorkerRequirements { broadcast: false, ..own.needs.clone() };
    needs.require.retain(|label| !label.starts_with(WORKER_LABEL));
    needs.require.push(format!("{WORKER_LABEL}{worker}").into());
    let conditions = Conditions {
        queue_timeout_ms: own.queue_timeout_ms.or(Some(defaults::BROADCAST_QUEUE_TIMEOUT_MS)),
        at_most_once: own.at_most_once,
        lost_retries: own.lost_retries,
        retain_ms: own.retain_ms,
        needs,
        ..Conditions::default()
    };
    Profile { key: Box::default(), debounce: None, conditions: conditions.boxed(), ..task.clone() }
}

/// One step per worker, named after it with id-safe characters. Duplicate names get a number.
fn broadcast_steps(workers: &[&str]) -> Vec<Dependency> {
    let mut taken = BTreeSet::new();
    let part = |(index, worker): (usize, &&str)| {
        let plain = |c: char| if c.is_ascii_alphanumeric() || ".-".contains(c) { c } else { '_' };
        let name: String = worker.chars().map(plain).take(limits::NAME_CHARS_MAX).collect();
        Dependency::named(&if taken.insert(name.clone()) {
            name
        } else {
            format!("{name}:{index}")
        })
    };
    workers.iter().enumerate().map(part).collect()
}
