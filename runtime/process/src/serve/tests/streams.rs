//! The order in which the batches of one `SubmitStream` are accepted.

use dtask_proto::v1;
use futures_util::stream;

use super::nodes::{Nodes, submit, task};

const BATCHES: usize = 60;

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
    let cluster = Nodes::start(3, None);
    for node in 0..3 {
        let mut client = cluster.tasks(node).await;
        submit(&mut client, task(&format!("first-{node}"), "nobody")).await;
        let batches: Vec<_> = (0..BATCHES).map(|number| batch(node, number)).collect();
        let responses = client.submit_stream(stream::iter(batches)).await;
        let mut responses = responses.expect("a stream").into_inner();
        let mut ids = Vec::new();
        while let Some(response) = responses.message().await.expect("a response") {
            ids.push(response.results[0].accepted.clone().expect("accepted").id);
        }
        assert_eq!(ids, Vec::from_iter((0..BATCHES).map(|number| format!("s{node}-{number}-0"))));
        // Incarnations are numbered in the order in which tasks are created.
        let mut incarnations = Vec::new();
        for id in ids {
            let task = client.get_task(v1::GetTaskRequest { id, stale: false }).await;
            incarnations.push(task.expect("it exists").into_inner().incarnation);
        }
        assert!(incarnations.is_sorted(), "at node {node}: {incarnations:?}");
    }
    cluster.stop_all().await;
}
