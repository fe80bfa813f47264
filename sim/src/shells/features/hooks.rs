//! Submits tasks with hooks, which succeed, fail or are cancelled. Exactly the hooks that a task
//! names for its ending must run, and each must receive the true outcome (S110).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dtask_core::frame::Assignment;
use dtask_proto::v1;
use dtask_worker::{HandlerError, Handlers, TaskError, TaskHandle};
use serde_json::Value;

use super::client::{FeatureClient, ending, number_in, task};
use crate::check::ledger::FinalStatus;
use crate::check::{Verdict, hold};
use crate::shells::coverage;
use crate::shells::monitor::Monitor;
use crate::shells::request::ClientRequest;
use crate::shells::worker::Script;

const HOOKED: &str = "hooked";
const ON_FINISH: &str = "finished";
const ON_FAILURE: &str = "failed";
/// The payload of a task that fails permanently.
const FAILS: u64 = 1;

/// The tasks that the client has sent, and the hooks that have run.
#[derive(Debug, Default)]
pub(super) struct HookRecord {
    specs: BTreeMap<String, v1::TaskSpec>,
    /// The id of each hook that has started, by the id of its task and its own type.
    started: BTreeMap<(String, Box<str>), Box<str>>,
}

pub(super) async fn run(client: &mut FeatureClient) -> Verdict {
    while client.has_faults() {
        let id = format!("hooked-{}", client.books().features.hooks.specs.len());
        let rng = &mut client.rng;
        let mut hook = |kind: &str| if rng.chance(2, 3) { kind } else { "" }.to_owned();
        let (on_finish, on_failure) = (hook(ON_FINISH), hook(ON_FAILURE));
        let spec = v1::TaskSpec { on_finish, on_failure, ..task(id.clone(), HOOKED, rng.below(3)) };
        client.books().features.hooks.specs.insert(id.clone(), spec.clone());
        client.submit(&[spec]).await;
        if client.rng.chance(1, 3) {
            client.send(&ClientRequest::Cancel(id)).await;
        }
        client.sleep(3_000).await;
    }
    client.wait_until(have_all_hooks_started).await;
    Ok(())
}

/// The types of the hooks that a task names for this ending.
fn hooks_for(spec: &v1::TaskSpec, end: FinalStatus) -> BTreeSet<&str> {
    let on_failure = Some(&*spec.on_failure).filter(|_| end == FinalStatus::Failed);
    on_failure.into_iter().chain([&*spec.on_finish]).filter(|kind| !kind.is_empty()).collect()
}

fn have_all_hooks_started(books: &Monitor) -> bool {
    let HookRecord { specs, started } = &books.features.hooks;
    specs.iter().all(|(id, spec)| {
        let has_started = |kind: &str| started.contains_key(&(id.clone(), kind.into()));
        let end = ending(books.chain.ledger(), id);
        end.is_some_and(|end| hooks_for(spec, end).into_iter().all(has_started))
    })
}

pub(super) fn register(handlers: Handlers, script: &Script) -> Result<Handlers, HandlerError> {
    let handlers = script.register(handlers, HOOKED, run_task)?;
    let handlers = script.register(handlers, ON_FINISH, run_hook)?;
    script.register(handlers, ON_FAILURE, run_hook)
}

async fn run_task(script: Script, handle: TaskHandle) -> Result<Bytes, TaskError> {
    let fails = number_in(&handle.assignment.payload) == FAILS;
    let result = script.run(handle).await;
    if fails { Err(TaskError::fatal("declined")) } else { result }
}

async fn run_hook(script: Script, handle: TaskHandle) -> Result<Bytes, TaskError> {
    let _running = script.begin(&handle.assignment);
    {
        let mut books = script.books();
        let verdict = s110_hook_follows_its_ending(&mut books, &handle.assignment);
        books.record_verdict(verdict);
    }
    script.work_briefly(&handle.assignment, "hook").await.map(|()| Bytes::new())
}

/// S110: the task has named this hook for the way in which it ended, and has no other of its type.
fn s110_hook_follows_its_ending(books: &mut Monitor, hook: &Assignment) -> Verdict {
    let outcome: Value = serde_json::from_slice(&hook.payload).unwrap_or_default();
    let (id, own_id) = (outcome["task_id"].as_str().unwrap_or_default(), &hook.task_id);
    let (end, record) = (ending(books.chain.ledger(), id), &mut books.features.hooks);
    let ended = record.specs.get(id).zip(end);
    let is_named = ended.is_some_and(|(spec, end)| hooks_for(spec, end).contains(&*hook.kind));
    hold!("S110", is_named, "{own_id} runs as {} after {end:?} of {id}", hook.kind);
    let (status, probe) = match end {
        Some(FinalStatus::Succeeded) => ("succeeded", coverage::HOOK_AFTER_SUCCESS),
        Some(FinalStatus::Failed) => ("failed", coverage::HOOK_AFTER_FAILURE),
        _ => ("cancelled", coverage::HOOK_AFTER_CANCEL),
    };
    // A handler returns its fencing token, which is the id of its execution.
    let has_result = status != "succeeded"
        || outcome["result"].as_str() == Some(&outcome["execution_id"].to_string());
    hold!("S110", outcome["status"] == status && has_result, "{id} is {status}, not {outcome}");
    let first = record.started.entry((id.to_owned(), hook.kind.clone())).or_insert(own_id.clone());
    hold!("S110", first == own_id, "{id} has the hooks {first} and {own_id}");
    books.seen.hit(probe);
    Ok(())
}
