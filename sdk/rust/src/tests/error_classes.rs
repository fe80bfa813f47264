//! The class of a handler's error, as callers, hooks, dependents and searches see it.

use tokio::sync::mpsc;

use super::NEW_YEAR;
use crate::options::OnUpstreamFailure;
use crate::testing::{Inline, Scheduler};
use crate::{Client, Context, Error, Failure, Filter, Outcome, Task, Worker, Workflow};

const PARSE: Task<String, u32> = Task::new("parse");
const CLEAN: Task<()> = Task::new("clean");
const RECORD: Task<Outcome> = Task::new("record");

type Seen = mpsc::UnboundedReceiver<Option<String>>;

fn worker() -> (Worker, Seen) {
    let (hook, seen) = mpsc::unbounded_channel();
    let step = hook.clone();
    let worker = Worker::new()
        .handle(PARSE, async |text: String, _| Ok(text.parse()?))
        .handle(CLEAN, move |(), context: Context| {
            std::future::ready(
                context.upstream_error_class("second").and_then(|it| Ok(step.send(it)?)),
            )
        })
        .handle(RECORD, move |outcome: Outcome, _| {
            std::future::ready(hook.send(outcome.error_class).map_err(Failure::from))
        });
    (worker, seen)
}

async fn check(client: &Client, mut seen: Seen) -> Result<(), Error> {
    let class = Some(std::any::type_name::<std::num::ParseIntError>());
    let parse = || PARSE.with("x".to_owned()).retries(0);
    let steps = Workflow::new()
        .step("first", &[], parse())
        .step("second", &["first"], parse())
        .step("clean", &["second"], CLEAN.with(()).on_upstream_failure(OnUpstreamFailure::Only));
    for (call, reports) in [(parse().id("one"), 1), (steps.returning::<u32>().retries(0), 2)] {
        let failed = client.submit(call.on_failure(RECORD)).await?.result().await;
        assert_eq!(failed.expect_err("it fails").error_class(), class);
        for _ in 0..reports {
            assert_eq!(seen.recv().await.flatten().as_deref(), class);
        }
    }
    Ok(())
}

#[tokio::test]
async fn class_reaches_callers_hooks_dependents_and_searches() -> Result<(), Error> {
    let ((real, seen), (inline, seen_inline)) = (worker(), worker());
    let kit = Scheduler::start(NEW_YEAR, real).await?;
    check(kit.client(), seen).await?;
    let found = kit.client().list(Filter::new().error("parseinterror")).into_vec().await?;
    assert!(found.iter().any(|task| task.id == "one"), "{found:?}");
    check(Inline::new(|_| inline)?.client(), seen_inline).await
}
