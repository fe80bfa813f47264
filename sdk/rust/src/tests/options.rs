//! An option takes effect, or is an error that names it.

use super::{HALVE, HOUR, NEW_YEAR, start};
use crate::{Error, ErrorKind, Workflow};

#[tokio::test]
async fn contradictory_or_inapplicable_option_is_refused() -> Result<(), Error> {
    let (kit, _ran) = start(NEW_YEAR).await?;
    let (client, call, later) = (kit.client(), || HALVE.with(2), kit.now() + HOUR);
    let step = |call| Workflow::new().step("a", &[], call).returning::<u32>();
    let mut errors = Vec::new();
    for (field, call) in [
        ("cron_expr", call().cron("", "UTC")),
        ("jitter", call().jitter(HOUR)),
        ("max_retries", call().option("max_retries", 2.7)),
        ("broadcast", call().option("broadcast", "no")),
        ("payload", call().option("payload", "NA==")),
        ("payload", step(call().option("payload", "NA=="))),
        ("id", step(call().id("other"))),
        ("at", step(call().at(later))),
        ("steps", step(call()).option("steps", serde_json::json!([]))),
    ] {
        errors.push((field, client.submit(call).await.err()));
    }
    for (field, call) in [
        ("id", call().id("other")),
        ("every", call().delay(HOUR)),
        ("cron_expr", call().cron("@daily", "UTC")),
    ] {
        errors.push((field, client.schedule("hourly", call.every(HOUR)).await.err()));
    }
    errors.retain(|(field, error)| {
        let names_it = |it: &Error| it.to_string().contains(&format!("{field}: "));
        !error.as_ref().is_some_and(|it| it.kind() == ErrorKind::Invalid && names_it(it))
    });
    assert!(errors.is_empty(), "{errors:#?}");
    client.schedule("hourly", call().id("hourly").every(HOUR)).await
}

#[tokio::test]
async fn start_time_from_middleware_replaces_a_delay() -> Result<(), Error> {
    let (kit, ran) = start(NEW_YEAR).await?;
    let client = kit.client().clone().middleware(async |mut submission, next| {
        submission.tasks_mut().for_each(|task| task.set_option("at", "2026-01-01T01:00:00Z"));
        next.run(submission).await
    });
    client.submit(HALVE.with(2).delay(24 * HOUR)).await?;
    kit.advance(2 * HOUR).await?;
    assert_eq!(ran.try_iter().count(), 1);
    Ok(())
}
