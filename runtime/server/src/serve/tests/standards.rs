//! The parts of HTTP and of server-sent events that generic clients and proxies rely on.

use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::net::TcpStream;

use super::http::call;
use super::nodes::TestCluster;

type Events = Lines<BufReader<TcpStream>>;

async fn open(cluster: &TestCluster, path: &str, headers: &str) -> Events {
    let mut stream = TcpStream::connect(cluster.http(0)).await.expect("the node listens");
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n");
    stream.write_all(request.as_bytes()).await.expect("the request is sent");
    BufReader::new(stream).lines()
}

/// The rest of the next line that starts with `start`.
async fn field(events: &mut Events, start: &str) -> String {
    let search = async {
        loop {
            let line = events.next_line().await.expect("readable").expect("the stream continues");
            if let Some(rest) = line.strip_prefix(start) {
                return rest.to_owned();
            }
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(30), search).await.expect(start)
}

#[tokio::test]
async fn event_stream_is_unbuffered_and_can_be_resumed_before_its_first_event() {
    let cluster = TestCluster::start(1, None);
    cluster.leader().await;
    let mut events = open(&cluster, "/v1/events", "").await;
    assert_eq!(field(&mut events, "x-accel-buffering: ").await, "no");
    let cursor = field(&mut events, "id: ").await;
    drop(events);
    call(&cluster, 0, "POST /v1/tasks", "", r#"{"id":"meanwhile","type":"noop"}"#).await;
    let mut events = open(&cluster, "/v1/events", &format!("Last-Event-ID: {cursor}\r\n")).await;
    assert!(field(&mut events, "data: ").await.contains("\"meanwhile\""));
    cluster.stop_all().await;
}

#[tokio::test]
async fn log_stream_starts_before_the_first_output_and_still_ends() {
    let cluster = TestCluster::start(1, None);
    cluster.leader().await;
    call(&cluster, 0, "POST /v1/tasks", "", r#"{"id":"a","type":"noop"}"#).await;
    let mut log = open(&cluster, "/v1/tasks/a/logs", "Accept: text/event-stream\r\n").await;
    assert_eq!(field(&mut log, "x-accel-buffering: ").await, "no");
    let _worker = cluster.worker();
    assert_eq!(field(&mut log, "event: ").await, "end");
    cluster.stop_all().await;
}

#[tokio::test]
async fn conditional_requests_follow_rfc_9110() {
    let cluster = TestCluster::start(1, None);
    cluster.leader().await;
    let task = |name: &str| json!({"id": "a", "type": "noop", "name": name}).to_string();
    call(&cluster, 0, "POST /v1/tasks", "If-None-Match: *\r\n", &task("first")).await;
    let first = call(&cluster, 0, "GET /v1/tasks/a", "", "").await.body;
    let tag = format!("\"{}.{}\"", first["incarnation"], first["revision"]);
    for (header, new_name, status, name) in [
        ("If-None-Match: *".to_owned(), "second", 412, "first"),
        (format!("If-None-Match: \"x\", {tag}"), "second", 412, "first"),
        ("If-Match: \"999.1\", \"999.2\"".to_owned(), "second", 412, "first"),
        ("If-Match: \"x\"".to_owned(), "second", 400, "first"),
        (format!("If-Match: \"999.1\", {tag}"), "second", 200, "second"),
        (format!("If-Match: \"999.1\", {tag}"), "third", 412, "second"),
        (format!("If-None-Match: {tag}"), "third", 200, "third"),
    ] {
        let line = format!("{header}\r\n");
        let put = call(&cluster, 0, "PUT /v1/tasks/a", &line, &task(new_name)).await;
        assert_eq!(put.status, status, "{header}: {}", put.text);
        let now = call(&cluster, 0, "GET /v1/tasks/a", "", "").await;
        assert_eq!(now.body["name"], name, "{header}");
    }
    let any = "If-None-Match: *\r\n";
    assert_eq!(call(&cluster, 0, "DELETE /v1/tasks/a", any, "").await.status, 412);
    cluster.stop_all().await;
}

#[tokio::test]
async fn refusals_name_the_allowed_methods_and_encodings() {
    let cluster = TestCluster::start(1, None);
    cluster.leader().await;
    for (line, allow) in [("POST /v1/tasks/a", "allow: get,head,"), ("PUT /v1/cron", "allow: get")]
    {
        let refused = call(&cluster, 0, line, "", "").await;
        assert!(refused.status == 405 && refused.head.contains(allow), "{}", refused.head);
    }
    let gzip = "Content-Encoding: gzip\r\n";
    let refused = call(&cluster, 0, "POST /v1/tasks", gzip, "\x1f\u{8b}\x08").await;
    assert_eq!((refused.status, &refused.body["reason"]), (415, &json!("MEDIA_TYPE_UNSUPPORTED")));
    assert!(refused.head.contains("accept-encoding: identity"), "{}", refused.head);
    let mislabelled = call(&cluster, 0, "POST /v1/tasks", gzip, r#"{"type":"noop"}"#).await;
    assert_eq!(mislabelled.status, 201, "{}", mislabelled.text);
    cluster.stop_all().await;
}
