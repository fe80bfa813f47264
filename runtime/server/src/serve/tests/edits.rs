//! Tests of updating and pausing tasks, queues and the cluster, over HTTP and gRPC.

use dtask_client::api::ApiError;
use dtask_proto::v1;
use dtask_proto::v1::queue_service_client::QueueServiceClient;
use serde_json::{Value, json};

use super::http::{HttpReply, call};
use super::nodes::{TestCluster, submit, task, with_retries};

const TASK: &str = "/v1/tasks/report";

async fn nightly(cluster: &TestCluster) {
    cluster.leader().await;
    let spec = json!({"id": "report", "type": "noop", "cron_expr": "30 2 * * *",
                      "timezone": "Europe/Paris", "payload": {"pages": 3}, "misfire": "skip"});
    let made = call(cluster, 0, "POST /v1/tasks", "", &spec.to_string()).await;
    assert_eq!(made.status, 201, "{}", made.text);
}

#[track_caller]
fn refused(text: &HttpReply, status: u16, reason: &str) {
    assert_eq!((text.status, &text.body["reason"]), (status, &json!(reason)), "{}", text.text);
}

#[tokio::test]
async fn patch_changes_only_its_fields_and_null_restores_a_default() {
    let cluster = TestCluster::start(1, None);
    nightly(&cluster).await;
    let look = call(&cluster, 0, &format!("GET {TASK}"), "", "").await;
    assert!(look.head.contains(".1\"\r\n"), "{}", look.head);
    let later = r#"{"cron_expr":"0 4 * * *","misfire":null,"priority":7}"#;
    let patched = call(&cluster, 0, &format!("PATCH {TASK}"), "If-Match: \"1\"\r\n", later).await;
    assert_eq!(patched.status, 200, "{}", patched.text);
    assert!(patched.head.contains(".2\"\r\n"), "{}", patched.head);
    let of = |field: &str| patched.body[field].clone();
    assert_eq!((of("cron_expr"), of("timezone")), (json!("0 4 * * *"), json!("Europe/Paris")));
    assert_eq!((of("misfire"), of("priority")), (json!("fire_once"), json!(7)));
    assert_eq!((of("payload"), of("revision")), (json!({"pages": 3}), json!(2)));
    assert_ne!(of("next_run_at"), look.body["next_run_at"]);

    // A resend after a lost response succeeds, and a different edit with the old tag fails.
    let again = call(&cluster, 0, &format!("PATCH {TASK}"), "If-Match: \"1\"\r\n", later).await;
    assert_eq!((again.status, &again.body["revision"]), (200, &json!(2)), "{}", again.text);
    let other = call(&cluster, 0, &format!("PATCH {TASK}"), "If-Match: \"1\"\r\n", "{}").await;
    assert_eq!(other.status, 200, "it wants nothing else: {}", other.text);
    let other = r#"{"priority":1}"#;
    let other = call(&cluster, 0, &format!("PATCH {TASK}"), "If-Match: \"1\"\r\n", other).await;
    refused(&other, 412, "REVISION_MISMATCH");
    cluster.stop_all().await;
}

#[tokio::test]
async fn put_replaces_the_spec_and_creates_no_task() {
    let cluster = TestCluster::start(1, None);
    nightly(&cluster).await;
    let whole = json!({"type": "noop", "every": "1h"}).to_string();
    let put = call(&cluster, 0, &format!("PUT {TASK}"), "", &whole).await;
    assert_eq!((put.status, &put.body["every"]), (200, &json!("1h")), "{}", put.text);
    assert_eq!((&put.body["cron_expr"], &put.body["payload"]), (&Value::Null, &Value::Null));
    let none = call(&cluster, 0, "PUT /v1/tasks/nobody", "", &whole).await;
    refused(&none, 404, "NOT_FOUND");
    assert!(none.text.contains("POST /v1/tasks"), "{}", none.text);
    for (line, body, field) in [
        ("PUT", r#"{"every":"1h"}"#, "type"),
        ("PUT", r#"{"id":"other","type":"noop"}"#, "id"),
        ("PATCH", r#"{"type":null}"#, "type"),
        ("PATCH", r#"{"cron_expr":"0 25 * * *"}"#, "cron_expr"),
        ("PATCH", r#"{"at":"2030-01-01T00:00:00Z"}"#, "schedule"),
    ] {
        let text = call(&cluster, 0, &format!("{line} {TASK}"), "", body).await;
        let found = text.body["errors"][0]["field"].as_str().unwrap_or_default();
        assert_eq!((text.status, found), (400, field), "{body}: {}", text.text);
    }
    cluster.stop_all().await;
}

#[tokio::test]
async fn started_or_finished_task_cannot_be_updated() {
    let cluster = TestCluster::start(1, None);
    let _worker = cluster.worker();
    cluster.leader().await;
    let mut client = cluster.tasks(0).await;
    for (id, kind) in [("runs", "stays"), ("ended", "noop")] {
        submit(&mut client, task(id, kind)).await;
    }
    call(&cluster, 0, "GET /v1/tasks/ended/wait?timeout=60s", "", "").await;
    cluster
        .until("it runs", async || {
            let look = call(&cluster, 0, "GET /v1/tasks/runs", "", "").await;
            (look.body["status"] == "running").then_some(())
        })
        .await;
    for (id, reason) in [("runs", "BEGUN"), ("ended", "TERMINAL")] {
        let line = format!("PATCH /v1/tasks/{id}");
        refused(&call(&cluster, 0, &line, "", r#"{"priority":1}"#).await, 409, reason);
    }
    // The task leaves memory once it is stored, and still cannot be changed.
    let level = async || (cluster.view(0).await.history_lag == 0).then_some(());
    cluster.until("history comes level", level).await;
    let patch = ("PATCH /v1/tasks/ended", r#"{"priority":1}"#);
    for (line, body) in [patch, ("POST /v1/tasks/ended/pause", "{}")] {
        refused(&call(&cluster, 0, line, "", body).await, 409, "TERMINAL");
    }
    cluster.stop_all().await;
}

#[tokio::test]
async fn task_is_paused_with_a_note_and_resumed() {
    let cluster = TestCluster::start(1, None);
    nightly(&cluster).await;
    let pause = format!("POST {TASK}/pause");
    let paused = call(&cluster, 0, &pause, "", r#"{"note":"holidays"}"#).await;
    assert_eq!((paused.status, &paused.body["paused"]["note"]), (200, &json!("holidays")));
    assert_eq!(paused.body["wait"]["code"], json!("paused_task"), "{}", paused.text);
    assert_eq!(paused.body["next_run_at"], Value::Null);
    let status = call(&cluster, 0, &format!("GET {TASK}/status"), "", "").await;
    assert_eq!(status.body["paused"], paused.body["paused"], "{}", status.text);
    let resume = format!("POST {TASK}/resume");
    let wrong = call(&cluster, 0, &resume, "", r#"{"missed":"all"}"#).await;
    refused(&wrong, 400, "FIELD_INVALID");
    let resumed = call(&cluster, 0, &resume, "", r#"{"missed":"run"}"#).await;
    assert_eq!((resumed.status, &resumed.body["paused"]), (200, &Value::Null), "{}", resumed.text);
    assert!(resumed.body["next_run_at"].is_string());
    let ugly = call(&cluster, 0, &pause, "", r#"{"note":"\u001b[2J"}"#).await;
    assert_eq!((ugly.status, &ugly.body["errors"][0]["field"]), (400, &json!("note")));
    cluster.stop_all().await;
}

/// The requests go to a follower, which forwards them.
#[tokio::test]
async fn paused_queue_or_cluster_starts_nothing_until_resumed() {
    let cluster = TestCluster::start(3, None);
    let _worker = cluster.worker();
    let follower = (cluster.leader().await + 1) % 3;
    let mut client = cluster.tasks(follower).await;
    let mut queues = QueueServiceClient::new(cluster.channel(follower).await);
    let pause = v1::PauseQueueRequest { name: "mail".into(), note: "the relay is down".into() };
    let paused = with_retries(async || queues.pause_queue(pause.clone()).await).await;
    assert!(paused.expect("it is legal").paused.is_some());
    submit(&mut client, v1::TaskSpec { queue: "mail".into(), ..task("a", "noop") }).await;
    let look = call(&cluster, follower, "GET /v1/tasks/a", "", "").await;
    assert_eq!(look.body["wait"]["code"], json!("paused_queue"), "{}", look.text);
    let listed = call(&cluster, follower, "GET /v1/queues", "", "").await;
    let mail = &listed.body["queues"][0];
    assert_eq!((&mail["name"], &mail["ready"]), (&json!("mail"), &json!(1)), "{}", listed.text);
    assert_eq!(mail["paused"]["note"], json!("the relay is down"));

    let nameless = queues.pause_queue(v1::PauseQueueRequest::default()).await;
    let error = ApiError::from_status(&nameless.expect_err("that would be the cluster"));
    assert_eq!(error.map(|error| error.0.errors[0].field.clone()).as_deref(), Some("name"));

    let line = "POST /v1/cluster/pause";
    let all = call(&cluster, follower, line, "", r#"{"note":"we move"}"#).await;
    assert_eq!((all.status, &all.body["paused"]["note"]), (200, &json!("we move")), "{}", all.text);
    let open = call(&cluster, follower, "POST /v1/queues/mail/resume", "", "").await;
    assert_eq!((open.status, &open.body["paused"]), (200, &Value::Null), "{}", open.text);
    let look = call(&cluster, follower, "GET /v1/tasks/a", "", "").await;
    assert_eq!(look.body["wait"]["code"], json!("paused_cluster"), "{}", look.text);
    let listed = call(&cluster, follower, "GET /v1/queues", "", "").await;
    assert_eq!(listed.body["queues"].as_array().map(Vec::len), Some(1), "{}", listed.text);
    let open = call(&cluster, follower, "POST /v1/cluster/resume", "", "").await;
    assert_eq!((open.status, &open.body["paused"]), (200, &Value::Null), "{}", open.text);
    let ended = call(&cluster, follower, "GET /v1/tasks/a/wait?timeout=60s", "", "").await;
    assert_eq!(ended.body["task"]["status"], json!("succeeded"), "{}", ended.text);
    cluster.stop_all().await;
}

#[tokio::test]
async fn queue_limits_are_set_enforced_and_lifted() {
    let cluster = TestCluster::start(1, None);
    let _worker = cluster.worker();
    cluster.leader().await;
    let limit = "POST /v1/queues/mail/limit";
    let one = call(&cluster, 0, limit, "", r#"{"concurrency":1}"#).await;
    assert_eq!((one.status, &one.body["concurrency"]), (200, &json!(1)), "{}", one.text);
    let none = call(&cluster, 0, limit, "", r#"{"concurrency":0}"#).await;
    refused(&none, 400, "FIELD_INVALID");
    refused(&call(&cluster, 0, limit, "", r#"{"rate":"fast"}"#).await, 400, "FIELD_INVALID");
    let mut client = cluster.tasks(0).await;
    for id in ["first", "second"] {
        submit(&mut client, v1::TaskSpec { queue: "mail".into(), ..task(id, "stays") }).await;
    }
    let second = async || call(&cluster, 0, "GET /v1/tasks/second", "", "").await.body;
    let waits = async || (second().await["wait"]["code"] == "queue_limit").then_some(());
    cluster.until("the second one waits", waits).await;
    let listed = call(&cluster, 0, "GET /v1/queues", "", "").await;
    let queue = &listed.body["queues"][0];
    assert_eq!((&queue["running"], &queue["ready"]), (&json!(1), &json!(1)), "{}", listed.text);
    assert_eq!(
        (&queue["types"][0]["workers"], queue["types"][0]["ready"].clone()),
        (&json!(1), json!(1))
    );
    assert!(queue["oldest_ready_at"].is_string(), "{}", listed.text);
    assert_eq!(second().await["wait"]["position"], json!(1));
    let rated = call(&cluster, 0, limit, "", r#"{"rate":"1000/s"}"#).await.body;
    assert_eq!((&rated["concurrency"], &rated["rate"]), (&json!(1), &json!("1000/1s")));
    let turns = call(&cluster, 0, limit, "", r#"{"per_key":null}"#).await.body;
    assert_eq!((&turns["per_key"], &turns["concurrency"]), (&Value::Null, &json!(1)));
    let keyed = r#"{"key_rate":"10/m","burst":3,"ordered":true}"#;
    let is_set =
        async || (call(&cluster, 0, limit, "", keyed).await.body["burst"] == 3).then_some(());
    cluster.until("the cluster is at level 3", is_set).await;
    let read = call(&cluster, 0, "GET /v1/queues", "", "").await.body;
    let shown =
        |queue: &Value| json!(["key_rate", "burst", "ordered", "waiting"].map(|it| &queue[it]));
    assert_eq!(shown(&read["queues"][0]), json!(["10/1m", 3, true, 0]));
    let reset = r#"{"key_rate":null,"burst":null,"ordered":null}"#;
    assert_eq!(
        shown(&call(&cluster, 0, limit, "", reset).await.body),
        json!([null, null, false, 0])
    );
    let lifted = call(&cluster, 0, limit, "", r#"{"concurrency":null,"rate":null}"#).await.body;
    assert_eq!((&lifted["concurrency"], &lifted["rate"]), (&Value::Null, &Value::Null));
    cluster.until("both run", async || (second().await["status"] == "running").then_some(())).await;
    cluster.stop_all().await;
}

/// An update that loses a race is merged again, so all of them apply.
#[tokio::test]
async fn concurrent_updates_all_apply() {
    let cluster = TestCluster::start(3, None);
    nightly(&cluster).await;
    let edits = [r#"{"priority":7}"#, r#"{"max_retries":9}"#, r#"{"timeout":"5m"}"#];
    let patch = format!("PATCH {TASK}");
    let text = futures_util::future::join_all(
        edits.iter().enumerate().map(|(at, edit)| call(&cluster, at, &patch, "", edit)),
    );
    for text in text.await {
        assert_eq!(text.status, 200, "{}", text.text);
    }
    let look = call(&cluster, 0, &format!("GET {TASK}"), "", "").await.body;
    assert_eq!((&look["priority"], &look["max_retries"]), (&json!(7), &json!(9)));
    assert_eq!((&look["timeout"], &look["revision"]), (&json!("5m"), &json!(4)));
    cluster.stop_all().await;
}

#[tokio::test]
async fn input_that_would_be_ignored_is_refused() {
    let cluster = TestCluster::start(1, None);
    nightly(&cluster).await;
    let condition = "If-Match: \"1.77\"\r\n";
    for line in [format!("DELETE {TASK}"), format!("POST {TASK}/pause")] {
        let text = call(&cluster, 0, &line, condition, "").await;
        refused(&text, 400, "FIELD_INVALID");
    }
    // An empty expression, as from an unset template variable, must not make the task run at once.
    let spec = json!({"id": "b", "type": "noop", "cron_expr": ""}).to_string();
    refused(&call(&cluster, 0, "POST /v1/tasks", "", &spec).await, 400, "FIELD_INVALID");
    let never = json!({"cron_expr": "0 0 3 1 1 * 2020"}).to_string();
    refused(&call(&cluster, 0, &format!("PATCH {TASK}"), "", &never).await, 400, "FIELD_INVALID");
    cluster.stop_all().await;
}

#[tokio::test]
async fn deleted_schedule_is_not_found_while_history_still_has_its_row() {
    let cluster = TestCluster::start(1, None);
    nightly(&cluster).await;
    let stored = async || (cluster.view(0).await.history_lag == 0).then_some(());
    cluster.until("the schedule is stored", stored).await;
    let deleted = call(&cluster, 0, &format!("DELETE {TASK}"), "", "").await;
    assert_eq!(deleted.status, 200, "{}", deleted.text);
    for action in ["cancel", "pause"] {
        let text = call(&cluster, 0, &format!("POST {TASK}/{action}"), "", "{}").await;
        refused(&text, 404, "NOT_FOUND");
        assert!(text.text.contains("report\\\" not found"), "{}", text.text);
    }
    cluster.stop_all().await;
}
