//! The class of a handler's error, as callers, hooks, dependents and searches see it.

use tokio::sync::mpsc;

use super::{HOUR, NEW_YEAR};
use crate::options::OnUpstreamFailure;
use crate::testing::{Inline, Scheduler};
use crate::{
    Client, Context, DurableTask, Error, Failure, Filter, Flow, Outcome, Task, Worker, Workflow,
};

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

#[tokio::test]
async fn durable_function_sees_the_same_classes_in_each_replay() -> Result<(), Error> {
    const MAIN: DurableTask<(), Vec<Option<String>>> = DurableTask::new("main");
    let worker = worker().0.handle_durable(MAIN, async |(), mut flow: Flow| {
        let class = |it: Result<u32, Failure>| Some(it.err()?.cause_class()?.to_owned());
        let step =
            flow.step("step", "x", |it, _| async move { it.parse().map_err(Failure::for_good) });
        let step = class(step.await);
        let first_seen = flow.step("seen", step.clone(), |class, _| async { Ok(class) }).await?;
        let child = class(flow.call("child", PARSE.with("x".to_owned()).retries(0)).await);
        Ok(vec![first_seen, step, child])
    });
    let kit = Scheduler::start(NEW_YEAR, worker).await?;
    let task = kit.client().submit(MAIN.with(())).await?;
    kit.advance(HOUR).await?;
    let class = std::any::type_name::<std::num::ParseIntError>().to_owned();
    assert_eq!(task.result().await?, vec![Some(class); 3]);
    Ok(())
}
