//! S110: the entry that finishes a run creates exactly its hooks, each with the true outcome.

use dtask_core::id::InstanceId;
use dtask_core::spec::text::JsonString;
use dtask_core::spec::workflows::steps;
use dtask_core::spec::{AttemptOutcome, Backoff, Conditions, Profile, RetryPolicy};
use dtask_core::state::view::{RunView, TaskStatus};
use xxhash_rust::xxh3::xxh3_64;

use super::access::local_name;
use super::children::own_reason;
use super::escalations::with_inherited_urls;
use super::views::{hold_fields, reason_as_json};
use super::{Ledger, LedgerEvent, LedgerRecord};
use crate::check::{Verdict, Violation, hold};

/// The largest payload or result that a hook receives by value.
const VALUE_BYTES_MAX: usize = 16 << 10;

/// The hooks that the current entry must create.
#[derive(Clone, Debug, Default)]
pub(super) struct HooksModel {
    due: Vec<DueHook>,
    /// The schedule and the number of each run that the latest command skipped.
    pub(super) skipped_fires: Vec<(u64, u32)>,
}

#[derive(Clone, Debug)]
struct DueHook {
    /// Its display name, which is also the start of its id.
    name: String,
    profile: Profile,
    /// The serial of the finished run. The ledger does not know that of a skipped fire time.
    source: Option<u64>,
    /// The profile and the hash of the payload of that run.
    spec: (Profile, u64),
    /// The hash of its task's payload, which a hook can read.
    task_payload: u64,
    run: RunView,
}

impl Ledger {
    /// Expects the hooks of a run that has just finished.
    pub(super) fn expect_hooks(&mut self, serial: u64) {
        let run = &self.records[&serial];
        if !has_hooks(run) {
            return;
        }
        let of_task = self.records[&self.task_of(serial)].payload_hash;
        let payload = run.began.map(|it| it.1).or(run.own_payload()).unwrap_or(of_task);
        let due = hooks_of(run, Some(serial), [payload, of_task], &self.run_view(run));
        self.hooks.due.extend(due);
    }

    /// Expects the hooks of skipped fire times. Those that an edit skips have its new spec, so this
    /// runs after the command.
    pub(super) fn expect_hooks_of_skipped_fires(&mut self) {
        for (serial, number) in std::mem::take(&mut self.hooks.skipped_fires) {
            let task = &self.records[&serial];
            let run = &task.visible.closed_runs[&number];
            self.hooks.due.extend(hooks_of(task, None, [task.payload_hash; 2], run));
        }
    }

    /// S110: a hook belongs to a run that this entry finished, and which has no other of its kind.
    pub(super) fn s110_hook_has_a_cause(
        &mut self,
        serial: u64,
        payload: &[u8],
    ) -> Result<LedgerEvent, Violation> {
        let (task, payload) = (&self.records[&serial], String::from_utf8_lossy(payload));
        let (name, number) = task.id.rsplit_once('.').unwrap_or_default();
        let is_cause = |it: &DueHook| {
            it.name == name
                && it.source.is_none_or(|source| number.parse::<u64>() == Ok(source))
                && payload.contains(&format!(r#","run":{},"#, it.run.run))
        };
        let Some(place) = self.hooks.due.iter().position(is_cause) else {
            let detail = format!("{} has no cause: {payload}; due are {:?}", task.id, self.hooks);
            return Err(Violation::new("S110", detail));
        };
        let hook = self.hooks.due.remove(place);
        let (name, profile, priority) = (task.display_name(), &task.profile, task.priority);
        hold_fields!("S110", task.id, name == &hook.name, profile == &hook.profile, priority == 9);
        let is_true = self.is_true_outcome(&hook, &payload) == Some(true);
        let run = hook.source.and_then(|serial| self.record(serial));
        hold!("S110", is_true, "{} is told {payload} about {hook:?}: {run:?}", task.id);
        Ok(LedgerEvent::Hooked { status: hook.run.status, has_attempt: hook.run.attempts > 0 })
    }

    pub(super) fn s110_no_hook_is_missing(&self) -> Verdict {
        hold!("S110", self.hooks.due.is_empty(), "these hooks are missing: {:?}", self.hooks.due);
        Ok(())
    }

    /// Compares each field of a hook's payload with the log. Returns `None` if one is missing.
    fn is_true_outcome(&self, hook: &DueHook, told: &str) -> Option<bool> {
        // A string has no unescaped quotes, so it cannot contain these separators.
        let (head, rest) = told.split_once(r#","error":"#)?;
        let (error, rest) = rest.split_once(r#","attempts":"#)?;
        let (error, class) = error.split_once(r#","error_class":"#).unwrap_or((error, ""));
        let (middle, rest) = rest.split_once(r#","payload":"#)?;
        let (payload, result) = rest.strip_suffix('}')?.split_once(r#","result":"#)?;
        let (payload, as_of) = payload.split_once(r#","payload_as_of":"#).unwrap_or((payload, ""));

        let (run, (profile, payload_hash)) = (&hook.run, &hook.spec);
        let attempt = run.token.and_then(|token| self.attempt(token));
        let is_workflow = attempt.is_some_and(|it| it.instance == InstanceId::SCHEDULER);
        let outcome = attempt.and_then(|it| it.outcome);
        let reason = match (run.status, own_reason(&run.reason), outcome) {
            (_, it @ ("deadline" | "queue_timeout" | "outcome_unknown" | "upstream"), _) => it,
            (TaskStatus::Failed, _, Some(AttemptOutcome::TimedOut)) => "timeout",
            (TaskStatus::Failed, _, Some(AttemptOutcome::Lost)) => "lost",
            (TaskStatus::Failed, ..) => "error",
            (_, skip_or_empty, _) => skip_or_empty,
        };
        let id = hook.name.split('~').next()?;
        let [task, queue] = [id, &profile.queue].map(|name| local_name(id, name));
        let (kind, number, status) = (&profile.kind, run.run, run.status.name());
        let space = id.split_once('/').map(|(space, _)| format!(r#""namespace":"{space}","#));
        let space = space.unwrap_or_default();
        let true_head = format!(
            r#"{{"task_id":"{task}",{space}"type":"{kind}","queue":"{queue}","run":{number},"status":"{status}","reason":"{reason}""#
        );
        let execution = run.token.map_or_else(|| "null".into(), |token| token.to_string());
        let tags = profile.about.tags.iter().map(|(name, value)| format!(r#""{name}":"{value}""#));
        let tags = Vec::from_iter(tags).join(",");
        let true_middle =
            format!(r#"{},"execution_id":{execution},"tags":{{{tags}}}"#, run.attempts);

        let true_error = match attempt.and_then(|it| it.result.as_ref()) {
            _ if is_workflow && outcome == Some(AttemptOutcome::Failed) => &*run.reason,
            Some(report) if run.status != TaskStatus::Succeeded => &*report.error,
            Some(_) | None => "",
        };
        // A run that finishes between attempts may have let its last attempt go.
        let may_lack_error = !["error", "timeout", "lost", "outcome_unknown"].contains(&reason);
        let true_class = attempt.and_then(|it| it.result.as_ref()).map_or("", |it| &it.error_class);
        let has_class = is_workflow || class.trim_matches('"') == true_class;
        let has_error = error.starts_with(&reason_as_json(true_error)) && has_class
            || may_lack_error && error == r#""""#;

        let is_omitted = |value: &str| value == "null" && self.may_be_over_quota(&profile.queue);
        let has_payload = match payload.strip_prefix('"').and_then(|it| it.strip_suffix('"')) {
            Some(text) if *profile.kind == *steps::KIND => text.is_empty(),
            Some(text) => {
                xxh3_64(text.as_bytes()) == *payload_hash && text.len() <= VALUE_BYTES_MAX
            }
            // Of the simulator's payloads, only a table of steps is not text.
            None => {
                let is_table = self.flows.tables.contains_key(payload_hash);
                let is_unfit = is_table || self.payload_sizes[payload_hash] > VALUE_BYTES_MAX;
                payload == "null" && *profile.kind != *steps::KIND && is_unfit
                    || is_omitted(payload)
            }
        };
        let output = hook.source.and_then(|it| self.records[&it].flow.outcome.result.as_ref());
        let output = String::from_utf8_lossy(output.map_or(&[][..], |(_, output)| output));
        let has_result = match run.status {
            TaskStatus::Succeeded if is_workflow => result.starts_with(r#""{\"steps\":["#),
            _ => result == JsonString(&output).to_string(),
        };
        let is_readable = payload == "null" && hook.task_payload == *payload_hash;
        let true_as_of = if is_readable { self.at.as_micros().to_string() } else { String::new() };
        let has_payload = has_payload && as_of == true_as_of;
        let has_values = has_error && has_payload && (has_result || is_omitted(result));
        Some(head == true_head && middle == true_middle && has_values)
    }
}

/// Whether a task that the scheduler created is a hook.
pub(super) fn is_hook(id: &str) -> bool {
    id.contains("~on_finish.") || id.contains("~on_failure.")
}

fn has_hooks(record: &LedgerRecord) -> bool {
    let hooks = &record.profile.conditions().hooks;
    hooks.on_finish.is_some() || hooks.on_failure.is_some()
}

/// The hooks that follow `run`, which has the id and profile of `record` (P17.13).
fn hooks_of(
    record: &LedgerRecord,
    source: Option<u64>,
    [payload, task_payload]: [u64; 2],
    run: &RunView,
) -> Vec<DueHook> {
    let (task, own) = (&record.profile, record.profile.conditions());
    let on_failure = own.hooks.on_failure.as_deref().filter(|_| run.status == TaskStatus::Failed);
    let hook = |(field, kind): (&str, Option<&str>)| {
        let profile = Profile {
            kind: kind?.into(),
            queue: own.hooks.queue.clone().unwrap_or_else(|| task.queue.clone()),
            retry: RetryPolicy {
                max_retries: own.hook_retries.unwrap_or(10) as u16,
                backoff: Backoff::Exponential,
                backoff_base_ms: 1_000,
                backoff_max_ms: 600_000,
                no_retry_exit: Vec::new(),
            },
            run_timeout_ms: 86_400_000,
            key: Box::default(),
            debounce: None,
            about: task.about.clone(),
            conditions: Conditions { retain_ms: own.retain_ms, ..Conditions::default() }.boxed(),
        };
        let profile = with_inherited_urls(profile, record);
        let (name, spec) = (format!("{}~{field}", record.id), (task.clone(), payload));
        Some(DueHook { name, profile, source, spec, task_payload, run: run.clone() })
    };
    let kinds = [("on_finish", own.hooks.on_finish.as_deref()), ("on_failure", on_failure)];
    kinds.into_iter().filter_map(hook).collect()
}
