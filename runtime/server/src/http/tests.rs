//! Tests of the HTTP routes against a fake node.

use std::io;
use std::sync::Arc;

use axum::body::Body;
use axum::http::Request as HttpRequest;
use dtask_core::api::{Mutation, Rejection, Reply, Request};
use dtask_core::id::NodeId;
use dtask_core::limits;
use futures_util::stream;
use serde_json::Value;
use tower::ServiceExt;

use crate::host::inbox::{HostMessage, Inbox, ReplySender, inbox};
use crate::host::status::NodeStatus;
use crate::service::Service;

/// A fake node that rejects retries as `Forgotten`, and everything else as `Full`.
async fn node(mut inbox: Inbox) {
    let why = |retry| match retry {
        true => Rejection::Forgotten,
        false => Rejection::full("enough", 1),
    };
    while let Some(arrival) = inbox.arrivals.recv().await {
        let HostMessage::Request { request, reply_to: ReplySender::Once(answer), .. } = arrival
        else {
            continue;
        };
        let reply = match request {
            Request::Mutate(Mutation::Claim { .. }) => Reply::Claimed { repeated: false },
            Request::Submit(_) => Reply::Submitted(vec![Err(why(false))]),
            Request::Resubmit(_) => Reply::Submitted(vec![Err(why(true))]),
            Request::Mutate(Mutation::Cancel { retry, .. } | Mutation::Trigger { retry, .. }) => {
                Reply::Rejected(why(retry))
            }
            Request::Mutate(Mutation::SendEvent(event)) => Reply::Rejected(why(event.retry)),
            Request::Task { id, .. } => Reply::Rejected(Rejection::NotFound { id }),
            other => panic!("unexpected request {other:?}"),
        };
        answer.send(reply).expect("the caller waits");
    }
}

/// Sends a POST and returns the JSON response.
async fn post(path: &str, headers: &[(&str, &str)], body: impl Into<Body>) -> Value {
    let (handle, inbox) = inbox();
    tokio::spawn(node(inbox));
    let service = Service::new(handle, Arc::new(NodeStatus::new(NodeId(1))), None);
    let mut request = HttpRequest::post(path).header("content-type", "application/json");
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let request = request.body(body.into()).expect("it is well formed");
    let answer = super::router(Arc::new(service), super::origin::AllowedHosts::default())
        .oneshot(request)
        .await
        .expect("it answers");
    let body = axum::body::to_bytes(answer.into_body(), 1 << 20).await.expect("it is whole");
    serde_json::from_slice(&body).expect("it is JSON")
}

/// Sends a POST and returns the reason for which it is refused.
async fn refused(path: &str, headers: &[(&str, &str)], body: impl Into<Body>) -> String {
    let body = post(path, headers, body).await;
    let own = body["reason"].as_str().or(body["results"][0]["error"]["reason"].as_str());
    own.unwrap_or_default().to_owned()
}

/// P8.2: a request that is marked as a retry can get `OUTCOME_UNKNOWN` instead of being executed.
#[tokio::test]
async fn every_idempotent_post_can_be_marked_as_a_retry() {
    let (key, mark) = (("idempotency-key", "k1"), ("idempotency-retry", "true"));
    for (path, body) in [
        ("/v1/tasks", r#"{"type":"noop"}"#),
        ("/v1/tasks/batch", r#"{"tasks":[{"type":"noop"}]}"#),
        ("/v1/tasks/a/cancel", ""),
        ("/v1/tasks/a/runs/1/cancel", ""),
        ("/v1/tasks/a/trigger", ""),
        ("/v1/tasks/a/events/approval", "[1]"),
        ("/v1/tasks/a/retry", ""),
        ("/v1/tasks/a/runs/1/retry", ""),
    ] {
        assert_eq!(refused(path, &[key], body).await, "QUEUE_FULL", "{path}");
        assert_eq!(refused(path, &[key, mark], body).await, "OUTCOME_UNKNOWN", "{path}");
    }
}

#[tokio::test]
async fn incomplete_or_oversized_body_gets_its_own_reason() {
    let broken = io::Error::from(io::ErrorKind::TimedOut);
    let half = Body::from_stream(stream::iter([Ok(r#"{"type":"noop""#), Err(broken)]));
    let problem = post("/v1/tasks", &[], half).await;
    assert_eq!(problem["reason"], "JSON_INVALID", "{problem}");
    assert!(problem["detail"].as_str().is_some_and(|it| it.contains("timed out")), "{problem}");
    let large = " ".repeat(limits::BATCH_BYTES_MAX + 1);
    assert_eq!(refused("/v1/tasks/batch", &[], large).await, "BATCH_TOO_LARGE");
    let large = " ".repeat(limits::MESSAGE_BYTES_MAX + 1);
    assert_eq!(refused("/v1/tasks", &[], large).await, "PAYLOAD_TOO_LARGE");
}

fn list(item: &str, length: usize) -> String {
    format!("[{}]", vec![item; length].join(","))
}

/// Each body that is too long ends in a syntax error, which a parser that reads all of it reports.
#[tokio::test]
async fn parsing_stops_at_the_limit_on_tasks_or_items() {
    let tasks = list(r#"{"type":"t"}"#, limits::BATCH_TASKS_MAX + 1);
    let batch = format!(r#"{{"tasks":{tasks}!"#);
    assert_eq!(refused("/v1/tasks/batch", &[], batch).await, "BATCH_TOO_LARGE");
    let items = list(r#""""#, dtask_proto::PARTS_MAX + 1);
    let tagged = list(&format!(r#"{{"tags":{{{}}}}}"#, [r#""a":"""#; 30].join(",")), 9_000);
    for (path, body) in [
        ("/v1/tasks", format!(r#"{{"except":{items}!"#)),
        ("/v1/tasks/cancel", format!(r#"{{"ids":{items}!"#)),
        ("/v1/tasks/batch", format!(r#"{{"tasks":{tagged}!"#)),
    ] {
        let problem = post(path, &[], body).await;
        assert_eq!(problem["errors"][0]["hint"], "split it into smaller requests", "{problem}");
    }
    // The items of a payload are not decoded, so they do not count.
    let task = format!(r#"{{"type":"t","payload":{{"tasks":{items}}}}}"#);
    assert_eq!(refused("/v1/tasks", &[], task).await, "QUEUE_FULL");
}

#[tokio::test]
async fn payload_that_an_sdk_could_not_read_is_refused() {
    for (path, body, field) in [
        ("/v1/tasks", r#"{"type":"t","priority":1,"payload":@}"#, "payload"),
        ("/v1/tasks", r#"{"steps":[{"name":"a","type":"t","payload":@}]}"#, "steps[0].payload"),
        ("/v1/tasks/batch", r#"{"tasks":[{"type":"t","payload":@}]}"#, "tasks[0].payload"),
        ("/v1/tasks/a/trigger", r#"{"payload":@}"#, "payload"),
        ("/v1/tasks/a/retry", r#"{"payload":@}"#, "payload"),
        ("/v1/tasks/a/events/approval", "@", "body"),
    ] {
        let nested = |depth| body.replace('@', &("[".repeat(depth) + &"]".repeat(depth)));
        assert_eq!(refused(path, &[], nested(127)).await, "QUEUE_FULL", "{path}");
        for depth in [128, 100_000] {
            let problem = post(path, &[], nested(depth)).await;
            assert_eq!(problem["errors"][0]["field"], field, "{path}: {problem}");
            assert_eq!(problem["errors"][0]["detail"], "is nested more than 127 levels deep");
        }
    }
}

#[tokio::test]
async fn empty_value_that_would_count_as_absent_is_refused() {
    let refused_field = async |path: &str, headers: &[(&str, &str)], body: String| {
        post(path, headers, body).await["errors"][0]["field"].take()
    };
    for field in ["id", "unique", "key", "queue", "cron_expr"] {
        let task = format!(r#"{{"type":"t","{field}" : ""}}"#);
        let batch = format!(r#"{{"tasks":[{{"type":"t"}},{task}]}}"#);
        assert_eq!(refused_field("/v1/tasks", &[], task).await, field);
        assert_eq!(refused_field("/v1/tasks/batch", &[], batch).await, format!("tasks[1].{field}"));
    }
    let workflow = r#"{"steps":[{"name":"a","type":"t","key":""}]}"#;
    assert_eq!(refused_field("/v1/tasks", &[], workflow.into()).await, "steps[0].key");
    let task = r#"{"type":"t","name":"","tags":{"key":""},"payload":{"id":""}}"#;
    assert_eq!(refused("/v1/tasks", &[], task).await, "QUEUE_FULL");

    let texts = ["type", "queue", "name", "owner", "prefix", "error"].map(|it| (it, r#""""#));
    let others = [("status", "[ ]"), ("tag", "[]"), ("created_before", "null")];
    for (field, value) in texts.into_iter().chain(others) {
        for part in ["filter", "search"] {
            let body = format!(r#"{{"{part}":{{"worker":"w","{field}":{value}}}}}"#);
            assert_eq!(refused_field("/v1/tasks/cancel", &[], body).await, field);
        }
    }
    for body in [r#"{"filter":{"status":["waiting"]},"ids":[]}"#, r#"{"all":true,"ids":[]}"#] {
        assert_eq!(refused_field("/v1/tasks/delete", &[], body.into()).await, "ids");
    }
    let (header, all) = ([("dtask-namespace", "")], r#"{"all":true}"#);
    assert_eq!(refused_field("/v1/tasks/erase", &header, all.into()).await, "DTask-Namespace");
}

/// serde would otherwise read the array as a task's positional fields.
#[tokio::test]
async fn array_body_gets_a_hint_about_the_batch_route() {
    for (path, hint) in [("/v1/tasks", "POST /v1/tasks/batch"), ("/v1/tasks/batch", r#"{"tasks":"#)]
    {
        let problem = post(path, &[], r#" ["a", "", "noop"]"#).await;
        let wrong = &problem["errors"][0];
        assert_eq!(wrong["field"], "body", "{problem}");
        assert!(wrong["hint"].as_str().is_some_and(|it| it.contains(hint)), "{problem}");
    }
}

/// This includes the bulk actions, which have no handler of their own in the route table.
#[tokio::test]
async fn every_documented_route_is_served() {
    let document = super::openapi::document();
    let (handle, _) = inbox();
    let service = Arc::new(Service::new(handle, Arc::new(NodeStatus::new(NodeId(1))), None));
    let router = super::router(service, super::origin::AllowedHosts::default());
    let mut seen = 0;
    for (path, methods) in document["paths"].as_object().expect("paths") {
        for method in methods.as_object().expect("methods").keys() {
            let request = HttpRequest::builder()
                .method(method.to_ascii_uppercase().as_str())
                .uri(path.replace("{id}", "1").replace("{run}", "1").replace("{name}", "a"))
                .header("content-type", "application/json")
                .body(Body::from("{}"))
                .expect("it is well formed");
            let answer = router.clone().oneshot(request).await.expect("it answers");
            let status = answer.status().as_u16();
            // The node has stopped, so a request that reaches a handler gets another error.
            assert!(status != 404 && status != 405, "{method} {path}: {status}");
            seen += 1;
        }
    }
    assert!(seen > 40, "{seen} calls");
    for reference in document.to_string().split(r##""$ref":"#"##).skip(1) {
        let pointer = reference.split('"').next().expect("it ends");
        assert!(document.pointer(pointer).is_some_and(Value::is_object), "{pointer}");
    }
    let cookie = &document["components"]["securitySchemes"]["cookie"]["name"];
    assert_eq!(cookie, crate::edge::authn::COOKIE);
}

#[tokio::test]
async fn invalid_utf8_in_a_path_gets_a_problem_response() {
    let problem = post("/v1/tasks/%ff/cancel", &[], "").await;
    assert_eq!(
        (&problem["reason"], &problem["status"]),
        (&"FIELD_INVALID".into(), &400.into()),
        "{problem}"
    );
}
