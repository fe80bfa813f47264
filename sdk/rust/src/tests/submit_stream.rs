//! Single submits on the shared stream, and the results that the node pushes for them.

use futures_util::future::join_all;

use super::{HALVE, NEW_YEAR, start};
use crate::Error;
use crate::submit_stream::push::Push;

#[tokio::test]
async fn only_the_result_of_a_new_successful_task_is_pushed() -> Result<(), Error> {
    let (kit, _ran) = start(NEW_YEAR).await?;
    let client = kit.client();
    let mut pushed = Vec::new();
    for (id, number) in [("even", 8), ("odd", 3), ("even", 8)] {
        let spec = HALVE.with(number).id(id).retries(0).task.into_spec(client.now())?;
        let (sender, push) = Push::new();
        client.create(spec, None, Some(sender)).await?;
        pushed.push(push.arrived().await.map(|it| (it.id, it.output)));
    }
    assert_eq!(pushed, [Some(("even".to_owned(), b"4".to_vec())), None, None]);
    Ok(())
}

#[tokio::test]
async fn concurrent_submits_each_get_their_own_response() -> Result<(), Error> {
    let (kit, _ran) = start(NEW_YEAR).await?;
    let outcomes = join_all((1..=250_u32).map(async |number| {
        let call = HALVE.with(2 * number).priority(if number % 7 == 0 { 10 } else { 5 });
        kit.client().submit(call).await?.result().await
    }));
    for (number, outcome) in (1..).zip(outcomes.await) {
        let expected = if number % 7 == 0 { Err("FIELD_INVALID".to_owned()) } else { Ok(number) };
        assert_eq!(outcome.map_err(|error| error.reason().to_owned()), expected);
    }
    Ok(())
}

#[tokio::test]
async fn first_read_sees_a_retry_or_delete_by_the_same_process() -> Result<(), Error> {
    let (kit, _ran) = start(NEW_YEAR).await?;
    let client = kit.client();
    let task = client.submit(HALVE.with(8)).await?;
    client.wait(task.id(), None).await?;
    client.retry_with(task.id(), None, &6).await?;
    assert_eq!(task.result().await?, 3);

    let task = client.submit(HALVE.with(8)).await?;
    client.wait(task.id(), None).await?;
    client.delete(task.id()).await?;
    assert_eq!(task.result().await.expect_err("it is deleted").reason(), "NOT_FOUND");
    Ok(())
}
