//! Reads from a history database that is readable but incomplete: it is behind, its writes are
//! delayed, or it rejected a row.

use dtask_proto::v1;
use futures_util::future::join_all;
use serde_json::{Value, json};

use super::http::{HttpReply, call};
use super::nodes::{TestCluster, submit, submit_all, task};

/// Makes every write fail with an error that is not a data error, as a full disk does.
const STOP_WRITES: &str =
    "CREATE TRIGGER stop BEFORE UPDATE ON dtask_cursor BEGIN SELECT abs(-9223372036854775808); END";

async fn get(cluster: &TestCluster, path: &str) -> HttpReply {
    call(cluster, 0, &format!("GET {path}"), "", "").await
}

async fn run(cluster: &TestCluster, spec: v1::TaskSpec) {
    let id = submit(&mut cluster.tasks(0).await, spec).await.id;
    get(cluster, &format!("/v1/tasks/{id}/wait?timeout=60s")).await;
}

async fn all_stored(cluster: &TestCluster) {
    let is_stored = async || (cluster.view(0).await.history_lag == 0).then_some(());
    cluster.until("history has every change", is_stored).await;
}

/// The ids on all pages of a list of tasks, and whether the last page is partial.
async fn listed(cluster: &TestCluster, query: &str) -> (Vec<String>, Value) {
    let (mut ids, mut token) = (Vec::new(), String::new());
    loop {
        let page = get(cluster, &format!("/v1/tasks?{query}&page_token={token}")).await;
        let tasks = page.body["tasks"].as_array().expect(&page.text).iter();
        ids.extend(tasks.filter_map(|task| task["id"].as_str().map(str::to_owned)));
        token = page.body["next_page_token"].as_str().expect("a token").to_owned();
        if token.is_empty() {
            return (ids, page.body["partial"].clone());
        }
    }
}

/// Sends the requests concurrently and expects each to be refused for `reason`.
async fn all_refused(cluster: &TestCluster, lines: &[&str], reason: &str) {
    let responses = join_all(lines.iter().map(|line| call(cluster, 0, line, "", ""))).await;
    for (line, response) in lines.iter().zip(responses) {
        assert_eq!(response.body["reason"], reason, "{line}: {}", response.text);
    }
}

const READS_OF_B: [&str; 14] = [
    "GET /v1/tasks/b",
    "GET /v1/tasks/b?consistency=stale",
    "GET /v1/tasks/b/status",
    "GET /v1/tasks/b/wait",
    "GET /v1/tasks/b/runs",
    "GET /v1/tasks/b/runs/1",
    "GET /v1/tasks/b/executions",
    "GET /v1/tasks/b/logs",
    "GET /v1/tasks/b/graph",
    "GET /v1/tasks/b/why",
    "GET /v1/tasks/b/journal",
    "POST /v1/tasks/b/events/go",
    "POST /v1/tasks/b/retry",
    "POST /v1/tasks/b/cancel",
];

#[tokio::test]
async fn database_missing_evicted_tasks_is_unavailable_and_lists_show_live_tasks() {
    let cluster = TestCluster::start(1, None);
    let _worker = cluster.worker();
    run(&cluster, task("b", "hello")).await;
    submit(&mut cluster.tasks(0).await, task("live", "nobody")).await;
    all_stored(&cluster).await;
    // The state of a standby that has replayed none of it.
    for table in ["execution_logs", "tasks"] {
        cluster.change_history(&format!("DELETE FROM {table}"));
    }
    cluster.change_history("UPDATE dtask_cursor SET through = 0");
    cluster.change_history(STOP_WRITES);

    let lines = [&READS_OF_B[..], &["GET /v1/executions/1", "POST /v1/tasks/b/trigger"]].concat();
    let overviews = ["/v1/executions", "/v1/errors", "/v1/stats", "/v1/runs?task_id=b"];
    let ((), list, stale_list, overviews) = tokio::join!(
        all_refused(&cluster, &lines, "HISTORY_UNAVAILABLE"),
        listed(&cluster, ""),
        listed(&cluster, "consistency=stale"),
        join_all(overviews.map(|path| get(&cluster, path))),
    );
    assert_eq!(list, (vec!["live".to_owned()], json!(true)));
    assert_eq!(stale_list, list);
    for overview in overviews {
        assert_eq!(overview.body["partial"], true, "{}", overview.text);
    }
    cluster.stop_all().await;
}

#[tokio::test]
async fn lists_merge_live_tasks_with_the_rows_of_a_database_that_cannot_be_written() {
    let cluster = TestCluster::start(1, None);
    let _worker = cluster.worker();
    run(&cluster, task("t1", "hello")).await;
    submit(&mut cluster.tasks(0).await, task("t2", "nobody")).await;
    all_stored(&cluster).await;
    cluster.change_history(STOP_WRITES);
    run(&cluster, task("t3", "hello")).await;
    submit(&mut cluster.tasks(0).await, task("t4", "nobody")).await;

    let executions = get(&cluster, "/v1/tasks/t3/executions").await;
    let unstored = format!("GET /v1/executions/{}", executions.body["executions"][0]["id"]);
    let stale = format!("{unstored}?consistency=stale");
    let lists = [
        ("", "t4 t3 t2 t1"),
        ("consistency=stale&page_size=1", "t4 t3 t2 t1"),
        ("consistency=stale&page_size=1&order_by=created_at", "t1 t2 t3 t4"),
        ("consistency=stale&page_size=3&prefix=t", "t1 t2 t3 t4"),
        ("status=succeeded", "t3 t1"),
    ];
    let lines = [&*unstored, &*stale];
    let ((), found) = tokio::join!(
        all_refused(&cluster, &lines, "HISTORY_UNAVAILABLE"),
        join_all(lists.map(|(query, _)| listed(&cluster, query))),
    );
    for ((query, expected), (ids, partial)) in lists.into_iter().zip(found) {
        assert_eq!((&*ids.join(" "), partial), (expected, json!(true)), "{query}");
    }
    assert_eq!(get(&cluster, "/v1/tasks/t1").await.status, 200);
    assert_eq!(get(&cluster, "/v1/tasks/never").await.status, 404);
    cluster.stop_all().await;
}

#[tokio::test]
async fn rejected_rows_are_reported_and_never_read_as_missing_or_outdated() {
    let cluster = TestCluster::start(1, None);
    let _worker = cluster.worker();
    run(&cluster, task("a", "hello")).await;
    all_stored(&cluster).await;
    cluster.change_history(
        "CREATE TRIGGER names BEFORE INSERT ON tasks WHEN new.name = 'bad' \
         BEGIN SELECT raise(ABORT, 'bad name'); END",
    );
    cluster.change_history(
        "CREATE TRIGGER errors BEFORE INSERT ON execution_logs WHEN new.status = 'failed' \
         BEGIN SELECT raise(ABORT, 'bad status'); END",
    );
    let bad = |id, kind| v1::TaskSpec { name: "bad".into(), ..task(id, kind) };
    run(&cluster, bad("b", "hello")).await;
    run(&cluster, v1::TaskSpec { max_retries: Some(0), ..task("c", "fails") }).await;
    submit(&mut cluster.tasks(0).await, bad("live", "nobody")).await;
    all_stored(&cluster).await;

    all_refused(&cluster, &READS_OF_B, "HISTORY_GAP").await;
    all_refused(&cluster, &["GET /v1/executions/3", "GET /v1/tasks/c/logs"], "HISTORY_GAP").await;
    assert_eq!(get(&cluster, "/v1/tasks/c").await.body["status"], "failed");
    let executions = get(&cluster, "/v1/tasks/c/executions").await.body;
    assert_eq!((&executions["executions"], &executions["partial"]), (&json!([]), &json!(true)));
    assert_eq!(listed(&cluster, "").await.0, ["live", "c", "a"]);
    assert_eq!(get(&cluster, "/v1/tasks/never").await.status, 404);
    let troubles = get(&cluster, "/v1/troubles").await;
    assert!(troubles.text.contains("dtask_rejected"), "{}", troubles.text);
    let retried = call(&cluster, 0, "POST /v1/tasks/a/retry", "", "").await;
    assert_eq!(retried.status, 200, "other tasks are not affected: {}", retried.text);
    cluster.stop_all().await;
}

#[tokio::test]
async fn list_on_any_node_is_complete_while_a_busy_leader_delays_writes() {
    let cluster = TestCluster::start(3, None);
    let _worker = cluster.worker();
    let leader = cluster.leader().await;
    let (mut client, mut loader) = (cluster.tasks(leader).await, cluster.tasks(leader).await);
    submit(&mut client, task("running", "stays")).await;
    let load = async {
        for round in 0.. {
            submit_all(&mut loader, (0..100).map(|n| task(&format!("{round}-{n}"), "idle"))).await;
            tokio::time::sleep(std::time::Duration::from_millis(80)).await;
        }
    };
    let lists = async {
        for node in [leader, (leader + 1) % 3] {
            let is_held = async || (cluster.view(leader).await.history_lag >= 500).then_some(());
            cluster.until("changes are held back", is_held).await;
            let name = format!("latest{node}");
            submit(&mut client, task(&name, &name)).await;
            let page = call(&cluster, node, &format!("GET /v1/tasks?type={name}"), "", "").await;
            let found = (&page.body["tasks"][0]["id"], &page.body["partial"]);
            assert_eq!(found, (&json!(name), &json!(false)), "{}", page.text);
        }
    };
    tokio::select! {
        () = load => unreachable!("the load does not end"),
        () = lists => {}
    }
    all_stored(&cluster).await;
    cluster.stop_all().await;
}
