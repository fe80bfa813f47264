//! The client's operations and task options.

use std::panic::{RefUnwindSafe, UnwindSafe};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::{HALVE, HOUR, NEW_YEAR, start};
use crate::options::{
    Backoff, Delivery, DstFold, DstGap, EveryFrom, Misfire, Missed, OnUpstreamFailure, Overlap,
};
use crate::testing::Scheduler;
use crate::{Client, Context, Error, ErrorKind, Failure, Filter, Status, Task, Worker};

async fn ids(client: &Client, filter: Filter) -> Result<Vec<String>, Error> {
    let tasks = client.list(filter).into_vec().await?;
    let mut ids: Vec<_> = tasks.into_iter().map(|task| task.id).collect();
    ids.sort();
    Ok(ids)
}

#[tokio::test]
async fn batch_returns_handles_in_order_and_reports_each_rejection() -> Result<(), Error> {
    let (kit, ran) = start(NEW_YEAR).await?;
    let client = kit.client();
    let tasks = client.submit_many([2, 4].map(|n| HALVE.with(n).id(&format!("n{n}")))).await?;
    assert_eq!((tasks[0].result().await?, tasks[1].result().await?), (1, 2));
    assert!(client.submit_many::<u32>([]).await?.is_empty());

    let mixed = [HALVE.with(2).id("n2"), HALVE.with(6).id("n4"), HALVE.with(8).id("n8")];
    let error = client.submit_many(mixed).await.expect_err("n4 has another payload");
    assert!(error.kind() == ErrorKind::Conflict && error.to_string().contains("index 1"));
    let created = error.batch().iter().map(|it| it.as_ref().map(|it| it.created));
    let created: Vec<_> = created.map(|it| it.map_err(Error::reason)).collect();
    assert_eq!(created, [Ok(false), Err("ID_CONFLICT"), Ok(true)]);
    assert_eq!((client.result::<u32>("n8").await?, ran.try_iter().count()), (4, 3));

    let misspelled = [HALVE.with(2).id("unsent"), HALVE.with(2).option("prioriti", 1)];
    let error = client.submit_many(misspelled).await.expect_err("unknown option");
    assert_eq!((error.kind(), error.batch().len()), (ErrorKind::Invalid, 0));
    assert_eq!(client.get("unsent").await.expect_err("unsent").kind(), ErrorKind::NotFound);

    let error = client.submit(HALVE.with(2).priority(10)).await.expect_err("above 9");
    assert_eq!((error.kind(), &*error.fields()[0].field), (ErrorKind::Invalid, "priority"));
    Ok(())
}

#[tokio::test]
async fn durable_task_accepts_events_and_is_not_given_to_a_worker_without_durable_functions()
-> Result<(), Error> {
    let (kit, ran) = start(NEW_YEAR).await?;
    let client = kit.client();
    client.submit(HALVE.with(2).id("release").option("durable", true)).await?;
    client.send_event("release", "approval", &"ada").await?;
    let error = client.send_event("release", "", &()).await.expect_err("the name is empty");
    assert_eq!(error.kind(), ErrorKind::Invalid);
    kit.advance(HOUR).await?;
    assert_eq!(ran.try_iter().count(), 0);
    Ok(())
}

#[tokio::test]
async fn same_id_and_delay_keeps_the_first_start_time() -> Result<(), Error> {
    let (kit, ran) = start(NEW_YEAR).await?;
    let (client, due) = (kit.client(), kit.now() + 2 * HOUR);
    let delayed = |delay| HALVE.with(2).id("later").delay(delay);
    assert!(client.submit(delayed(2 * HOUR)).await?.created());
    kit.advance(HOUR).await?;
    assert!(!client.submit(delayed(2 * HOUR)).await?.created());
    assert_eq!(
        client.submit(delayed(3 * HOUR)).await.expect_err("differs").reason(),
        "ID_CONFLICT"
    );
    let task = client.get("later").await?;
    assert_eq!((task.status, task.next_run_at), (Status::Waiting, Some(due)));
    assert_eq!(task.wait.map(|wait| wait.code).as_deref(), Some("not_due"));
    kit.advance(3 * HOUR).await?;
    assert_eq!(ran.try_iter().map(|it| it.scheduled_for()).collect::<Vec<_>>(), [due]);
    Ok(())
}

#[tokio::test]
async fn list_follows_pages_and_applies_filters() -> Result<(), Error> {
    let (kit, _ran) = start(NEW_YEAR).await?;
    let client = kit.client();
    let calls = [
        HALVE.with(2).id("a1").tag("team", "shop").owner("billing"),
        HALVE.with(3).id("a2").retries(0).queue("mail"),
        HALVE.with(2).id("b1").name("later").delay(9 * HOUR),
    ];
    client.submit_many(calls).await?;
    kit.advance(HOUR).await?;
    let boundary = kit.now() - HOUR / 2;
    client.schedule("b2", HALVE.with(3).every(HOUR).retries(0)).await?;
    client.schedule("c1", Task::<()>::new("other").with(()).every(9 * HOUR)).await?;
    kit.advance(HOUR).await?;
    for (filter, expected) in [
        (Filter::new().page_size(2), &["a1", "a2", "b1", "b2", "c1"][..]),
        (Filter::new().status(Status::Succeeded).status(Status::Failed), &["a1", "a2"]),
        (Filter::new().tag("team", "shop"), &["a1"]),
        (Filter::new().owner("billing"), &["a1"]),
        (Filter::new().queue("mail"), &["a2"]),
        (Filter::new().name("later"), &["b1"]),
        (Filter::new().task_type("other"), &["c1"]),
        (Filter::new().prefix("b"), &["b1", "b2"]),
        (Filter::new().recurring(), &["b2", "c1"]),
        (Filter::new().one_off(), &["a1", "a2", "b1"]),
        (Filter::new().failing(), &["b2"]),
        (Filter::new().created_after(boundary), &["b2", "c1"]),
        (Filter::new().created_before(boundary), &["a1", "a2", "b1"]),
    ] {
        assert_eq!(ids(client, filter.clone()).await?, expected, "{filter:?}");
    }
    let listed = client.list(Filter::new().owner("billing")).into_vec().await?.remove(0);
    assert!(listed.payload::<Value>().is_err_and(|it| it.to_string().contains("Client::get")));
    assert_eq!(client.get("a1").await?.payload::<u32>()?, 2);

    let mut invalid = client.list(Filter::new().prefix("a").queue("mail"));
    assert!(
        invalid.next().await.is_some_and(|it| it.is_err_and(|it| it.kind() == ErrorKind::Invalid))
    );
    assert!(invalid.next().await.is_none());
    Ok(())
}

#[tokio::test]
async fn schedule_can_be_paused_resumed_triggered_and_deleted() -> Result<(), Error> {
    let (kit, ran) = start(NEW_YEAR).await?;
    let client = kit.client();
    client.schedule("hourly", HALVE.with(2).every(HOUR)).await?;
    for (missed, runs) in [(Missed::Skip, 0), (Missed::Run, 1)] {
        let paused = client.pause("hourly", "maintenance").await?.paused.expect("paused");
        assert_eq!(paused.note, "maintenance");
        kit.advance(HOUR + HOUR / 4).await?;
        assert_eq!(client.resume("hourly", missed).await?.paused, None);
        kit.advance(Duration::from_secs(1)).await?;
        assert_eq!(ran.try_iter().count(), runs, "{missed:?}");
    }
    let run = client.trigger_with("hourly", &10).await?.last_run.expect("a run").number;
    let run = client.wait("hourly", Some(run)).await?.last_run.expect("a run");
    assert_eq!(client.output::<u32>(run.execution.expect("an attempt")).await?, 5);
    client.trigger("hourly").await?;
    assert_eq!(client.result::<u32>("hourly").await?, 1);
    assert_eq!(client.logs("hourly", Some(run.number)).into_vec().await?.concat(), "halving 10\n");

    let runs = client.runs("hourly").into_vec().await?;
    let runs: Vec<_> = runs.iter().map(|run| format!("{} {}", run.cause, run.status)).collect();
    assert_eq!(
        runs,
        ["trigger succeeded", "trigger succeeded", "schedule succeeded", "schedule skipped"]
    );
    client.delete("hourly").await?;
    for error in [
        client.get("hourly").await.err(),
        client.delete("hourly").await.err(),
        client.wait("hourly", None).await.err(),
        client.runs("never").into_vec().await.err(),
        client.logs("never", None).into_vec().await.err(),
        client.follow_logs("never", None).into_vec().await.err(),
        client.output::<u32>(9_999).await.err(),
    ] {
        assert_eq!(error.map(|error| error.kind()), Some(ErrorKind::NotFound));
    }
    Ok(())
}

#[tokio::test]
async fn running_run_can_be_cancelled_alone_and_blocks_a_plain_delete() -> Result<(), Error> {
    const STAY: Task<()> = Task::new("stay");
    let (started, mut starts) = mpsc::unbounded_channel();
    let worker = Worker::new().handle(STAY, move |(), context: Context| {
        started.send(context.clone()).expect("the test listens");
        async move {
            context.cancellation().cancelled().await;
            Err(Failure::from("stopped"))
        }
    });
    let kit = Scheduler::start(NEW_YEAR, worker).await?;
    let client = kit.client();
    client.schedule("hourly", STAY.with(()).every(HOUR)).await?;
    client.trigger("hourly").await?;
    starts.recv().await;
    client.cancel_run("hourly", 1).await?;
    let task = client.wait("hourly", Some(1)).await?;
    assert_eq!(task.last_run.map(|run| run.status), Some(Status::Cancelled));
    assert_eq!(task.next_run_at, Some(kit.now() + HOUR));

    client.trigger("hourly").await?;
    let attempt = starts.recv().await.expect("a second attempt");
    assert_eq!(client.delete("hourly").await.expect_err("it is running").reason(), "RUNNING");
    client.cancel_and_delete("hourly").await?;
    attempt.cancellation().cancelled().await;
    Ok(())
}

#[tokio::test]
async fn every_option_reaches_the_stored_task() -> Result<(), Error> {
    let (kit, _ran) = start(NEW_YEAR).await?;
    let (client, now) = (kit.client(), kit.now());
    let check = async |id: &str, expected: Value| {
        let stored = serde_json::to_value(client.fetch(id).await?).expect("a task has JSON");
        for (field, value) in expected.as_object().expect("an object") {
            assert_eq!(&stored[field], value, "{field} of {id}");
        }
        Ok::<_, Error>(())
    };
    let call = HALVE.with(2).cron("0 9 * * *", "Europe/Paris").starts_at(now + HOUR);
    let call = call.ends_at(now + 240 * HOUR).max_runs(7).except_date("01-02").except_date("12-25");
    let call = call.jitter(HOUR).misfire(Misfire::Skip).catch_up(2 * HOUR).pause_after_failures(4);
    let call =
        call.overlap(Overlap::TerminateRunning).dst_gap(DstGap::Next).dst_fold(DstFold::Both);
    let call = call.notify("late", "http://127.0.0.1/hook").late_after(3 * HOUR).retain_forever();
    client.schedule("cron", call).await?;
    let expected = json!({
        "starts_at": "2026-01-01T01:00:00Z", "ends_at": "2026-01-11T00:00:00Z", "max_runs": 7,
        "except": ["01-02", "12-25"], "jitter": "1h", "misfire": "skip", "catch_up": "2h",
        "pause_after_failures": 4, "overlap": "terminate_running", "dst_gap": "next",
        "dst_fold": "both", "notify": {"late": "http://127.0.0.1/hook"}, "late_after": "3h",
        "retain": "forever",
    });
    check("cron", expected).await?;

    let call = HALVE.with(2).every(HOUR).every_from(EveryFrom::Finish).priority(9).slots(2);
    let call = call.backoff(Backoff::Fixed).retry_delay(HOUR).retry_delay_max(2 * HOUR);
    let call = call.delivery(Delivery::AtMostOnce).queue_timeout(3 * HOUR).deadline(4 * HOUR);
    let call = call.require("gpu", "yes").prefer("zone", "b").tag("a", "1").tag("b", "2");
    client.schedule("interval", call.retain(5 * HOUR)).await?;
    let expected = json!({
        "every_from": "finish", "priority": 9, "slots": 2, "backoff": "fixed", "backoff_base": "1h",
        "backoff_max": "2h", "delivery": "at_most_once", "queue_timeout": "3h", "deadline": "4h",
        "require": {"gpu": "yes"}, "prefer": {"zone": "b"}, "tags": {"a": "1", "b": "2"},
        "retain": "5h",
    });
    check("interval", expected).await?;

    let call = HALVE.with(2).id("debounced").at(now + HOUR).key("k").overlap(Overlap::BufferLatest);
    client.submit(call.postpone_max(2 * HOUR)).await?;
    check("debounced", json!({"at": "2026-01-01T01:00:00Z", "key": "k", "postpone_max": "2h"}))
        .await?;

    let call = HALVE.with(2).id("dependent").after_task("cron");
    client.submit(call.on_upstream_failure(OnUpstreamFailure::Fail)).await?;
    check("dependent", json!({"after_task": ["cron"], "on_upstream_failure": "fail"})).await
}

/// This test fails by not compiling.
#[test]
fn types_keep_their_auto_traits_and_futures_can_be_spawned() {
    fn shared<T: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe>() {}
    fn sendable<T: Send + Sync + Unpin>() {}
    fn spawnable(_: impl FnOnce(Client) -> std::pin::Pin<Box<dyn Future<Output = ()> + Send>>) {}
    shared::<Error>();
    shared::<Failure>();
    sendable::<Client>();
    sendable::<Worker>();
    sendable::<crate::Call<std::rc::Rc<()>>>();
    sendable::<crate::Submitted<std::rc::Rc<()>>>();
    spawnable(|client| {
        Box::pin(async move {
            let _ = client.submit_many([1, 2].map(|n| HALVE.with(n))).await;
            let _ = client.schedule("a", HALVE.with(1)).await;
            let _ = client.retry_with("a", None, &1).await;
            let _ = client.trigger_with("a", &1).await;
            let _ = client.workflow_result::<u32>("a").await;
            let _ = client.list(Filter::new()).next().await;
            let _ = client.log("a").await;
            let _ = client.delete("a").await;
        })
    });
}
