//! Submits that are refused, wait for a unique key or are too large to send.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::Notify;

use super::NEW_YEAR;
use crate::testing::Scheduler;
use crate::{Client, Context, Error, Task, Worker};

#[tokio::test]
async fn contradictory_options_are_refused() -> Result<(), Error> {
    const MAIL: Task<()> = Task::new("mail");
    let kit = Scheduler::start(NEW_YEAR, Worker::new().handle(MAIL, async |(), _| Ok(()))).await?;
    let (client, mail) = (kit.client(), || MAIL.with(()));
    let debounced = || mail().option("key", "k").option("overlap", "buffer_latest");
    client.submit_many([mail().id("shop/1").queue("shop/mail"), debounced()]).await?;
    for (call, field) in [
        (mail().id("invoice/42").queue("mail"), "id"),
        (debounced().unique("other"), "unique"),
        (mail().option("at", "2030-01-01T00:00:00Z").delay(Duration::ZERO), "at"),
        (mail().every(super::HOUR).option("timezone", "Europe/Paris"), "timezone"),
        (mail().option("timezone", "Europe/Paris"), "timezone"),
    ] {
        let error = client.submit(call).await.expect_err(field);
        assert_eq!((error.reason(), &*error.fields()[0].field), ("FIELD_INVALID", field));
    }
    Ok(())
}

#[tokio::test]
async fn handler_that_submits_its_own_key_fails_without_a_retry() -> Result<(), Error> {
    const CHAIN: Task<()> = Task::new("chain");
    static CLIENT: OnceLock<Client> = OnceLock::new();
    let worker = Worker::new().handle(CHAIN, async |(), context: Context| {
        if context.attempt() == 1 {
            CLIENT.wait().submit(CHAIN.with(()).unique("key")).await?;
        }
        Ok(())
    });
    let kit = Scheduler::start(NEW_YEAR, worker).await?;
    let client = CLIENT.get_or_init(|| kit.client().clone());
    let task = client.submit(CHAIN.with(()).unique("key")).await?;
    kit.advance(super::HOUR).await?;
    let error = task.result().await.expect_err("a second attempt would succeed");
    assert!(error.to_string().contains("its own id or unique key"), "{error}");
    Ok(())
}

#[tokio::test]
async fn batch_waits_for_the_key_of_a_cancelled_task() -> Result<(), Error> {
    const SCAN: Task<()> = Task::new("scan");
    let started = Arc::new(Notify::new());
    let tell = started.clone();
    let worker = Worker::new().handle(SCAN, move |(), context: Context| {
        tell.notify_one();
        async move {
            context.cancellation().cancelled().await;
            tokio::time::sleep(Duration::from_secs(1)).await;
            Ok(())
        }
    });
    let kit = Scheduler::start(NEW_YEAR, worker).await?;
    let scan = || SCAN.with(()).unique("library");
    let first = kit.client().submit(scan()).await?;
    started.notified().await;
    kit.client().cancel(first.id()).await?;
    assert!(kit.client().submit_many([scan().delay(super::HOUR)]).await?[0].created());
    Ok(())
}

#[tokio::test]
async fn payload_beyond_a_message_is_refused_like_a_smaller_one() -> Result<(), Error> {
    const ECHO: Task<String, String> = Task::new("echo");
    let kit =
        Scheduler::start(NEW_YEAR, Worker::new().handle(ECHO, async |text, _| Ok(text))).await?;
    let (client, huge) = (kit.client(), || ECHO.with("x".repeat(17 << 20)));
    assert_eq!(client.submit(huge()).await.expect_err("too large").reason(), "PAYLOAD_TOO_LARGE");
    let batch = client.submit_many([huge(), ECHO.with("1.10".to_owned()).id("small")]).await;
    assert_eq!(batch.expect_err("too large").reason(), "PAYLOAD_TOO_LARGE");
    assert_eq!(client.result::<String>("small").await?, "1.10");
    Ok(())
}

#[tokio::test]
async fn text_of_a_result_keeps_its_digits_and_has_no_quotes() -> Result<(), Error> {
    use serde_json::value::RawValue;
    const PRINT: Task<String, Box<RawValue>> = Task::new("print");
    let worker = Worker::new().handle(PRINT, async |json, _| Ok(RawValue::from_string(json)?));
    let kit = Scheduler::start(NEW_YEAR, worker).await?;
    for (stored, text) in [("1.10", "1.10"), ("1234e56", "1234e56"), (r#""a\nb""#, "a\nb")] {
        let task = kit.client().submit(PRINT.with(stored.to_owned())).await?;
        assert_eq!(kit.client().result_text(task.id()).await?, text);
    }
    Ok(())
}

#[tokio::test]
async fn result_of_64_kib_is_read() -> Result<(), Error> {
    const EXEC: Task<serde_json::Value, String> = Task::new("exec");
    let worker = Worker::new().handle(EXEC, async |_, _| Ok("x".repeat(65_535)));
    let kit = Scheduler::start(NEW_YEAR, worker).await?;
    let task = kit.client().submit(EXEC.with(serde_json::json!({"argv": ["print"]}))).await?;
    assert_eq!(task.result().await?.len(), 65_535);
    Ok(())
}

#[test]
fn marker_is_never_read_as_a_value() {
    let reference = format!("dtask-blob:sha256:{}:70000", "0".repeat(64));
    for (stored, reason) in
        [(&*reference, "STORE_NOT_CONFIGURED"), ("dtask-inexact:a is a set\n[]", "RESULT_INEXACT")]
    {
        let parsed = crate::json::parse::<String>(stored.as_bytes(), format_args!("it"));
        assert_eq!(parsed.expect_err(reason).reason(), reason);
        let as_text = crate::json::read_or_text::<String>(stored.as_bytes());
        assert!(as_text.is_err_and(|error| error.to_string().starts_with(reason)));
    }
}
