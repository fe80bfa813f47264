//! Workflows, broadcasts and their results.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use serde_json::{Value, json};

use super::{HALVE, HOUR, NEW_YEAR, halve};
use crate::options::OnUpstreamFailure::{Only, Run};
use crate::testing::Scheduler;
use crate::{Client, Context, Error, ErrorKind, Failure, Status, Task, Worker, Workflow};

/// Adds up the results of its dependencies.
const SUM: Task<(), u32> = Task::new("sum");

async fn sum((): (), context: Context) -> Result<u32, Failure> {
    let results = context.upstreams().into_keys().map(|name| context.upstream::<u32>(&name));
    results.map(|result| result.map(Option::unwrap_or_default)).sum()
}

fn worker() -> Worker {
    Worker::new().handle(HALVE, halve).handle(SUM, sum)
}

fn two_steps() -> Workflow {
    Workflow::new().step("a", &[], HALVE.with(4)).step("b", &[], HALVE.with(10))
}

#[tokio::test]
async fn result_comes_from_the_final_steps() -> Result<(), Error> {
    let kit = Scheduler::start(NEW_YEAR, worker()).await?;
    let client = kit.client();
    let cleanup = |policy| HALVE.with(100).on_upstream_failure(policy);
    let total = || two_steps().step("total", &["a", "b"], SUM.with(()));
    for (workflow, expected) in [
        (total(), json!(7)),
        (two_steps(), json!({"a": 2, "b": 5})),
        (total().step("undo", &["total"], cleanup(Only)), json!(7)),
        (total().step("unlock", &["total"], cleanup(Run)), json!(7)),
        (
            total().step("unlock", &["total"], cleanup(Run)).step("z", &["unlock"], SUM.with(())),
            json!(50),
        ),
    ] {
        assert_eq!(client.submit(workflow.returning::<Value>()).await?.result().await?, expected);
    }

    client.schedule("hourly", total().returning::<u32>().every(HOUR)).await?;
    kit.advance(HOUR).await?;
    assert_eq!(client.workflow_result::<u32>("hourly").await?, 7);
    assert_eq!(client.result::<Value>("hourly").await?["steps"][2]["name"], "total");
    let last = client.steps("hourly", Some(1)).await?.remove(2);
    assert_eq!((last.after.join(","), last.status), ("a,b".to_owned(), Status::Succeeded));
    assert_eq!(client.output::<u32>(last.execution.expect("an attempt")).await?, 7);

    let everywhere = client.submit(HALVE.with(6).broadcast()).await?;
    kit.advance(HOUR / 2).await?;
    assert_eq!(everywhere.result().await?, BTreeMap::from([("test".to_owned(), 3)]));

    let plain = client.submit(HALVE.with(2)).await?;
    let error = client.workflow_result::<u32>(plain.id()).await.expect_err("no steps");
    assert!(error.to_string().contains("not a workflow"), "{error}");
    Ok(())
}

#[tokio::test]
async fn upstream_result_equals_the_result_of_the_submitted_task() -> Result<(), Error> {
    const READ: Task<String, Value> = Task::new("read");
    const FORWARD: Task<String, Value> = Task::new("forward");
    const LARGE: Task<(), Value> = Task::new("large");
    let client = Arc::new(OnceLock::new());
    let shared = client.clone();
    let worker = worker()
        .handle(READ, move |id, context| {
            let client = Client::clone(shared.wait());
            async move { Ok(context.upstream_result(&id, &client).await?.unwrap_or_default()) }
        })
        .handle(FORWARD, async |id, context| Ok(context.upstream(&id)?.unwrap_or_default()))
        .handle(LARGE, async |(), _| Ok("x".repeat(100_000).into()));
    let kit = Scheduler::start(NEW_YEAR, worker).await?;
    let client = client.get_or_init(|| kit.client().clone());
    let total = two_steps().step("total", &["a", "b"], SUM.with(()));
    let undo = HALVE.with(100).on_upstream_failure(Only);
    for call in [
        total.step("undo", &["total"], undo).returning::<Value>(),
        two_steps().returning().id("flow"),
        FORWARD.with("flow".into()).after_task("flow"),
        LARGE.with(()),
    ] {
        let task = client.submit(call).await?;
        let reader = client.submit(READ.with(task.id().into()).after_task(task.id())).await?;
        assert_eq!(reader.result().await?, task.result().await?);
    }
    Ok(())
}

#[tokio::test]
async fn retry_reuses_successful_steps_unless_all_are_requested() -> Result<(), Error> {
    const COUNT: Task<(), u32> = Task::new("count");
    const SECOND_TIME: Task<(), u32> = Task::new("second_time");
    let (count, tries) = (Arc::new(AtomicU32::new(0)), AtomicU32::new(0));
    let worker = Worker::new()
        .handle(COUNT, move |(), _| {
            std::future::ready(Ok(count.fetch_add(1, Ordering::SeqCst) + 1))
        })
        .handle(SECOND_TIME, move |(), _| {
            let is_first = tries.fetch_add(1, Ordering::SeqCst) == 0;
            std::future::ready(if is_first { Err(Failure::for_good("not yet")) } else { Ok(0) })
        });
    let kit = Scheduler::start(NEW_YEAR, worker).await?;
    let client = kit.client();
    let workflow =
        Workflow::new().step("n", &[], COUNT.with(())).step("x", &[], SECOND_TIME.with(()));
    let task = client.submit(workflow.returning::<BTreeMap<String, u32>>()).await?;
    assert_eq!(task.result().await.expect_err("x fails").kind(), ErrorKind::TaskFailed);
    let failed = client.steps(task.id(), None).await?.remove(1);
    assert_eq!((failed.status, failed.reason.as_deref()), (Status::Failed, Some("not yet")));
    client.retry(task.id(), None).await?;
    assert_eq!(task.result().await?["n"], 1);
    client.retry_all_steps(task.id(), Some(1)).await?;
    assert_eq!(task.result().await?["n"], 2);
    Ok(())
}

#[tokio::test]
async fn invalid_workflow_is_rejected_with_its_cause() -> Result<(), Error> {
    let kit = Scheduler::start(NEW_YEAR, worker()).await?;
    let with = |call| two_steps().step("c", &[], call);
    for (workflow, part) in [
        (Workflow::new(), "no steps"),
        (with(HALVE.with(2).tag("a", "b")), "step c: tags"),
        (with(HALVE.with(2).delay(HOUR)), "step c: delay"),
        (with(HALVE.with(2).name("other")), "step c: name"),
        (with(two_steps().returning()), "cannot be nested"),
        (two_steps().step("c", &["missing"], SUM.with(())), "missing"),
    ] {
        let error = kit.client().submit(workflow.returning::<()>()).await.expect_err(part);
        assert!(
            error.kind() == ErrorKind::Invalid && error.to_string().contains(part),
            "{error:?}"
        );
    }
    Ok(())
}
