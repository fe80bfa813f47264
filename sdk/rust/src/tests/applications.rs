//! Unique keys, hooks, progress and the administration of queues, against a scheduler.

use std::time::Duration;

use tokio::sync::mpsc;

use super::{HALVE, HOUR, NEW_YEAR, halve, start};
use crate::options::OnUpstreamFailure;
use crate::testing::{Capture, Inline, Scheduler};
use crate::{
    Action, Call, Client, Context, Error, Failure, Filter, Limits, Outcome, Status, Task, Worker,
    Workflow,
};

const RECORD: Task<Outcome> = Task::new("record");
const ECHO: Task<String, String> = Task::new("echo");
const CLEAN: Task<(), Option<String>> = Task::new("clean");
const RESUME: Task<(), u32> = Task::new("resume");

/// A worker whose hook sends each outcome to the receiver.
fn worker() -> (Worker, mpsc::UnboundedReceiver<Outcome>) {
    let (tell, outcomes) = mpsc::unbounded_channel();
    let worker = Worker::new()
        .handle(HALVE, halve)
        .handle(ECHO, async |text, _| Ok(text))
        .handle(CLEAN, async |(), context: Context| context.upstream_error("second"))
        .handle(RESUME, async |(), context: Context| match context.saved()? {
            Some(saved) => Ok(saved),
            None => context.save(&7).await.and(Err(Failure::again_after(Duration::ZERO))),
        })
        .handle(RECORD, move |outcome, _| {
            std::future::ready(tell.send(outcome).map_err(Failure::from))
        });
    (worker, outcomes)
}

/// Runs tasks that end in different ways, and describes what their hooks and callers see.
async fn story(
    client: &Client,
    mut outcomes: mpsc::UnboundedReceiver<Outcome>,
) -> Result<Vec<String>, Error> {
    let client = client.clone().on_finish(RECORD);
    let steps = |first| {
        Workflow::new()
            .step("first", &[], HALVE.with(first))
            .step("second", &["first"], HALVE.with(2))
            .step("clean", &["second"], CLEAN.with(()).on_upstream_failure(OnUpstreamFailure::Only))
            .returning::<u32>()
    };
    let mut seen = Vec::new();
    for call in [
        HALVE.with(8).id("even").unique("key").tag("team", "shop"),
        HALVE.with(3).id("odd").unique("key").retries(0),
        HALVE.with(2).id("skipped").after_task("odd"),
        steps(4).id("steps"),
        steps(3).id("broken").retries(0),
    ] {
        let result = client.submit(call).await?.result().await.map_err(|it| it.kind());
        let it = outcomes.recv().await.expect("the worker runs");
        let values = (it.payload::<Option<u32>>(&client).await?, it.result::<u32>(&client).await?);
        assert_eq!(values.1, result.ok());
        assert_eq!(it.error.contains("it is odd"), it.status == Status::Failed, "{it:?}");
        let Outcome { task_id, task_type, status, reason, attempts, tags, .. } = it;
        seen.push(format!(
            "{task_id} {task_type} {status} {reason} {attempts} {tags:?} {values:?} {result:?}"
        ));
    }
    Ok(seen)
}

#[tokio::test]
async fn inline_tasks_and_their_hooks_end_as_on_a_scheduler() -> Result<(), Error> {
    let ((real, real_outcomes), (inline, inline_outcomes)) = (worker(), worker());
    let (kit, inline) = (Scheduler::start(NEW_YEAR, real).await?, Inline::new(|_| inline)?);
    let seen = story(kit.client(), real_outcomes).await?;
    assert_eq!(seen[1], "odd halve failed error 1 {} (Some(3), None) Err(TaskFailed)");
    assert_eq!(story(inline.client(), inline_outcomes).await?, seen);
    assert_eq!(inline.client().submit(RESUME.with(()).retries(0)).await?.result().await?, 7);
    let step = kit.client().steps("broken", None).await?.remove(2).task_id.expect("it ran");
    assert_eq!(kit.client().result::<String>(&step).await?, "it is odd");
    Ok(())
}

#[tokio::test]
async fn hook_reads_values_that_are_too_large_to_be_passed() -> Result<(), Error> {
    let (worker, mut outcomes) = worker();
    let (kit, large) = (Scheduler::start(NEW_YEAR, worker).await?, "x".repeat(20_000));
    let client = kit.client();
    client.submit(ECHO.with(large.clone()).on_finish(RECORD)).await?;
    let outcome = outcomes.recv().await.expect("the worker runs");
    assert_eq!(outcome.payload::<String>(client).await?, large);
    assert_eq!(outcome.result(client).await?, Some(large.clone()));

    client
        .clone()
        .on_finish(RECORD)
        .schedule("a", ECHO.with("y".repeat(20_000)).every(HOUR))
        .await?;
    client.trigger_with("a", &large).await?;
    let other = outcomes.recv().await.expect("the worker runs").payload::<String>(client).await;
    assert_eq!(other.expect_err("the task has another payload").reason(), "RUN_INPUT_UNKNOWN");

    client.trigger("a").await?;
    let outcome = outcomes.recv().await.expect("the worker runs");
    assert_eq!(outcome.payload::<String>(client).await?, "y".repeat(20_000));
    client.schedule("a", ECHO.with(large).every(HOUR)).await?;
    let edited = outcome.payload::<String>(client).await;
    assert_eq!(edited.expect_err("the task has changed").reason(), "RUN_INPUT_UNKNOWN");
    Ok(())
}

#[tokio::test]
async fn unique_submits_return_the_holder_also_in_batches() -> Result<(), Error> {
    let ((kit, _ran), capture) = (start(NEW_YEAR).await?, Capture::new()?);
    for client in [kit.client(), capture.client()] {
        let call = |number, key| HALVE.with(number).unique(key).delay(HOUR);
        let first = client.submit(call(8, "a")).await?;
        let second = client.submit(call(6, "a")).await?;
        assert_eq!((second.id(), second.created()), (first.id(), false));
        let batch = client.submit_many([call(2, "a"), call(2, "b"), call(4, "b")]).await?;
        assert_eq!([batch[0].id(), batch[2].id()], [first.id(), batch[1].id()]);
        let empty = client.submit(call(2, "")).await.expect_err("an empty key");
        assert_eq!(empty.fields()[0].field, "unique");
    }
    let payloads: Result<Vec<u32>, _> = capture.tasks().iter().map(|it| it.payload()).collect();
    assert_eq!(payloads?, [8, 2]);
    assert_eq!(capture.client().workers().await.expect_err("no cluster").reason(), "SETUP");
    Ok(())
}

#[tokio::test]
async fn inline_handler_submits_tasks_and_holds_its_key_only_while_it_runs() -> Result<(), Error> {
    const OUTER: Task<(), (bool, u32)> = Task::new("outer");
    let inline = Inline::new(|client| {
        Worker::new().handle(HALVE, halve).handle(OUTER, move |(), _| {
            let client = client.clone();
            async move {
                let again = client.submit(OUTER.with(()).unique("a")).await;
                let is_held = again.is_err_and(|error| error.reason() == "ID_CONFLICT");
                Ok((is_held, client.submit(HALVE.with(8)).await?.result().await?))
            }
        })
    })?;
    for _ in 0..2 {
        let task = inline.client().submit(OUTER.with(()).unique("a")).await?;
        assert_eq!((task.created(), task.result().await?), (true, (true, 4)));
    }
    assert_eq!(inline.tasks().len(), 4);
    let batch = inline.client().submit_many([2, 4].map(|it| HALVE.with(it).unique("b"))).await?;
    assert_eq!((batch[1].created(), batch[1].result().await?), (false, 1));
    let unknown = inline.client().submit(CLEAN.with(())).await.expect_err("no handler");
    assert!(unknown.to_string().contains("clean has no handler"), "{unknown}");
    Ok(())
}

#[tokio::test]
async fn progress_is_kept_and_a_retry_waits_exactly_its_delay() -> Result<(), Error> {
    let worker = Worker::new().handle(HALVE, async |size, context: Context| {
        context.progress_with(context.attempt().into(), "rows", &vec![1; size as usize]).await?;
        Err(Failure::retry_after(2 * HOUR, "busy"))
    });
    let kit = Scheduler::start(NEW_YEAR, worker).await?;
    let task = kit.client().submit(HALVE.with(2).retries(1)).await?;
    for (span, attempts) in [(2 * HOUR - Duration::from_secs(1), 1), (Duration::from_secs(1), 2)] {
        kit.advance(span).await?;
        let progress = task.progress().await?.expect("the attempt reported some");
        assert_eq!((progress.percent, progress.data()?), (attempts, Some([1, 1])));
    }
    assert!(task.result().await.expect_err("no retry is left").to_string().contains("busy"));
    let large = kit.client().submit(HALVE.with(3_000)).await?;
    assert!(large.result().await.expect_err("too large").to_string().contains("4096"));
    Ok(())
}

#[tokio::test]
async fn queue_is_counted_limited_and_purged() -> Result<(), Error> {
    let (kit, _ran) = start(NEW_YEAR).await?;
    let (client, call) = (kit.client(), || HALVE.with(2).queue("mail"));
    let mail = client.queue("mail");
    mail.limit(Limits::new().concurrency(2).rate(None).key_rate("9/1s").burst(3).ordered(true))
        .await?;
    mail.pause("").await?;
    client
        .submit_many([call(), call(), call().delay(HOUR), call().queue("other").delay(HOUR)])
        .await?;
    let counts = mail.counts().await?;
    assert_eq!((counts.waiting, counts.ready, mail.is_paused().await?), (1, 2, true));
    client.schedule("hourly", call().every(HOUR)).await?;
    for (call, field) in
        [(call().id(""), "id"), (call().key(""), "key"), (call().queue(""), "queue")]
    {
        assert_eq!(client.submit(call).await.expect_err(field).fields()[0].field, field);
    }
    assert!(client.queue("").purge().await.is_err());
    assert!(client.act_on(Filter::new().one_off(), Action::Cancel).await.is_err());
    let unnamed = Filter::new().queue("").task_type("nothing");
    assert!(client.act_on(unnamed, Action::Cancel).await.is_err());
    assert_eq!(mail.purge().await?.done, 3);
    assert_eq!(mail.finished_counts().await?.cancelled, 3);
    mail.resume().await?;
    let cancelled = Filter::new().queue("mail").status(Status::Cancelled);
    assert_eq!(client.count(cancelled.clone()).await?, 3);
    let on_worker = cancelled.clone().worker("none");
    assert_eq!(client.count(on_worker.clone()).await?, 0);
    assert_eq!(client.act_on(on_worker, Action::Delete).await?.done, 0);
    assert_eq!(client.act_on_at_rate(cancelled, Action::Delete, 100).await?.done, 3);
    assert!(client.workers().await?[0].available);
    Ok(())
}

#[tokio::test]
async fn erase_reports_refusals_and_remaining_data() -> Result<(), Error> {
    let kit = Scheduler::start(NEW_YEAR, Worker::new().handle(HALVE, halve)).await?;
    let (client, filter) = (kit.client(), || Filter::new().task_type("echo"));
    client.submit(ECHO.with(String::new()).on_finish(RECORD)).await?;
    let early = client.act_on(filter(), Action::Erase).await?;
    assert_eq!((early.done, early.refused, early.errors.len()), (0, 1, 1));
    client.act_on(filter(), Action::Cancel).await?;
    let erased = client.act_on(filter(), Action::Erase).await?;
    assert_eq!((erased.done, erased.erasing), (1, 1));
    Ok(())
}

#[tokio::test]
async fn bulk_progress_is_reported_until_the_callback_fails() -> Result<(), Error> {
    let (kit, _ran) = start(NEW_YEAR).await?;
    let (client, call) = (kit.client(), || HALVE.with(2).queue("mail").delay(HOUR));
    client.submit_many([call(), call(), call()]).await?;
    let (mail, mut seen) = (Filter::new().queue("mail"), Vec::new());
    let report = |processed: u64, total: u64| {
        seen.push((processed, total));
        if processed == 0 { Ok(()) } else { Err(Error::rejected("enough")) }
    };
    let stopped = client.act_on_with_progress(mail.clone(), Action::Cancel, Some(1), report).await;
    assert!(stopped.expect_err("the callback failed").to_string().contains("enough"));
    assert_eq!(seen, [(0, 3), (2, 3)]);
    assert_eq!(client.act_on(mail, Action::Cancel).await?.done, 1);
    Ok(())
}

#[tokio::test]
async fn update_changes_only_the_given_options() -> Result<(), Error> {
    let (kit, _ran) = start(NEW_YEAR).await?;
    let (client, call) = (kit.client(), HALVE.with(2).key("k").priority(1).timeout(HOUR));
    client.submit(call.id("a").notify("late", "secret:ops").delay(HOUR)).await?;
    let changes = Call::changes().lost_retries(2).key("").option("timeout", ());
    let task = client.update("a", changes).await?;
    assert_eq!(
        (task.payload::<u32>()?, task.priority, task.key, task.timeout),
        (2, 1, None, 24 * HOUR)
    );
    assert_eq!(client.update("a", HALVE.with(4)).await?.payload::<u32>()?, 4);
    let stored = client.fetch("a").await?;
    assert_eq!((stored.lost_retries, stored.notify.len()), (Some(2), 1));
    Ok(())
}
