//! Creates the hooks of a run in the log entry that finishes it (P17.13).
//!
//! A *hook* is a task whose payload describes a finished run. `on_finish` follows every run, and
//! `on_failure` a failed one. Their types are in the task's profile (`spec/hooks.rs`). This feature
//! stores nothing else and adds no query. The kernel calls it once, from `State::finish_now`.
//!
//! **Invariants.** Each hook exists exactly once, whatever ended the run and whichever node was the
//! leader, because its id has the run's serial (S110). No limit refuses a hook, but a fire time
//! that is skipped in a namespace at its hard limit gets none. Only submitted tasks have hooks.
//!
//! **Where a hook's failure is reported.** A hook is an ordinary task, so its failure reaches
//! `notifications::run_finished`. The rules for hooks are in `notifications/follow_ups.rs`:
//!
//! - `inherit_notify` copies the task's `failure` and `recovered` URLs to the new hook.
//! - `added_default_url` adds the cluster's default URL when the hook fails.
//!
//! **Where a hook's failure is silenced.** All of this code is in `state/notifications`:
//!
//! - Below feature level 4, neither function applies, and `defaults_for` excludes hooks at every
//!   level. No notification is sent.
//! - If the task has opted out (`--notify none`), the hook inherits `no_default_notify`, and
//!   `added_default_url` returns nothing.
//! - `admit_default` suppresses a default notification beyond the rate limit, and counts it.
//! - `post_notice` drops the notification to the task's own URL if the namespace is at its hard
//!   limit, and either notification if the cluster has its maximum of records.
//!
//! **Example.** The task `report` has both hooks and a `failure` URL. The cluster has another
//! `failure` URL as its default.
//!
//! ```text
//! report, serial 41, fails     report~failure.41 (serial 42) notifies the task's URL
//!                              report~on_finish.41 (43) and report~on_failure.41 (44) are created
//! report~on_failure.41 fails   report~failure.44 notifies the task's URL
//!   after its 10 retries       cluster~failure.44 notifies the default URL
//! ```
//!
//! The SDKs decode the payload in their `outcome` modules, and their `testing` modules build it.
//! The tests are in `state/tests/hooks.rs`, and for a hook's failure in
//! `leader/troubles/tests/compensations.rs`. The simulator's model is in `sim/src/check/ledger`:
//! `hooks.rs` and `escalations.rs`.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::id::Slot;
use crate::spec::error_class;
use crate::spec::role::Role;
use crate::spec::task::defaults;
use crate::spec::text::{JsonString, as_plain_text};
use crate::spec::workflows::steps::{self, StepTask, TaskNames};
use crate::spec::{AttemptOutcome, Backoff, Conditions, Profile, RetryPolicy};
use crate::state::changes::Changes;
use crate::state::rows::run_conditions::FinishReason;
use crate::state::view::{RunCause, RunView, TaskStatus};
use crate::state::{State, notifications};
use crate::{limits, namespace};

/// Creates the hooks of a run that has just finished, while its task still retains its payload.
pub(super) fn run_finished(state: &mut State, slot: Slot, changes: &mut Changes) {
    let source = state.records.reference(slot);
    let has_hooks = |it: &&Profile| it.conditions().hooks.kinds().next().is_some();
    let Some(own) = state.profile_of(source).filter(has_hooks) else { return };
    // A task with child runs has no view. A task that the cluster created has no hooks.
    let task = state.id_of(source).filter(|id| Role::of(id) == Role::Submitted);
    let Some((run, task)) = state.run_view(slot).zip(task) else { return };
    // P12.10: a schedule's skips would otherwise let hooks grow beyond its namespace's limit.
    let is_fire_skipped = run.status == TaskStatus::Skipped && run.cause == RunCause::Schedule;
    if is_fire_skipped && state.is_at_hard_quota(slot) {
        return;
    }
    let is_due = |(field, _): &(_, _)| *field == "on_finish" || run.status == TaskStatus::Failed;
    let hook = |(field, kind)| {
        let work = StepTask {
            // A hook must not wait for the backlog of its queue.
            priority: limits::PRIORITY_MAX,
            profile: notifications::inherit_notify(state, source, hook_profile(own, kind)),
            payload: outcome_json(state, slot, task, own, &run).into(),
            reused_result: None,
        };
        (format!("{task}~{field}.{}", source.serial), format!("{task}~{field}"), work)
    };
    let hooks: Vec<_> = own.conditions().hooks.kinds().filter(is_due).map(hook).collect();
    // No limit refuses a hook. Each run has at most two, and the limits refuse further runs.
    for (id, name, work) in hooks {
        // After a restore, a run can finish again although history has supplied its hook. That
        // hook stays the only one. Any other refusal needs a spec that the API does not accept.
        let _ = state.spawn_unlimited(TaskNames { id: &id, name: &name }, &work, changes);
    }
}

/// The payload of a hook. docs/guides/hooks.md lists its fields. It is replicated state, so a new
/// field needs the unreleased feature level, or replicas of different releases would diverge.
fn outcome_json(state: &State, slot: Slot, task: &str, own: &Profile, run: &RunView) -> String {
    let ending = run.token.and_then(|token| state.attempts.get(token.0)?.result.as_deref());
    let condition = state.records.conditions(slot).and_then(|it| it.head.finish_reason);
    let reason = condition.map(FinishReason::code).unwrap_or(match run.status {
        TaskStatus::Failed => match ending.map(|ending| ending.outcome) {
            Some(AttemptOutcome::TimedOut) => "timeout",
            Some(AttemptOutcome::Lost) => "lost",
            Some(_) | None => "error",
        },
        TaskStatus::Skipped => &run.reason,
        TaskStatus::Succeeded
        | TaskStatus::Cancelled
        | TaskStatus::Waiting
        | TaskStatus::Ready
        | TaskStatus::Running => "",
    });
    let has_succeeded = run.status == TaskStatus::Succeeded;
    let error = ending.filter(|_| !has_succeeded).map_or("", |ending| ending.error());
    let class = error_class::json_member(ending.map_or("", |it| it.details().error_class));
    let result = ending.filter(|_| has_succeeded).map_or(&[][..], |ending| ending.output());
    let payload = if *own.kind == *steps::KIND { &[] } else { state.records.payload_of(slot) };
    // P12.10: a namespace at its hard limit gets its hooks, but without these copies.
    let max = if state.is_at_hard_quota(slot) { 0 } else { limits::HOOK_VALUE_BYTES_MAX };
    let [copy, result] = [payload, result].map(|bytes| {
        let text = Some(bytes).filter(|it| it.len() <= max).and_then(as_plain_text);
        text.map(|text| format!("{}", JsonString(text)))
    });
    // A run can have another payload than its task, and the task can be edited later.
    let parent = state.records.parent_of(slot);
    let is_readable =
        copy.is_none() && parent.is_none_or(|it| state.records.payload_of(it.slot) == payload);
    let as_of = is_readable.then(|| format!(r#","payload_as_of":{}"#, state.meta.at.as_micros()));
    let as_of = as_of.unwrap_or_default();
    let [payload, result] = [copy, result].map(|it| it.unwrap_or_else(|| "null".into()));
    let tag = |(name, value): &(Box<str>, Box<str>)| {
        format!("{}:{}", JsonString(name), JsonString(value))
    };
    let tags = own.about.tags.iter().map(tag).collect::<Vec<_>>().join(",");
    let execution = run.token.map_or_else(|| "null".into(), |token| format!("{token}"));
    let space = namespace::of(task);
    let [task, queue] = [task, &own.queue].map(|it| namespace::local_name(space, it));
    let space = Some(space).filter(|it| !it.is_empty()).map(JsonString);
    let space = space.map(|it| format!(r#""namespace":{it},"#)).unwrap_or_default();
    let [task, kind, queue, reason, error] =
        [task, &own.kind, queue, reason, error].map(JsonString);
    let (number, status, attempts) = (run.run, run.status.name(), run.attempts);
    format!(r#"{{"task_id":{task},{space}"type":{kind},"queue":{queue},"run":{number},"#)
        + &format!(r#""status":"{status}","reason":{reason},"error":{error}{class},"#)
        + &format!(r#""attempts":{attempts},"execution_id":{execution},"tags":{{{tags}}},"#)
        + &format!(r#""payload":{payload}{as_of},"result":{result}}}"#)
}

/// The profile of a hook of this type. It has no hooks of its own.
fn hook_profile(task: &Profile, kind: &str) -> Profile {
    let own = task.conditions();
    let retries = own.hook_retries.unwrap_or(defaults::HOOK_RETRIES);
    Profile {
        kind: kind.into(),
        queue: own.hooks.queue.as_ref().unwrap_or(&task.queue).clone(),
        retry: RetryPolicy {
            max_retries: retries.min(limits::RETRIES_MAX.into()) as u16,
            backoff: Backoff::Exponential,
            backoff_base_ms: defaults::BACKOFF_BASE_MS,
            backoff_max_ms: defaults::BACKOFF_MAX_MS,
            no_retry_exit: Vec::new(),
        },
        run_timeout_ms: defaults::RUN_TIMEOUT_MS,
        key: Box::default(),
        debounce: None,
        about: task.about.clone(),
        conditions: Conditions { retain_ms: own.retain_ms, ..Conditions::default() }.boxed(),
    }
}
