//! Runs a task, its steps and its hooks in the caller's future, without a scheduler.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use dtask_core::frame::Assignment;
use dtask_core::id::{RunNumber, Token};
use dtask_core::spec::task::defaults;
use dtask_core::spec::workflows::steps;
use dtask_core::spec::workflows::upstream::UpstreamOutcome;
use dtask_core::spec::{NewTask, OnFailure, Profile};
use dtask_proto::v1;
use serde_json::{Map, Value, json};

use crate::middleware::attempt::ErasedHandler;
use crate::{Context, Error, Status, StepInfo, Worker, workflow};

/// Ends a run whose handler always asks for another attempt, since no time passes between them.
const AGAIN_MAX: u16 = 1_000;

/// The handlers of a worker.
#[derive(Debug)]
pub(super) struct Runner {
    handlers: BTreeMap<&'static str, ErasedHandler>,
    last_token: AtomicU64,
}

/// How a task or a step has ended.
#[derive(Clone, Debug)]
pub(super) struct Finished {
    outcome: UpstreamOutcome,
    /// The result of a success, or else the error.
    text: String,
    error_class: Option<&'static str>,
    attempts: u16,
}

/// Dependencies by step name or task id.
type Upstreams = [(String, Finished)];

impl Runner {
    pub(super) fn new(worker: Worker) -> Result<Self, Error> {
        let mut handlers = BTreeMap::new();
        for (kind, handler) in worker.wrapped_handlers() {
            if handlers.insert(kind, handler).is_some() {
                return Err(Error::setup(format!("the task type {kind} has two handlers")));
            }
        }
        Ok(Self { handlers, last_token: AtomicU64::new(0) })
    }

    /// Refuses a task that cannot run here, where a cluster would wait for another worker.
    pub(super) fn check(&self, task: &NewTask) -> Result<(), Error> {
        let conditions = task.profile.conditions();
        if conditions.needs.broadcast {
            return Err(Error::setup("a broadcast cannot run inline; use `testing::Scheduler`"));
        }
        if conditions.needs.durable {
            return Err(Error::setup("a durable task cannot run inline; use `testing::Scheduler`"));
        }
        let steps = steps_of(task);
        let own = steps.is_empty().then_some(&*task.profile.kind);
        let hooks = conditions.hooks.kinds().map(|(_, kind)| kind);
        let mut kinds = steps.iter().map(|step| &*step.work.profile.kind).chain(own).chain(hooks);
        match kinds.find(|kind| !self.handlers.contains_key(kind)) {
            Some(kind) => Err(Error::setup(format!("the task type {kind} has no handler"))),
            None => Ok(()),
        }
    }

    pub(super) async fn run(
        &self,
        task: &NewTask,
        given: &[v1::Step],
        before: &Upstreams,
    ) -> Finished {
        if let Some(ended) = without_running(task.profile.conditions().on_failure, before) {
            return ended;
        }
        if given.is_empty() {
            let first = assignment(task, &task.profile, &task.payload, before);
            return self.attempts(first, task.profile.retry.max_retries.into()).await;
        }
        let (mut done, mut graph) = (Vec::<(String, Finished)>::new(), Vec::new());
        for step in steps_of(task) {
            let (name, after) =
                (step.name.to_string(), Vec::from_iter(step.after.iter().map(ToString::to_string)));
            let own = Vec::from_iter(done.iter().filter(|(name, _)| after.contains(name)).cloned());
            let (work, visible) = (&step.work, if after.is_empty() { before } else { &own });
            let first = Assignment {
                task_id: steps::id_of(&task.id, Token(0), &name),
                step: step.name.clone(),
                ..assignment(task, &work.profile, &work.payload, visible)
            };
            let ended = match without_running(step.on_failure, &own) {
                Some(ended) => ended,
                None => self.attempts(first, work.profile.retry.max_retries.into()).await,
            };
            done.push((name.clone(), ended));
            graph.push(StepInfo::new(v1::StepState { name, after, ..Default::default() }));
        }
        workflow_end(&done, &workflow::final_steps(graph, given))
    }

    /// Runs the hooks that are due. A hook that fails is an error, because no list would show it.
    pub(super) async fn run_hooks(&self, task: &NewTask, ended: &Finished) -> Result<(), Error> {
        let (profile, conditions, status) =
            (&task.profile, task.profile.conditions(), ended.status());
        let result = if status == Status::Succeeded { &*ended.text } else { "" };
        let error = if status == Status::Failed && ended.attempts > 0 { &*ended.text } else { "" };
        let reason = match ended.outcome {
            UpstreamOutcome::Succeeded | UpstreamOutcome::Cancelled => "",
            UpstreamOutcome::Failed if ended.attempts > 0 => "error",
            UpstreamOutcome::Failed | UpstreamOutcome::Skipped => "upstream",
            UpstreamOutcome::NotNeeded => "not_needed",
        };
        let payload = if *profile.kind == *steps::KIND { &[][..] } else { &task.payload };
        let outcome = json!({
            "task_id": task.id, "type": profile.kind, "queue": profile.queue, "run": 1,
            "status": status.to_string(), "reason": reason, "error": error,
            "error_class": ended.error_class.filter(|_| ended.attempts > 0),
            "attempts": ended.attempts, "execution_id": null,
            "tags": BTreeMap::from_iter(profile.about.tags.iter().cloned()),
            "payload": String::from_utf8_lossy(payload), "result": result,
        });
        for (field, kind) in conditions.hooks.kinds() {
            if field == "on_failure" && status != Status::Failed {
                continue;
            }
            let id = format!("{}~{field}.1", task.id);
            let first = Assignment {
                task_id: id.as_str().into(),
                kind: kind.into(),
                queue: conditions.hooks.queue.as_ref().unwrap_or(&profile.queue).clone(),
                ..assignment(task, profile, &outcome.to_string().into(), &[])
            };
            let retries = conditions.hook_retries.unwrap_or(defaults::HOOK_RETRIES);
            self.attempts(first, retries).await.result(&id)?;
        }
        Ok(())
    }

    /// Runs attempts until one succeeds or no retry is left.
    async fn attempts(&self, mut next: Assignment, mut retries: u32) -> Finished {
        let (handler, mut agains) = (&self.handlers[&*next.kind], 0);
        let mut error_class = None;
        let (outcome, text) = loop {
            next.attempt += 1;
            next.token = Token(self.last_token.fetch_add(1, Ordering::Relaxed) + 1);
            let run = |handle| handler.run(Context::new(handle));
            let (result, saved) = dtask_worker::run_detached(next.clone(), run).await;
            next.saved = saved;
            match result {
                Ok(output) => {
                    break (
                        UpstreamOutcome::Succeeded,
                        String::from_utf8_lossy(&output.json).into_owned(),
                    );
                }
                Err(failure) if failure.requested_delay().is_some() => agains += 1,
                Err(failure) if failure.is_retryable() && retries > 0 => retries -= 1,
                Err(failure) => {
                    error_class = Some(failure.error_type());
                    break (UpstreamOutcome::Failed, failure.to_string());
                }
            }
            if agains == AGAIN_MAX {
                let why = format!(
                    "the handler asked to run again {AGAIN_MAX} times; use `testing::Scheduler` to let time pass"
                );
                break (UpstreamOutcome::Failed, why);
            }
        };
        Finished { outcome, text, error_class, attempts: next.attempt }
    }
}

impl Finished {
    pub(super) fn result(&self, id: &str) -> Result<Bytes, Error> {
        match self.status() {
            Status::Succeeded => Ok(self.text.clone().into()),
            Status::Failed => {
                Err(Error::new("TASK_FAILED", format!("task {id} failed: {}", self.text))
                    .with_error_class(self.error_class.unwrap_or_default()))
            }
            _ => Err(Error::new("TASK_SKIPPED", format!("task {id} was skipped"))),
        }
    }

    const fn status(&self) -> Status {
        match self.outcome {
            UpstreamOutcome::Succeeded => Status::Succeeded,
            UpstreamOutcome::Failed => Status::Failed,
            UpstreamOutcome::Cancelled => Status::Cancelled,
            UpstreamOutcome::Skipped | UpstreamOutcome::NotNeeded => Status::Skipped,
        }
    }
}

/// The steps of a validated task, each after those that it depends on. Empty for other tasks.
fn steps_of(task: &NewTask) -> Vec<steps::WorkflowStep> {
    let table = Some(&task.payload).filter(|_| *task.profile.kind == *steps::KIND);
    table.and_then(|table| steps::read(table).ok()).unwrap_or_default()
}

/// The end of a task or step that its dependencies keep from running.
fn without_running(rule: OnFailure, before: &Upstreams) -> Option<Finished> {
    let outcomes = before.iter().map(|(_, it)| it.outcome);
    let outcome = rule.outcome_without_running(outcomes).filter(|_| !before.is_empty())?;
    let cause = before.iter().find(|(_, it)| !it.outcome.is_success());
    Some(Finished {
        outcome,
        text: cause.map(|(_, it)| it.text.clone()).unwrap_or_default(),
        error_class: cause.and_then(|(_, it)| it.error_class),
        attempts: 0,
    })
}

/// The first failure of a workflow's steps, or else the results of its final steps.
fn workflow_end(done: &Upstreams, finals: &[StepInfo]) -> Finished {
    if let Some((name, step)) = done.iter().find(|(_, it)| it.outcome == UpstreamOutcome::Failed) {
        return Finished { text: format!("step {name}: {}", step.text), attempts: 1, ..*step };
    }
    let results =
        Vec::from_iter(done.iter().filter(|(name, _)| finals.iter().any(|it| it.name == *name)));
    let member = |(name, step): &&(String, Finished)| format!("{}:{}", json!(name), step.text);
    let text = match results[..] {
        [(_, only)] => only.text.clone(),
        _ => format!("{{{}}}", Vec::from_iter(results.iter().map(member)).join(",")),
    };
    Finished { outcome: UpstreamOutcome::Succeeded, text, error_class: None, attempts: 1 }
}

/// An assignment of `task`, or of one of its steps, before its first attempt.
fn assignment(
    task: &NewTask,
    profile: &Profile,
    payload: &Bytes,
    before: &Upstreams,
) -> Assignment {
    let upstream = |(name, it): &(String, Finished)| {
        let field = if it.outcome == UpstreamOutcome::Succeeded { "output" } else { "error" };
        let status = it.status().to_string();
        (name.clone(), json!({"status": status, field: it.text, "error_class": it.error_class}))
    };
    Assignment {
        task_id: task.id.clone(),
        run: RunNumber(1),
        kind: profile.kind.clone(),
        payload: payload.clone(),
        scheduled_for: dtask_client::api::when::now(),
        upstreams: Value::Object(Map::from_iter(before.iter().map(upstream))).to_string().into(),
        queue: profile.queue.clone(),
        tags: task.profile.about.tags.clone(),
        ..Assignment::default()
    }
}
