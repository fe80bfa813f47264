//! Tests of draining a worker, and of progress reports.

use dtask_proto::v1;

use super::http::call;
use super::nodes::{TestCluster, submit, task};

#[tokio::test]
async fn drained_worker_gets_nothing_new_finishes_and_ends() {
    let cluster = TestCluster::start(3, None);
    let _worker = cluster.worker();
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let mut client = cluster.tasks(leader).await;
    submit(&mut client, task("long", "stays")).await;
    let status = async |id: &str| {
        let body = call(&cluster, leader, &format!("GET /v1/tasks/{id}/status"), "", "").await.body;
        body["status"].as_str().unwrap_or_default().to_owned()
    };
    cluster.until("it runs", async || (status("long").await == "running").then_some(())).await;

    let reported = call(&cluster, follower, "POST /v1/workers/w1/drain", "", "").await;
    assert_eq!(reported.status, 200, "{}", reported.text);
    let worker = &reported.body["workers"][0];
    assert_eq!((&worker["draining"], &worker["running"]), (&true.into(), &1.into()), "{worker}");
    submit(&mut client, task("next", "noop")).await;
    assert_eq!((status("long").await, status("next").await), ("running".into(), "ready".into()));

    let cancel = v1::CancelTaskRequest { id: "long".into(), ..Default::default() };
    client.cancel_task(cancel).await.expect("it runs");
    let gone = async || {
        let listed = call(&cluster, leader, "GET /v1/workers", "", "").await.body;
        (listed["workers"] == serde_json::json!([])).then_some(())
    };
    cluster.until("the worker ends", gone).await;
    assert_eq!(status("next").await, "ready", "it waits for another worker");
    let nobody = call(&cluster, follower, "POST /v1/workers/w1/drain", "", "").await;
    assert_eq!((nobody.status, &nobody.body["reason"]), (404, &"NOT_FOUND".into()));
    cluster.stop_all().await;
}

#[tokio::test]
async fn every_node_reports_the_progress_of_a_running_attempt() {
    let cluster = TestCluster::start(3, None);
    let _worker = cluster.worker();
    let mut client = cluster.tasks(cluster.leader().await).await;
    submit(&mut client, task("long", "stays")).await;
    let get =
        async |node, path: &str| call(&cluster, node, &format!("GET {path}"), "", "").await.body;
    let listed = async |node| get(node, "/v1/tasks/long/executions").await["executions"][0].clone();
    for node in 0..3 {
        let reported =
            async || Some(listed(node).await).filter(|it| it["progress"]["percent"] == 40);
        let path =
            format!("/v1/executions/{}", cluster.until("it is listed", reported).await["id"]);
        let alone = async || (get(node, &path).await["progress"]["note"] == "rows").then_some(());
        cluster.until("it is told alone", alone).await;
    }
    let cancel = v1::CancelTaskRequest { id: "long".into(), ..Default::default() };
    client.cancel_task(cancel).await.expect("it runs");
    let ended = async || Some(listed(0).await).filter(|it| it["status"] == "cancelled");
    assert!(cluster.until("it ends", ended).await["progress"].is_null());
    cluster.stop_all().await;
}
