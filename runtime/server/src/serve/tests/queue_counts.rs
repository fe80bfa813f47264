//! Tests of counting a queue's finished tasks.

use serde_json::json;

use super::http::call;
use super::nodes::TestCluster;

#[tokio::test]
async fn finished_tasks_are_counted_at_once_and_never_too_low() {
    let cluster = TestCluster::start(1, None);
    let _worker = cluster.worker();
    cluster.leader().await;
    let send = async |line: &str, body: &str| call(&cluster, 0, line, "", body).await;
    for (id, kind) in [("a", "noop"), ("b", "noop"), ("c", "fails"), ("d", "unserved")] {
        send("POST /v1/tasks", &json!({"id": id, "type": kind, "queue": "mail"}).to_string()).await;
    }
    for id in ["a", "b", "c"] {
        send(&format!("GET /v1/tasks/{id}/wait"), "").await;
    }
    let count = "GET /v1/queues/mail?count_finished=true";
    let counts =
        |ok: u8, n: u8| json!({"succeeded": ok, "failed": 1, "cancelled": n, "skipped": 0});
    assert_eq!(send(count, "").await.body["finished"], counts(2, 0));
    send("POST /v1/tasks/d/cancel", "").await;
    send("DELETE /v1/tasks/a", "").await;
    assert_eq!(send(count, "").await.body["finished"], counts(1, 1));
    assert!(send("GET /v1/queues/mail", "").await.body["finished"].is_null());
    let other = call(&cluster, 0, count, "DTask-Namespace: shop\r\n", "").await.body;
    assert_eq!((&other["name"], &other["finished"]["failed"]), (&json!("mail"), &json!(0)));

    cluster.change_history("ALTER TABLE dtask_spans RENAME TO elsewhere");
    let refused = send(count, "").await;
    assert_eq!((refused.status, &refused.body["reason"]), (503, &json!("HISTORY_UNAVAILABLE")));
    cluster.change_history("ALTER TABLE elsewhere RENAME TO dtask_spans");
    cluster.stop_all().await;
}
