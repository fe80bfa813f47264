//! Tests of the event stream, including resuming it at another node.

use dtask_proto::v1::{self, TaskStatus};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use super::http::call;
use super::nodes::{TestCluster, submit, task};

/// Reads a node's server-sent events up to the first for which `last` is true.
async fn follow(
    cluster: &TestCluster,
    at: usize,
    head: &str,
    last: impl Fn(&v1::Event) -> bool,
) -> Vec<v1::Event> {
    let mut stream = TcpStream::connect(cluster.http(at)).await.expect("it listens");
    let request = format!("GET /v1/events{head}\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("it reads");
    let mut lines = BufReader::new(stream).lines();
    let mut events = Vec::new();
    while let Some(line) = lines.next_line().await.expect("the stream continues") {
        let Some(data) = line.strip_prefix("data: ") else { continue };
        let event: v1::Event = serde_json::from_str(data).expect("an event");
        let done = last(&event);
        events.push(event);
        if done {
            return events;
        }
    }
    panic!("it ended after {events:?}");
}

#[tokio::test]
async fn event_stream_resumes_at_another_node() {
    let cluster = TestCluster::start(3, None);
    let _worker = cluster.worker();
    let leader = cluster.leader().await;
    let mut client = cluster.tasks(leader).await;
    submit(&mut client, task("a", "noop")).await;
    let ended = |id: &'static str| {
        move |event: &v1::Event| event.task_id == id && event.status() == TaskStatus::Succeeded
    };
    let from_the_first = "?after=0 HTTP/1.1\r\nHost: localhost";
    let seen = follow(&cluster, leader, from_the_first, ended("a")).await;
    assert!(!seen[0].missed && seen.is_sorted_by_key(|event| event.cursor), "{seen:?}");
    let cursor = seen.last().expect("there is one").cursor;

    submit(&mut client, v1::TaskSpec { every: Some(3_600_000), ..task("b", "noop") }).await;
    submit(&mut client, task("c", "noop")).await;
    let behind = format!(" HTTP/1.1\r\nHost: localhost\r\nLast-Event-ID: {cursor}");
    let next = follow(&cluster, (leader + 1) % 3, &behind, ended("c")).await;
    assert!(next.iter().all(|event| event.cursor > cursor && event.task_id != "a"), "{next:?}");
    assert!(next.iter().any(|event| event.task_id == "b"), "{next:?}");
    cluster.stop_all().await;
}

#[tokio::test]
async fn grpc_streams_the_same_events() {
    let cluster = TestCluster::start(1, None);
    let _worker = cluster.worker();
    let mut client = cluster.tasks(cluster.leader().await).await;
    submit(&mut client, task("a", "noop")).await;
    let ended = |event: &v1::Event| event.status() == TaskStatus::Succeeded;
    let seen = follow(&cluster, 0, "?after=0 HTTP/1.1\r\nHost: localhost", ended).await;
    let last = seen.last().expect("there is one");
    let stream = client
        .watch_events(v1::WatchEventsRequest { after: Some(last.cursor - 1), ..Default::default() })
        .await;
    let first =
        stream.expect("it has history").into_inner().message().await.expect("the stream continues");
    assert_eq!(first.expect("it has not ended").events.first(), Some(last));
    cluster.stop_all().await;
}

#[tokio::test]
async fn events_are_filtered_by_queue_within_a_namespace() {
    let cluster = TestCluster::start(1, None);
    cluster.leader().await;
    let shop = "DTask-Namespace: shop\r\n";
    for (id, queue, headers) in [("a", "mail", ""), ("b", "sms", shop), ("c", "mail", shop)] {
        let task = serde_json::json!({"id": id, "type": "send", "queue": queue, "every": "1h"});
        call(&cluster, 0, "POST /v1/tasks", headers, &task.to_string()).await;
    }
    call(&cluster, 0, "POST /v1/tasks/c/trigger", shop, "").await;
    let seen = async |query: &str, headers: &str| {
        let head = format!("?after=0{query} HTTP/1.1\r\n{headers}Host: localhost");
        let events = follow(&cluster, 0, &head, |event| event.run.is_some()).await;
        let names = events.iter().map(|it| format!("{} {} {}", it.task_id, it.queue, it.r#type));
        Vec::from_iter(names.collect::<std::collections::BTreeSet<_>>())
    };
    assert_eq!(seen("&queue=mail", shop).await, ["c mail send"]);
    assert_eq!(seen("&queue=*", shop).await, ["b sms send", "c mail send"]);
    let all = ["a mail send", "shop/b shop/sms send", "shop/c shop/mail send"];
    assert_eq!(seen("&queue=*", "").await, all);
    assert_eq!(seen("", shop).await, all);
    assert_eq!(seen("&queue=shop/mail", "").await, ["shop/c shop/mail send"]);
    assert_eq!(call(&cluster, 0, "GET /v1/events?queue=a%00b", "", "").await.status, 400);
    cluster.stop_all().await;
}
