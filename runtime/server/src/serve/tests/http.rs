//! Tests of the HTTP API of a running node, with a minimal HTTP client.

use dtask_client::api::ApiError;
use dtask_proto::v1;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::nodes::{TestCluster, submit, task};

pub(super) struct HttpReply {
    pub(super) status: u16,
    pub(super) head: String,
    pub(super) body: Value,
    pub(super) text: String,
}

pub(super) async fn call(
    cluster: &TestCluster,
    at: usize,
    line: &str,
    headers: &str,
    body: &str,
) -> HttpReply {
    let mut stream = TcpStream::connect(cluster.http(at)).await.expect("it listens");
    let length = body.len();
    let request = format!(
        "{line} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\
         Content-Type: application/json\r\n{headers}Content-Length: {length}\r\n\r\n\
         {body}"
    );
    stream.write_all(request.as_bytes()).await.expect("it reads");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.expect("it answers");
    let (head, text) = answer.split_once("\r\n\r\n").expect("an HTTP answer");
    let status = head.split(' ').nth(1).and_then(|code| code.parse().ok()).expect("a status");
    let body = serde_json::from_str(text).unwrap_or(Value::Null);
    HttpReply { status, head: head.to_ascii_lowercase(), body, text: text.to_owned() }
}

#[tokio::test]
async fn tasks_over_http_are_created_repeated_and_refused() {
    let cluster = TestCluster::start(1, None);
    cluster.leader().await;
    let task = json!({"id": "a", "type": "noop", "payload": {"n": 1}}).to_string();
    let made = call(&cluster, 0, "POST /v1/tasks", "", &task).await;
    assert_eq!((made.status, &made.body["status"]), (201, &json!("ready")), "{}", made.text);
    assert!(made.head.contains("location: /v1/tasks/a"), "{}", made.head);
    assert!(made.head.contains("dtask-node: 1"), "{}", made.head);
    assert_eq!(made.body["payload"], json!({"n": 1}));
    let again = call(&cluster, 0, "POST /v1/tasks", "", &task).await;
    assert_eq!(again.status, 200, "{}", again.text);
    let other = json!({"id": "a", "type": "noop", "payload": 2}).to_string();
    let conflict = call(&cluster, 0, "POST /v1/tasks", "", &other).await;
    assert_eq!((conflict.status, &conflict.body["reason"]), (409, &json!("ID_CONFLICT")));
    assert!(conflict.head.contains("application/problem+json"), "{}", conflict.head);
    assert!(conflict.body["request_id"].is_string());

    let key = "Idempotency-Key: order 17\r\n";
    let keyed = call(&cluster, 0, "POST /v1/tasks", key, r#"{"type":"noop"}"#).await;
    assert_eq!(keyed.status, 201, "{}", keyed.text);
    let repeat = call(&cluster, 0, "POST /v1/tasks", key, r#"{"type":"noop"}"#).await;
    assert_eq!((repeat.status, &repeat.body["id"]), (200, &keyed.body["id"]));
    let reuse = call(&cluster, 0, "POST /v1/tasks", key, r#"{"type":"other"}"#).await;
    assert_eq!((reuse.status, &reuse.body["reason"]), (422, &json!("IDEMPOTENCY_KEY_REUSED")));

    // A resend that is marked as one.
    let marked = format!("{key}Idempotency-Retry: true\r\n");
    let repeat = call(&cluster, 0, "POST /v1/tasks", &marked, r#"{"type":"noop"}"#).await;
    assert_eq!((repeat.status, &repeat.body["id"]), (200, &keyed.body["id"]), "{}", repeat.text);
    let marked = "Idempotency-Retry: yes\r\n";
    let wrong = call(&cluster, 0, "POST /v1/tasks/a/cancel", marked, "").await;
    let field = &wrong.body["errors"][0]["field"];
    assert_eq!((wrong.status, field), (400, &json!("Idempotency-Retry")), "{}", wrong.text);

    let own = call(&cluster, 0, "POST /v1/tasks", key, r#"{"type":"noop","id":"b"}"#).await;
    assert_eq!(own.status, 422, "the key stands for another task: {}", own.text);

    // A repeated cancel gets the same response, with or without a key.
    for head in ["", "Idempotency-Key: c1\r\n", "Idempotency-Key: c1\r\n"] {
        let gone = call(&cluster, 0, "POST /v1/tasks/a/cancel", head, "").await;
        let reply = (gone.status, &gone.body["status"]);
        assert_eq!(reply, (200, &json!("cancelled")), "{}", gone.text);
    }
    cluster.stop_all().await;
}

#[tokio::test]
async fn batch_under_a_key_is_repeated_and_another_under_it_is_refused_as_a_whole() {
    let cluster = TestCluster::start(1, None);
    cluster.leader().await;
    let key = "Idempotency-Key: night-7\r\n";
    let batch = r#"{"tasks":[{"type":"noop"},{"type":"noop","id":"own"},{"type":"noop"}]}"#;
    let made = call(&cluster, 0, "POST /v1/tasks/batch", key, batch).await;
    let ids = |reply: &HttpReply| -> Vec<Value> {
        let results = reply.body["results"].as_array().expect("results").iter();
        results.map(|result| result["accepted"]["id"].clone()).collect()
    };
    assert_eq!(ids(&made), [json!("night-7:0"), json!("own"), json!("night-7:2")]);
    let again = call(&cluster, 0, "POST /v1/tasks/batch", key, batch).await;
    assert_eq!(ids(&again), ids(&made));
    assert_eq!(again.body["results"][0]["accepted"]["created"], json!(false), "{}", again.text);
    // The same key with one more task creates none of them.
    let longer = batch.replacen("]}", r#",{"type":"noop","id":"more"}]}"#, 1);
    let other = call(&cluster, 0, "POST /v1/tasks/batch", key, &longer).await;
    assert_eq!((other.status, &other.body["reason"]), (422, &json!("IDEMPOTENCY_KEY_REUSED")));
    assert_eq!(call(&cluster, 0, "GET /v1/tasks/more", "", "").await.status, 404);
    let long = format!("Idempotency-Key: {}\r\n", "k".repeat(1_025));
    let long = call(&cluster, 0, "POST /v1/tasks/batch", &long, batch).await;
    assert_eq!((long.status, &long.body["errors"][0]["field"]), (400, &json!("Idempotency-Key")));
    cluster.stop_all().await;
}

#[tokio::test]
async fn resend_of_a_deleted_task_gets_410_and_a_new_submit_creates_it() {
    let cluster = TestCluster::start(1, None);
    cluster.leader().await;
    let task = json!({"id": "a", "type": "noop", "every": "1h"}).to_string();
    let key = "Idempotency-Key: k1\r\n";
    assert_eq!(call(&cluster, 0, "POST /v1/tasks", key, &task).await.status, 201);
    assert_eq!(call(&cluster, 0, "DELETE /v1/tasks/a", "", "").await.status, 200);
    // A resend is recognized by its retry header, or by the first request's key.
    for head in ["Idempotency-Retry: true\r\n", key] {
        let reported = call(&cluster, 0, "POST /v1/tasks", head, &task).await;
        assert_eq!(
            (reported.status, &reported.body["reason"]),
            (410, &json!("DELETED")),
            "{}",
            reported.text
        );
        assert_eq!(call(&cluster, 0, "GET /v1/tasks/a", "", "").await.status, 404);
    }
    let anew = call(&cluster, 0, "POST /v1/tasks", "", &task).await;
    assert_eq!((anew.status, &anew.body["status"]), (201, &json!("waiting")), "{}", anew.text);
    assert_eq!(call(&cluster, 0, "GET /v1/tasks/a", "", "").await.status, 200);
    cluster.stop_all().await;
}

#[tokio::test]
async fn cancel_of_a_missing_run_reports_it() {
    let cluster = TestCluster::start(1, None);
    cluster.leader().await;
    let task = json!({"id": "e", "type": "noop", "every": "1h"}).to_string();
    assert_eq!(call(&cluster, 0, "POST /v1/tasks", "", &task).await.status, 201);
    let reply = call(&cluster, 0, "POST /v1/tasks/e/runs/9/cancel", "", "").await;
    assert_eq!((reply.status, &reply.body["reason"]), (404, &json!("NOT_FOUND")), "{}", reply.text);
    cluster.stop_all().await;
}

/// A single task with such a time must not make every list fail.
#[tokio::test]
async fn out_of_range_time_is_refused_and_a_stored_one_breaks_no_list() {
    let cluster = TestCluster::start(1, None);
    cluster.leader().await;
    let mut client = cluster.tasks(0).await;
    for micros in [i64::MIN, i64::MAX] {
        let never = v1::TaskSpec { at: Some(micros), ..task("never", "noop") };
        let request = v1::SubmitTaskRequest { task: Some(Box::new(never)), ..Default::default() };
        let status = client.submit_task(request).await.expect_err("no calendar has it");
        let error = ApiError::from_status(&status).expect("the node says why");
        assert_eq!(error.0.errors[0].field, "at", "{error:?}");
    }
    for id in ["old", "young"] {
        submit(&mut client, task(id, "noop")).await;
    }
    call(&cluster, 0, "POST /v1/tasks/old/cancel", "", "").await;
    // The list waits until history has it.
    let line = "GET /v1/tasks?order_by=created_at";
    assert_eq!(call(&cluster, 0, line, "", "").await.body["tasks"][0]["status"], "cancelled");
    cluster.change_history(&format!(
        "UPDATE tasks SET at = {}, finished_at = {} WHERE id = 'old'",
        i64::MAX,
        i64::MIN
    ));
    let listed = call(&cluster, 0, line, "", "").await;
    let ids = |at: usize| listed.body["tasks"][at]["id"].clone();
    assert_eq!((listed.status, ids(0), ids(1)), (200, json!("old"), json!("young")));
    cluster.stop_all().await;
}

/// The route `POST /v1/tasks/batch` must not shadow a task with that id.
#[tokio::test]
async fn task_with_the_id_batch_is_a_task() {
    let cluster = TestCluster::start(1, None);
    cluster.leader().await;
    submit(&mut cluster.tasks(0).await, task("batch", "noop")).await;
    let look = call(&cluster, 0, "GET /v1/tasks/batch", "", "").await;
    assert_eq!((look.status, &look.body["id"]), (200, &json!("batch")), "{}", look.text);
    let status = call(&cluster, 0, "GET /v1/tasks/batch/status", "", "").await;
    assert_eq!((status.status, &status.body["id"]), (200, &json!("batch")), "{}", status.text);
    let gone = call(&cluster, 0, "DELETE /v1/tasks/batch", "", "").await;
    assert_eq!(gone.status, 200, "{}", gone.text);
    assert_eq!(call(&cluster, 0, "GET /v1/tasks/batch", "", "").await.status, 404);
    let other = call(&cluster, 0, "POST /v1/tasks/other", "", "{}").await;
    assert_eq!((other.status, &other.body["reason"]), (405, &json!("METHOD_NOT_ALLOWED")));
    cluster.stop_all().await;
}

/// An empty result would suggest that the run exists and did nothing.
#[tokio::test]
async fn missing_run_is_not_found_by_any_call() {
    let cluster = TestCluster::start(1, None);
    let _worker = cluster.worker();
    cluster.leader().await;
    submit(&mut cluster.tasks(0).await, task("once", "hello")).await;
    call(&cluster, 0, "GET /v1/tasks/once/wait?timeout=60s", "", "").await;
    for (line, first) in [
        ("GET /v1/tasks/once/executions?run=", true),
        ("GET /v1/tasks/once/logs?run=", true),
        ("GET /v1/tasks/once/wait?timeout=60s&run=", true),
        ("GET /v1/tasks/once/runs/", true),
        ("POST /v1/tasks/once/retry?run=", false),
    ] {
        let ninth = call(&cluster, 0, &format!("{line}9"), "", "").await;
        let reply = (ninth.status, &ninth.body["reason"]);
        assert_eq!(reply, (404, &json!("NOT_FOUND")), "{line}: {}", ninth.text);
        if first {
            let there = call(&cluster, 0, &format!("{line}1"), "", "").await;
            assert_eq!(there.status, 200, "{line}: {}", there.text);
        }
    }
    cluster.stop_all().await;
}

#[tokio::test]
async fn invalid_requests_get_specific_errors() {
    let cluster = TestCluster::start(1, None);
    cluster.leader().await;
    let is_open = async || {
        (call(&cluster, 0, "GET /v1/executions/1", "", "").await.status != 503).then_some(())
    };
    cluster.until("the history database is created", is_open).await;
    for (line, body, status, reason) in [
        ("POST /v1/tasks", r#"{"type":"x", }"#, 400, "JSON_INVALID"),
        ("POST /v1/tasks", r#"{"type":"x","cron_expr":"0 25 * * *"}"#, 400, "CRON_INVALID"),
        ("GET /v1/tasks/nobody", "", 404, "NOT_FOUND"),
        ("GET /nowhere", "", 404, "NOT_FOUND"),
        ("PUT /healthz", "", 405, "METHOD_NOT_ALLOWED"),
        ("GET /v1/tasks?page_size=5000", "", 400, "FIELD_INVALID"),
        ("GET /v1/executions/x", "", 404, "NOT_FOUND"),
    ] {
        let reply = call(&cluster, 0, line, "", body).await;
        let got = (reply.status, reply.body["reason"].as_str().unwrap_or_default());
        assert_eq!(got, (status, reason), "{line}: {}", reply.text);
        assert_eq!(reply.body["status"], json!(status), "{line}");
    }
    let large = format!(r#"{{"type":"x","payload":"{}"}}"#, "y".repeat((1 << 20) + 10));
    let reply = call(&cluster, 0, "POST /v1/tasks", "", &large).await;
    assert_eq!((reply.status, &reply.body["reason"]), (413, &json!("PAYLOAD_TOO_LARGE")));
    cluster.stop_all().await;
}

#[tokio::test]
async fn health_lists_and_metrics_answer() {
    let cluster = TestCluster::start(1, None);
    cluster.leader().await;
    for n in 0..3 {
        let task = json!({"id": format!("t{n}"), "type": "noop"}).to_string();
        call(&cluster, 0, "POST /v1/tasks", "", &task).await;
    }
    let first = call(&cluster, 0, "GET /v1/tasks?page_size=2&order_by=created_at", "", "").await;
    assert_eq!(first.status, 200, "{}", first.text);
    assert_eq!(
        (&first.body["tasks"][0]["id"], &first.body["partial"]),
        (&json!("t0"), &json!(false))
    );
    let token = first.body["next_page_token"].as_str().expect("there is more").to_owned();
    let line = format!("GET /v1/tasks?page_size=2&order_by=created_at&page_token={token}");
    let second = call(&cluster, 0, &line, "", "").await;
    assert_eq!(second.body["tasks"][0]["id"], json!("t2"), "{}", second.text);
    assert_eq!(call(&cluster, 0, "GET /healthz", "", "").await.status, 200);
    assert_eq!(call(&cluster, 0, "GET /readyz", "", "").await.status, 200);
    let metrics = call(&cluster, 0, "GET /metrics", "", "").await;
    assert!(metrics.head.contains("application/openmetrics-text"), "{}", metrics.head);
    assert!(metrics.text.contains("dtask_tasks_submitted_total 3"), "{}", metrics.text);
    cluster.stop_all().await;
}

#[tokio::test]
async fn metrics_report_waiting_runs_and_last_schedule_success() {
    let cluster = TestCluster::start(1, None);
    cluster.leader().await;
    for body in [
        json!({"id": "waits", "type": "nobody runs it", "queue": "mail"}),
        json!({"id": "nightly", "type": "noop", "every": "24h"}),
        json!({"id": "rests", "type": "noop", "every": "24h"}),
    ] {
        let made = call(&cluster, 0, "POST /v1/tasks", "", &body.to_string()).await;
        assert_eq!(made.status, 201, "{}", made.text);
    }
    assert_eq!(call(&cluster, 0, "POST /v1/tasks/rests/pause", "", "").await.status, 200);
    let page = call(&cluster, 0, "GET /metrics", "", "").await.text;
    for line in [
        "dtask_queue_depth{queue=\"mail\"} 1",
        "dtask_queue_oldest_age_seconds{queue=\"mail\"} ",
        "dtask_runs_waiting{reason=\"no_worker_for_type\"} 1",
        "dtask_schedule_last_success_timestamp_seconds{task=\"nightly\"} ",
    ] {
        assert!(page.contains(line), "{line} is missing in\n{page}");
    }
    assert!(!page.contains("rests") && !page.contains("task=\"waits\""), "{page}");
    assert_eq!(call(&cluster, 0, "POST /v1/queues/mail/pause", "", "").await.status, 200);
    let page = call(&cluster, 0, "GET /metrics", "", "").await.text;
    assert!(page.contains("dtask_runs_waiting{reason=\"paused_queue\"} 1"), "{page}");
    cluster.stop_all().await;
}

#[tokio::test]
async fn log_of_an_ended_attempt_is_plain_text() {
    let cluster = TestCluster::start(1, None);
    let _worker = cluster.worker();
    cluster.leader().await;
    let task = json!({"id": "greet", "type": "hello"}).to_string();
    call(&cluster, 0, "POST /v1/tasks", "", &task).await;
    let waited = call(&cluster, 0, "GET /v1/tasks/greet/wait?timeout=60s", "", "").await;
    assert_eq!(waited.body["task"]["status"], json!("succeeded"), "{}", waited.text);
    let list = call(&cluster, 0, "GET /v1/tasks/greet/executions", "", "").await;
    let execution = &list.body["executions"][0]["id"];
    for (line, output) in [
        ("GET /v1/tasks/greet/executions", json!("done")),
        ("GET /v1/tasks/greet/executions?view=brief", Value::Null),
        ("GET /v1/executions", json!("done")),
        ("GET /v1/executions?view=brief", Value::Null),
        ("GET /v1/executions?view=full", json!("done")),
    ] {
        let list = call(&cluster, 0, line, "", "").await;
        assert_eq!(list.body["executions"][0]["output"], output, "{line}: {}", list.text);
    }
    for line in
        ["GET /v1/tasks/greet/logs".to_owned(), format!("GET /v1/executions/{execution}/logs")]
    {
        let log = call(&cluster, 0, &line, "", "").await;
        assert!(log.head.contains("text/plain"), "{line}: {}", log.head);
        assert!(log.text.contains("hello from the handler"), "{line}: {}", log.text);
    }
    cluster.stop_all().await;
}
