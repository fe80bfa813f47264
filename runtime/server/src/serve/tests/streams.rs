//! The order in which the batches of one stream are accepted, and the results that it pushes.

use dtask_proto::v1;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::nodes::{TestCluster, submit, task, with_retries};

const BATCHES: usize = 48;

/// Batches that take different times to reach the leader's queue: large ones, ones with a request id
/// to claim first, and ones with schedules to parse.
fn batch(stream: usize, number: usize) -> v1::SubmitTasksRequest {
    let spec = |place| task(&format!("s{stream}-{number}-{place}"), "nobody");
    let mut batch = v1::SubmitTasksRequest { tasks: vec![spec(0)], ..Default::default() };
    match number % 6 {
        0 => batch.tasks[0].payload = vec![b'x'; 200 << 10].into(),
        2 => batch.request_id = format!("request-{stream}-{number}"),
        4 => {
            let yearly = |place| v1::TaskSpec { cron_expr: "0 0 1 1 *".into(), ..spec(place) };
            batch.tasks = (0..5).map(yearly).collect();
        }
        _ => {}
    }
    batch
}

#[tokio::test]
async fn batches_of_a_stream_are_accepted_in_order_at_the_leader_and_at_followers() {
    let cluster = TestCluster::start(3, None);
    let mut streams = 0..;
    for node in 0..3 {
        let mut client = cluster.tasks(node).await;
        let responses = cluster.until("a stream is answered within one term", async || {
            let stream = streams.next()?;
            submit(&mut client, task(&format!("before-{stream}"), "nobody")).await;
            let term = cluster.view(node).await.term;
            let batches: Vec<_> = (0..BATCHES).map(|number| batch(stream, number)).collect();
            let responses = client.submit_stream(stream::iter(batches)).await.expect("a stream");
            match responses.into_inner().try_collect::<Vec<_>>().await {
                Ok(responses) => Some((stream, responses)),
                // An election ends a stream, and nothing else may.
                Err(status) => {
                    submit(&mut client, task(&format!("after-{stream}"), "nobody")).await;
                    assert_ne!(cluster.view(node).await.term, term, "{status}");
                    None
                }
            }
        });
        let (stream, responses) = responses.await;
        let ids = responses.iter().map(|it| it.results[0].accepted.clone().expect("accepted").id);
        let ids: Vec<_> = ids.collect();
        assert_eq!(ids, Vec::from_iter((0..BATCHES).map(|number| format!("s{stream}-{number}-0"))));

        let list = v1::ListTasksRequest {
            prefix: format!("s{stream}-"),
            page_size: Some(1_000),
            view: v1::View::Brief.into(),
            ..Default::default()
        };
        let tasks = with_retries(async || client.list_tasks(list.clone()).await).await;
        let mut tasks = tasks.expect("a page").tasks;
        // Incarnations are numbered in the order in which tasks are created.
        tasks.sort_by_key(|task| task.incarnation);
        let created = tasks.into_iter().map(|task| task.id).filter(|id| id.ends_with("-0"));
        assert_eq!(created.collect::<Vec<_>>(), ids, "at node {node}");
    }
    cluster.stop_all().await;
}

#[tokio::test]
async fn only_batches_that_ask_for_pushes_get_them_at_the_leader_and_at_followers() {
    let cluster = TestCluster::start(3, None);
    let mut streams = 0..;
    for node in 0..3 {
        let mut client = cluster.tasks(node).await;
        // Nothing runs these tasks, and a cancelled one is pushed without a result.
        let ends = cluster.until("a stream is answered without an election", async || {
            let stream = streams.next()?;
            let batches = [false, true].map(|push_results| v1::SubmitWithResultsRequest {
                tasks: vec![task(&format!("p{stream}-{push_results}"), "nobody")],
                push_results,
                ..Default::default()
            });
            let requests = stream::iter(batches).chain(stream::pending());
            let mut responses = client.submit_with_results(requests).await.ok()?.into_inner();
            let mut incarnation = 0;
            for _ in 0..2 {
                let mut batch =
                    responses.message().await.ok()??.batch.expect("a batch comes first");
                let accepted = batch.results.remove(0).accepted?;
                incarnation = accepted.incarnation;
                let cancel = v1::CancelTaskRequest { id: accepted.id, ..Default::default() };
                client.cancel_task(cancel).await.ok()?;
            }
            Some((incarnation, responses.message().await.ok()??.pushed))
        });
        let (incarnation, pushed) = ends.await;
        assert_eq!(pushed, [v1::PushedResult { incarnation, ..Default::default() }], "node {node}");
    }
    cluster.stop_all().await;
}
