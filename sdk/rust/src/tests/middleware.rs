//! Middleware around submits and attempts, and the context that it sees.

use std::sync::mpsc;
use std::time::Duration;

use super::{HALVE, HOUR, NEW_YEAR, halve, start};
use crate::middleware::Output;
use crate::testing::Scheduler;
use crate::{Context, Error, ErrorKind, Failure, Task, Worker, Workflow};

pub(super) const TRACEPARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

#[tokio::test]
async fn context_has_the_queue_tags_and_trace_context() -> Result<(), Error> {
    let (kit, ran) = start(NEW_YEAR).await?;
    let client = kit.client();
    let workflow = Workflow::new().step("only", &[], HALVE.with(2)).returning::<u32>();
    for call in [HALVE.with(2), workflow] {
        let call =
            call.queue("mail").tag("team", "shop").traceparent(TRACEPARENT).tracestate("a=1");
        let task = client.submit(call).await?;
        task.result().await?;
        let seen = ran.try_recv().expect("an attempt");
        assert_eq!((seen.task_type(), seen.queue()), ("halve", "mail"));
        assert_eq!(seen.tags(), [("team", "shop")].into());
        assert_eq!((seen.traceparent(), seen.tracestate()), (Some(TRACEPARENT), Some("a=1")));
        assert_eq!(client.get(task.id()).await?.traceparent.as_deref(), Some(TRACEPARENT));
    }
    client.submit(HALVE.with(2)).await?.result().await?;
    let plain = ran.try_recv().expect("an attempt");
    assert_eq!((plain.queue(), plain.tags().len(), plain.traceparent()), ("default", 0, None));

    let error = client.submit(HALVE.with(2).traceparent("00-1")).await.expect_err("malformed");
    assert_eq!(error.fields()[0].field, "traceparent");
    Ok(())
}

#[tokio::test]
async fn submit_middleware_changes_tasks_and_sees_outcomes() -> Result<(), Error> {
    let (kit, _ran) = start(NEW_YEAR).await?;
    let (record, events) = mpsc::channel();
    let mut client = kit.client().clone();
    for name in ["outer", "inner"] {
        let record = record.clone();
        client = client.middleware(move |mut submission, next| {
            let record = record.clone();
            async move {
                for task in submission.tasks_mut() {
                    assert!(!task.id().is_empty());
                    let path = format!("{}/{name}", task.tag("path").unwrap_or(task.task_type()));
                    task.set_tag("path", &path);
                    task.set_option("priority", 9);
                }
                let outcome = next.run(submission).await;
                let summary = outcome.as_ref().map(Vec::len).map_err(Error::reason);
                record.send(format!("{name} {summary:?}")).expect("the test listens");
                outcome
            }
        });
    }
    client.submit(HALVE.with(2).id("a")).await?;
    assert_eq!(events.try_iter().collect::<Vec<_>>(), ["inner Ok(1)", "outer Ok(1)"]);
    let workflow = Workflow::new().step("only", &[], HALVE.with(2)).returning().id("b");
    client.submit_many([workflow, HALVE.with(2)]).await?;
    assert_eq!(events.try_iter().collect::<Vec<_>>(), ["inner Ok(2)", "outer Ok(2)"]);
    for (id, path) in [("a", "halve/outer/inner"), ("b", "steps/outer/inner")] {
        let task = client.get(id).await?;
        assert_eq!((&*task.tags["path"], task.priority), (path, 9));
    }
    client.submit(HALVE.with(4).id("a")).await.expect_err("another payload");
    assert_eq!(events.try_iter().last().as_deref(), Some(r#"outer Err("ID_CONFLICT")"#));
    client.schedule("hourly", HALVE.with(2).every(HOUR)).await?;
    kit.client().submit(HALVE.with(2)).await?;
    assert_eq!(events.try_iter().count(), 0);

    let rejecting = kit.client().clone().middleware(async |_, _| Err(Error::rejected("closed")));
    let error = rejecting.submit(HALVE.with(2).id("c")).await.expect_err("rejected");
    assert_eq!((error.kind(), &*error.to_string()), (ErrorKind::Rejected, "closed"));
    assert_eq!(client.get("c").await.expect_err("not sent").kind(), ErrorKind::NotFound);
    let swallowing = kit.client().clone().middleware(async |_, _| Ok(Vec::new()));
    assert_eq!(swallowing.submit(HALVE.with(2)).await.expect_err("no result").reason(), "SETUP");
    Ok(())
}

#[tokio::test]
async fn worker_middleware_sees_and_can_replace_each_outcome() -> Result<(), Error> {
    const PARSE: Task<String, u32> = Task::new("parse");
    let (record, events) = mpsc::channel();
    let worker = Worker::new()
        .middleware(move |_, next| {
            let record = record.clone();
            async move {
                let outcome = next.run().await;
                let event = match &outcome {
                    Ok(output) => output.parse::<u32>()?.to_string(),
                    Err(it) if it.requested_delay().is_some() => "again".to_owned(),
                    Err(it) => format!("{} {}: {it}", it.error_type(), it.is_retryable()),
                };
                record.send(event).expect("the test listens");
                outcome
            }
        })
        .handle(HALVE, halve)
        .handle(PARSE, async |text: String, context: Context| match &*text {
            "again" if context.attempt() == 1 => Err(Failure::again_after(Duration::ZERO)),
            "again" => Err(Failure::for_good("twice")),
            _ => Ok(text.parse()?),
        })
        .middleware(async |context, next| match context.tags().get("mode").copied() {
            Some("cached") => Output::new(&42),
            Some("panic") => panic!("in middleware"),
            _ => next.run().await,
        });
    let kit = Scheduler::start(NEW_YEAR, worker).await?;
    let parse_error = std::any::type_name::<std::num::ParseIntError>();
    for (call, result, expected) in [
        (HALVE.with(8), Some(4), "4"),
        (HALVE.with(3).tag("mode", "cached"), Some(42), "42"),
        (HALVE.with(3), None, "dtask::Failure true: it is odd"),
        (HALVE.with(0), None, "panic true: the handler panicked: nothing to halve"),
        (
            HALVE.with(2).tag("mode", "panic"),
            None,
            "panic true: the handler panicked: in middleware",
        ),
        (
            PARSE.with("x".into()),
            None,
            &format!("{parse_error} true: invalid digit found in string"),
        ),
        (PARSE.with("again".into()), None, "again, dtask::Failure false: twice"),
    ] {
        let task = kit.client().submit(call.retries(0)).await?;
        kit.advance(HOUR).await?;
        assert_eq!(task.result().await.ok(), result);
        assert_eq!(events.try_iter().collect::<Vec<_>>().join(", "), expected);
    }
    Ok(())
}
