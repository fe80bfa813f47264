//! Submits that get a warning, wait for a unique key or are too large to send.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::Notify;

use super::NEW_YEAR;
use crate::testing::Scheduler;
use crate::warnings::{GIVEN, Warning};
use crate::{Client, Context, Error, Task, Worker};

#[tokio::test]
async fn only_surprising_submits_get_a_warning() -> Result<(), Error> {
    const CHAIN: Task<bool> = Task::new("chain");
    static CLIENT: OnceLock<Client> = OnceLock::new();
    let worker = Worker::new().handle(CHAIN, async |continues, _| {
        if continues {
            CLIENT.wait().submit(CHAIN.with(false).unique("key")).await?;
        }
        Ok(())
    });
    let kit = Scheduler::start(NEW_YEAR, worker).await?;
    let client = CLIENT.get_or_init(|| kit.client().clone());
    let given = || {
        let all = GIVEN.lock().expect("no test panics with it");
        Vec::from_iter(all.iter().filter(|it| it.1 == "chain").map(|it| it.0))
    };
    let debounced = || CHAIN.with(false).option("key", "k").option("overlap", "buffer_latest");
    client.submit_many([CHAIN.with(false).id("shop/1").queue("shop/mail"), debounced()]).await?;
    assert_eq!(given(), []);
    client.submit(CHAIN.with(false).id("invoice/42").queue("mail")).await?;
    client.submit_many([debounced().unique("other")]).await?;
    client.submit(CHAIN.with(true).unique("key")).await?.result().await?;
    assert_eq!(
        given(),
        [Warning::IdSelectsNamespace, Warning::UniqueHidesDebounce, Warning::OwnSuccessor]
    );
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

#[test]
fn only_a_cut_or_binary_result_gets_a_warning() {
    for (task_type, bytes, warns) in
        [("other", 65_535, false), ("exec", 65_534, false), ("exec", 65_535, true)]
    {
        crate::warnings::check_result(task_type, format!("{:?}", "\n".repeat(bytes)).as_bytes());
        let given = GIVEN.lock().expect("no test panics with it").clone();
        assert_eq!(given.iter().any(|it| it.0 == Warning::OutputCut), warns);
    }
    crate::warnings::check_result("latin", b"caf\xe9");
    assert!(GIVEN.lock().expect("no panic").contains(&(Warning::NotText, "latin".into())));
}
