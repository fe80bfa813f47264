//! Tests the crate through its public API, against the scheduler of its test kit.

mod applications;
mod connections;
mod dependencies;
mod durable;
mod error_classes;
mod middleware;
mod operations;
mod options;
mod resends;
mod submit_stream;
mod submits;
#[cfg(feature = "opentelemetry-tests")]
mod telemetry;
mod values;
mod workflows;

use std::sync::mpsc;
use std::time::{Duration, Instant};

use crate::testing::Scheduler;
use crate::{Context, Error, Failure, Task, Worker};

const HALVE: Task<u32, u32> = Task::new("halve");
const NEW_YEAR: &str = "2026-01-01T00:00:00Z";
const HOUR: Duration = Duration::from_secs(3_600);

#[tokio::test]
async fn schedule_follows_daylight_saving_time_and_can_be_redeclared() -> Result<(), Error> {
    let (kit, ran) = start("2026-03-28T00:00:00Z").await?;
    let begin = kit.now();
    for payload in [2, 2, 4] {
        let call = HALVE.with(payload).cron("0 9 * * *", "Europe/Paris");
        kit.client().schedule("morning", call).await?;
        kit.advance(24 * HOUR).await?;
    }
    let times: Vec<_> = ran.try_iter().map(|it| it.scheduled_for()).collect();
    assert_eq!(times, [8, 24 + 7, 48 + 7].map(|hours| begin + hours * HOUR));
    assert_eq!(kit.client().result::<u32>("morning").await?, 2);
    Ok(())
}

#[tokio::test]
async fn delays_and_retries_wait_for_the_clock() -> Result<(), Error> {
    let (kit, ran) = start("2040-01-01T00:00:00Z").await?;
    let call = HALVE.with(3).delay(2 * HOUR).retries(1).option("backoff", "fixed");
    let call = call.option("backoff_base", "2h").option("backoff_max", "2h");
    let task = kit.client().submit(call).await?;
    for attempts in [0, 1, 0, 1, 0, 0] {
        kit.advance(HOUR).await?;
        assert_eq!(ran.try_iter().count(), attempts, "at {:?}", kit.now());
    }
    let error = task.result().await.expect_err("3 is odd");
    assert!(error.reason() == "TASK_FAILED" && error.to_string().contains("odd"), "{error:?}");
    Ok(())
}

#[tokio::test]
async fn repeated_id_runs_once_and_errors_have_reasons() -> Result<(), Error> {
    let (kit, ran) = start(NEW_YEAR).await?;
    for _ in 0..2 {
        let client = kit.client().clone();
        let call = async move { client.submit(HALVE.with(8).id("a")).await?.result().await };
        assert_eq!(tokio::spawn(call).await.expect("no panic")?, 4);
    }
    assert_eq!((ran.try_iter().count(), &*kit.client().log("a").await?), (1, "halving 8\n"));
    for (call, reason, part) in [
        (HALVE.with(6).id("a"), "ID_CONFLICT", "another"),
        (HALVE.with(6).option("priority", 10), "FIELD_INVALID", "priority"),
        (HALVE.with(6).option("prioriti", 1), "FIELD_INVALID", "prioriti"),
    ] {
        let error = kit.client().submit(call).await.expect_err(reason);
        assert!(error.reason() == reason && error.to_string().contains(part), "{error:?}");
    }
    Ok(())
}

#[tokio::test]
async fn panic_and_invalid_payload_fail_only_their_own_tasks() -> Result<(), Error> {
    let (kit, _ran) = start(NEW_YEAR).await?;
    for (call, part) in [
        (HALVE.with(0).retries(0), "panicked: nothing to halve"),
        (Task::new("halve").with("two").retries(0), "expected u32"),
    ] {
        let error = kit.client().submit(call).await?.result().await.expect_err(part);
        assert!(error.to_string().contains(part), "{error}");
    }
    Ok(())
}

#[tokio::test]
async fn handler_knows_its_deadline_and_cleans_up_when_cancelled() -> Result<(), Error> {
    const STAY: Task<()> = Task::new("stay");
    let (tell, mut begun) = tokio::sync::mpsc::unbounded_channel();
    let worker = Worker::new().handle(STAY, move |(), context| {
        tell.send(context.deadline()).expect("the test listens");
        async move {
            context.cancellation().cancelled().await;
            context.log("cleaned up").await;
            Ok(())
        }
    });
    let (kit, before) = (Scheduler::start(NEW_YEAR, worker).await?, Instant::now());
    let task = kit.client().submit(STAY.with(()).timeout(HOUR)).await?;
    let deadline = begun.recv().await.flatten().expect("it has a timeout");
    assert!((before + HOUR..Instant::now() + HOUR).contains(&deadline));
    kit.client().cancel(task.id()).await?;
    assert_eq!(task.result().await.expect_err("cancelled").reason(), "TASK_CANCELLED");
    assert_eq!(kit.client().log(task.id()).await?, "cleaned up\n");
    Ok(())
}

#[tokio::test]
async fn payload_of_another_type_is_retried() -> Result<(), Error> {
    let (kit, _ran) = start(NEW_YEAR).await?;
    let call = Task::<_, u32>::new("halve").with("two").option("backoff_base", "1h");
    let task = kit.client().submit(call).await?;
    kit.advance(Duration::from_secs(1)).await?;
    // The cluster refuses to cancel a task that has already failed.
    kit.client().cancel(task.id()).await?;
    assert_eq!(task.result().await.expect_err("cancelled").reason(), "TASK_CANCELLED");
    Ok(())
}

#[tokio::test]
async fn schedule_rollback_restores_the_first_version() -> Result<(), Error> {
    let (kit, _ran) = start(NEW_YEAR).await?;
    for payload in [2, 4, 2] {
        kit.client().schedule("rollback", HALVE.with(payload).every(HOUR)).await?;
        kit.advance(HOUR).await?;
        assert_eq!(kit.client().result::<u32>("rollback").await?, payload / 2);
    }
    Ok(())
}

#[tokio::test]
async fn cancelled_schedule_is_an_error_and_a_completed_one_is_not() -> Result<(), Error> {
    let (kit, ran) = start(NEW_YEAR).await?;
    let client = kit.client();
    let once = |payload| HALVE.with(payload).every(HOUR).option("max_runs", 1);
    client.schedule("completed", once(2)).await?;
    client.schedule("cancelled", once(2)).await?;
    client.cancel("cancelled").await?;
    for payload in [2, 4, 2] {
        let error = client.schedule("cancelled", once(payload)).await.expect_err("cancelled");
        assert!(error.to_string().contains("dtask task resume cancelled"), "{error}");
        kit.advance(3 * HOUR).await?;
        client.schedule("completed", once(payload)).await?;
    }
    assert_eq!(ran.try_iter().count(), 1);
    Ok(())
}

#[tokio::test]
async fn retry_repeats_a_run_with_its_payload_or_another() -> Result<(), Error> {
    let (kit, ran) = start(NEW_YEAR).await?;
    let task = kit.client().submit(HALVE.with(8)).await?;
    assert_eq!(task.result().await?, 4);
    kit.client().retry(task.id(), None).await?;
    assert_eq!(task.result().await?, 4);
    kit.client().retry_with(task.id(), None, &6).await?;
    assert_eq!((task.result().await?, ran.try_iter().count()), (3, 3));
    Ok(())
}

#[test]
fn readme_quickstart_matches_the_example() {
    assert!(include_str!("../README.md").contains(include_str!("../examples/shop.rs")));
}

/// Starts a scheduler whose worker halves even numbers. The receiver gets each attempt's context.
async fn start(time: &str) -> Result<(Scheduler, mpsc::Receiver<Context>), Error> {
    let (tell, ran) = mpsc::channel();
    let worker = Worker::new().handle(HALVE, move |number, context| {
        tell.send(context.clone()).expect("the test listens");
        halve(number, context)
    });
    Ok((Scheduler::start(time, worker).await?, ran))
}

async fn halve(number: u32, context: Context) -> Result<u32, Failure> {
    assert!(number > 0, "nothing to halve");
    context.log(format!("halving {number}")).await;
    if number.is_multiple_of(2) { Ok(number / 2) } else { Err("it is odd".into()) }
}
