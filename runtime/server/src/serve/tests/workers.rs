//! Tests of draining a worker, and of progress reports.

use dtask_proto::v1;
use serde_json::json;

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
    assert_eq!(cluster.until("it ends", ended).await["progress"]["percent"], 40);
    cluster.stop_all().await;
}

#[tokio::test]
async fn each_attempt_keeps_its_last_progress_and_an_exact_delay_shortens_the_backoff() {
    let cluster = TestCluster::start(1, None);
    let _worker = cluster.worker();
    let slow = v1::TaskSpec { backoff_base: Some(3_600_000), ..task("a", "reports") };
    submit(&mut cluster.tasks(0).await, slow).await;
    let get = async |path: &str| call(&cluster, 0, &format!("GET {path}"), "", "").await.body;
    let done = async || (get("/v1/tasks/a").await["status"] == "succeeded").then_some(());
    cluster.until("the retry succeeds", done).await;
    let stored = async || (cluster.view(0).await.history_lag == 0).then_some(());
    cluster.until("the task leaves memory", stored).await;
    let list = get("/v1/executions?view=brief").await;
    for attempt in 1..=2 {
        let progress = &list["executions"][attempt - 1]["progress"];
        assert_eq!((&progress["note"], &progress["data"]), (&json!("last"), &json!([attempt])));
    }
    assert_eq!(
        get("/v1/tasks/a/wait?include_execution=true").await["execution"]["progress"]["data"],
        json!([2])
    );
    cluster.stop_all().await;
}

#[tokio::test]
async fn followed_log_has_its_headers_before_the_task_starts() {
    let cluster = TestCluster::start(1, None);
    let mut client = cluster.tasks(cluster.leader().await).await;
    submit(&mut client, task("late", "hello")).await;
    let request =
        v1::StreamLogsRequest { task_id: "late".into(), follow: true, ..Default::default() };
    let headers =
        tokio::time::timeout(std::time::Duration::from_secs(30), client.stream_logs(request));
    let mut chunks = headers.await.expect("the headers come").expect("it exists").into_inner();
    let _worker = cluster.worker();
    let mut text = Vec::new();
    while let Some(chunk) = chunks.message().await.expect("the log is whole") {
        text.extend_from_slice(&chunk.data);
    }
    assert_eq!(text, b"hello from the handler\n");
    cluster.stop_all().await;
}
