//! Tests of listing tasks by next run time, by tag and by prefix.

use dtask_proto::v1;
use serde_json::{Value, json};

use super::http::call;
use super::nodes::{TestCluster, submit, task};

/// The ids on all pages of a list.
async fn ids(cluster: &TestCluster, query: &str) -> Vec<String> {
    let (mut ids, mut token) = (Vec::new(), String::new());
    loop {
        let line = format!("GET /v1/tasks?{query}&page_token={token}");
        let page = call(cluster, 0, &line, "", "").await;
        assert_eq!((page.status, &page.body["partial"]), (200, &json!(false)), "{}", page.text);
        let tasks = page.body["tasks"].as_array().expect("tasks").iter();
        ids.extend(tasks.filter_map(|task| task["id"].as_str().map(str::to_owned)));
        token = page.body["next_page_token"].as_str().expect("a token").to_owned();
        if token.is_empty() {
            return ids;
        }
    }
}

#[tokio::test]
async fn schedules_are_listed_by_next_fire_time_with_paused_ones_last() {
    let cluster = TestCluster::start(1, None);
    cluster.leader().await;
    let mut client = cluster.tasks(0).await;
    for (id, hours) in [("c", 3), ("a", 1), ("paused", 2), ("d", 4), ("b", 2)] {
        submit(&mut client, v1::TaskSpec { every: Some(hours * 3_600_000), ..task(id, "noop") })
            .await;
    }
    submit(&mut client, v1::TaskSpec { at: Some(i64::MAX / 1_000), ..task("once", "noop") }).await;
    call(&cluster, 0, "POST /v1/tasks/paused/pause", "", "{}").await;
    let expected = ["a", "b", "c", "d", "paused"];
    for query in ["page_size=50", "page_size=1", "page_size=2", "page_size=2&view=full"] {
        let query = format!("recurring=true&order_by=next_run_at&{query}");
        assert_eq!(ids(&cluster, &query).await, expected, "{query}");
    }
    let wrong = call(&cluster, 0, "GET /v1/tasks?order_by=next_run_at", "", "").await;
    assert_eq!((wrong.status, &wrong.body["errors"][0]["field"]), (400, &json!("order_by")));

    let counts = call(&cluster, 0, "GET /v1/fires?step=1h&to=%2B4h", "", "").await;
    let sum: u64 =
        counts.body["counts"].as_array().into_iter().flatten().filter_map(Value::as_u64).sum();
    assert!((5..=9).contains(&sum), "a each hour, b each second one, …: {}", counts.text);
    cluster.stop_all().await;
}

#[tokio::test]
async fn tag_filter_does_not_match_other_fields() {
    let cluster = TestCluster::start(1, None);
    cluster.leader().await;
    let mut client = cluster.tasks(0).await;
    submit(&mut client, v1::TaskSpec { key: "x".to_owned(), ..task("a", "nobody runs it") }).await;
    let tags = [("key".to_owned(), "x".to_owned())].into();
    submit(&mut client, v1::TaskSpec { tags, ..task("b", "nobody runs it") }).await;
    assert_eq!(ids(&cluster, "tag=key%3Dx").await, ["b"]);
    cluster.stop_all().await;
}

#[tokio::test]
async fn task_is_found_by_a_prefix_of_its_id_or_name() {
    let cluster = TestCluster::start(1, None);
    let _worker = cluster.worker();
    cluster.leader().await;
    let mut client = cluster.tasks(0).await;
    for (id, name) in [
        ("report-b", "Nightly"),
        ("x1", "report of the day"),
        ("report-a", ""),
        ("other", "a report"),
        ("report", "report"),
        ("report-c", "report about c"),
        ("report-d", "reports"),
    ] {
        submit(&mut client, v1::TaskSpec { name: name.to_owned(), ..task(id, "noop") }).await;
        call(&cluster, 0, &format!("GET /v1/tasks/{id}/wait?timeout=60s"), "", "").await;
    }
    let expected = ["report", "report-c", "x1", "report-a", "report-b", "report-d"];
    for size in [50, 1, 3] {
        let query = format!("prefix=report&page_size={size}");
        assert_eq!(ids(&cluster, &query).await, expected, "{query}");
    }
    assert_eq!(ids(&cluster, "prefix=Night").await, ["report-b"]);
    assert_eq!(ids(&cluster, "prefix=nobody").await, [""; 0]);
    let wrong = call(&cluster, 0, "GET /v1/tasks?prefix=a&status=failed", "", "").await;
    assert_eq!((wrong.status, &wrong.body["errors"][0]["field"]), (400, &json!("prefix")));
    cluster.stop_all().await;
}
