//! Tests of finding tasks by next run time, tag, prefix and payload, and of old databases.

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

#[tokio::test]
async fn bulk_action_accepts_search_filters_and_a_rate_in_either_field() {
    let cluster = TestCluster::start(1, None);
    cluster.leader().await;
    let mut client = cluster.tasks(0).await;
    for id in ["a", "b", "c"] {
        let payload = json!({"n": id}).to_string().into();
        submit(&mut client, v1::TaskSpec { payload, ..task(id, "nobody runs it") }).await;
    }
    let of = |id: &str| {
        Some(v1::ListTasksRequest { payload_field: vec![format!("n={id}")], ..Default::default() })
    };
    for (filter, search) in [(of("a"), None), (None, of("b"))] {
        let (act, rate) = (v1::Act::Cancel.into(), Some(100));
        let request = v1::ActOnTasksRequest { act, filter, search, rate, ..Default::default() };
        assert_eq!(client.act_on_tasks(request).await.expect("accepted").into_inner().done, 1);
    }
    assert_eq!(ids(&cluster, "status=cancelled&order_by=created_at").await, ["a", "b"]);
    cluster.stop_all().await;
}

#[tokio::test]
async fn database_of_an_earlier_release_is_unavailable_until_a_leader_has_migrated_it() {
    let mut cluster = TestCluster::start(3, None);
    let leader = cluster.leader().await;
    let mut client = cluster.tasks(leader).await;
    submit(&mut client, v1::TaskSpec { every: Some(3_600_000), ..task("a", "noop") }).await;
    // This waits until the database has the submit.
    let stored = call(&cluster, 0, "GET /v1/audit?target=a", "", "").await;
    assert_eq!(stored.body["entries"].as_array().map(Vec::len), Some(1), "{}", stored.text);
    for at in 0..3 {
        cluster.stop(at).await;
    }
    cluster.change_history("DROP TABLE dtask_audit_expiry");
    cluster.change_history("DELETE FROM _sqlx_migrations WHERE description = 'audit expiry'");

    cluster.restart(0);
    let read = async |cluster: &TestCluster, path: &str| {
        call(cluster, 0, &format!("GET {path}consistency=stale"), "", "").await
    };
    let is_refused = async || {
        let reply = read(&cluster, "/v1/tasks/unknown?").await;
        (reply.body["reason"] != "NO_LEADER").then_some(reply)
    };
    let refused = cluster.until("the node has applied its log", is_refused).await;
    assert_eq!(refused.body["reason"], "HISTORY_UNAVAILABLE", "{}", refused.text);
    let listed = read(&cluster, "/v1/audit?target=a&").await.body;
    assert_eq!((&listed["entries"], &listed["partial"]), (&json!([]), &json!(true)));

    cluster.restart(1);
    let is_whole = async || {
        Some(read(&cluster, "/v1/audit?target=a&").await.body).filter(|it| it["partial"] == false)
    };
    let listed = cluster.until("the leader has migrated it", is_whole).await;
    assert_eq!(listed["entries"], stored.body["entries"]);
    assert_eq!(read(&cluster, "/v1/tasks/unknown?").await.status, 404);
    cluster.stop_all().await;
}
