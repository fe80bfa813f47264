//! Resent submits in a cluster whose dedup table is too small for its load (P8.2).

use dtask_proto::v1;
use futures_util::{TryStreamExt as _, stream};
use serde_json::{Value, json};

use super::http::{HttpReply, call};
use super::nodes::{TestCluster, submit_all, task};

/// Starts a cluster that has run the tasks `done-0` to `done-9`, and remembers only 2 other ids.
async fn overflowed(nodes: usize) -> (TestCluster, Vec<v1::SubmitTaskResponse>) {
    let cluster = TestCluster::start(nodes, None);
    let body = r#"{"dedup_ids_max": 2}"#;
    let set = async || call(&cluster, 0, "PATCH /v1/cluster/settings", "", body).await.status;
    cluster.until("the table is small", async || (set().await == 200).then_some(())).await;
    let _worker = cluster.worker();
    let accepted = run(&cluster, (0..10).map(done)).await;
    run(&cluster, ["last-1", "last-2"].map(|id| task(id, "noop"))).await;
    (cluster, accepted)
}

fn done(number: usize) -> v1::TaskSpec {
    v1::TaskSpec {
        name: "Monthly report".into(),
        payload: "[1]".into(),
        at: Some(1_000_001),
        tags: [("team".into(), "shop".into())].into(),
        ..task(&format!("done-{number}"), "noop")
    }
}

/// Runs tasks and waits until they have left memory.
async fn run(
    cluster: &TestCluster,
    tasks: impl IntoIterator<Item = v1::TaskSpec>,
) -> Vec<v1::SubmitTaskResponse> {
    let accepted = submit_all(&mut cluster.tasks(0).await, tasks).await;
    for task in &accepted {
        call(cluster, 0, &format!("GET /v1/tasks/{}/wait?timeout=60s", task.id), "", "").await;
    }
    all_stored(cluster).await;
    accepted
}

async fn all_stored(cluster: &TestCluster) {
    let is_stored = async || (cluster.view(0).await.history_lag == 0).then_some(());
    cluster.until("history has every change", is_stored).await;
}

async fn resend(cluster: &TestCluster, node: usize, task: &Value) -> HttpReply {
    call(cluster, node, "POST /v1/tasks", "Idempotency-Retry: true\r\n", &task.to_string()).await
}

/// "new", the creation time of the repeated task, or the error's reason.
fn outcomes(response: v1::SubmitTasksResponse) -> Vec<String> {
    let outcome = |result: v1::SubmitResult| match result.accepted {
        Some(accepted) if accepted.created => "new".to_owned(),
        Some(accepted) => accepted.created_at.to_string(),
        None => result.error.expect("accepted or refused").reason,
    };
    response.results.into_iter().map(outcome).collect()
}

/// Resends tasks that have run and tasks that never arrived: in a batch, in a stream and over HTTP.
async fn resend_round(
    cluster: &TestCluster,
    node: usize,
    round: u32,
) -> Result<Vec<String>, tonic::Status> {
    let lost = |name: &str| task(&format!("lost-{round}-{name}"), "nobody");
    let batch = |tasks| v1::SubmitTasksRequest { tasks, retry: true, ..Default::default() };
    let mut client = cluster.tasks(node).await;

    let changed = v1::TaskSpec { payload: "[1] ".into(), ..done(4) };
    let dependent = v1::TaskSpec { after_task: vec!["done-5".into()], ..lost("dependent") };
    let tasks = vec![done(node), lost("batch"), changed, done(9), dependent];
    let mut seen = outcomes(client.submit_tasks(batch(tasks)).await?.into_inner());

    let batches = [vec![lost("stream"), done(node)], vec![lost("next")]].map(batch);
    let responses = client.submit_stream(stream::iter(batches)).await?.into_inner();
    seen.extend(responses.try_collect::<Vec<_>>().await?.into_iter().flat_map(outcomes));

    let single = json!({"id": lost("http").id, "type": "nobody"});
    for task in [&single, &single, &json!({"id": "last-1", "type": "noop"})] {
        seen.push(resend(cluster, node, task).await.status.to_string());
    }
    Ok(seen)
}

#[tokio::test]
async fn resends_are_answered_from_history_at_the_leader_and_at_followers() {
    let (cluster, first) = overflowed(3).await;
    assert_eq!(call(&cluster, 0, "DELETE /v1/tasks/done-9", "", "").await.status, 200);
    let worker = cluster.worker();
    all_stored(&cluster).await;
    run(&cluster, ["last-3", "last-4"].map(|id| task(id, "noop"))).await;
    drop(worker);

    let mut rounds = 0..;
    for (node, original) in first.iter().enumerate().take(3) {
        // An election fails requests in flight, so only a round within one term counts.
        let seen = cluster.until("a round is answered within one term", async || {
            let term = cluster.view(cluster.leader().await).await.term;
            let seen = resend_round(&cluster, node, rounds.next()?).await;
            (cluster.view(cluster.leader().await).await.term == term).then_some(seen)
        });
        let repeat = &*original.created_at.to_string();
        let batch = [repeat, "new", "ID_CONFLICT", "DELETED", "new"];
        let expected = [&batch[..], &["new", repeat, "new"], &["201", "200", "200"]].concat();
        assert_eq!(seen.await.expect("responses"), expected, "at node {node}");
    }
    cluster.stop_all().await;
}

#[tokio::test]
async fn resend_is_retryable_while_history_is_unreadable_and_refused_after_a_gap() {
    let (cluster, _) = overflowed(1).await;
    let lost = json!({"id": "lost", "type": "nobody"});
    let refusal = async || {
        let reply = resend(&cluster, 0, &lost).await;
        assert_eq!(reply.body["reason"], "OUTCOME_UNKNOWN", "{}", reply.text);
        reply.head.to_lowercase()
    };
    cluster.change_history("ALTER TABLE dtask_gaps RENAME TO hidden");
    assert!(refusal().await.contains("retry-after"));
    cluster.change_history("ALTER TABLE hidden RENAME TO dtask_gaps");

    cluster.change_history("INSERT INTO dtask_gaps VALUES (1, 2, 1, 0, 1, NULL)");
    assert!(!refusal().await.contains("retry-after"));
    // This row is newer than the gap.
    let repeat = resend(&cluster, 0, &json!({"id": "last-1", "type": "noop"})).await;
    assert_eq!(repeat.status, 200, "{}", repeat.text);

    cluster.change_history("DELETE FROM dtask_gaps");
    assert_eq!(resend(&cluster, 0, &lost).await.status, 201);
    cluster.stop_all().await;
}

async fn set(cluster: &TestCluster, settings: &Value) -> Value {
    let reply = call(cluster, 0, "PATCH /v1/cluster/settings", "", &settings.to_string()).await;
    assert_eq!(reply.status, 200, "{}", reply.text);
    reply.body
}

async fn submit(cluster: &TestCluster, tasks: Vec<v1::TaskSpec>) -> Vec<String> {
    let request = v1::SubmitTasksRequest { tasks, ..Default::default() };
    outcomes(cluster.tasks(0).await.submit_tasks(request).await.expect("results").into_inner())
}

fn generated(id: &str) -> v1::TaskSpec {
    v1::TaskSpec { id_generated: true, ..task(id, "nobody") }
}

#[tokio::test]
async fn evicted_chosen_id_is_answered_from_history_and_generated_ids_need_none() {
    let (cluster, first) = overflowed(1).await;
    assert_eq!(call(&cluster, 0, "DELETE /v1/tasks/done-9", "", "").await.status, 200);
    let changed = v1::TaskSpec { payload: "[2]".into(), ..done(2) };
    let seen = submit(&cluster, vec![done(1), task("fresh", "nobody"), changed, done(9)]).await;
    assert_eq!(seen, [&*first[1].created_at.to_string(), "new", "ID_CONFLICT", "new"]);

    // A task with a generated id does not overtake one with the same key that is being checked.
    let keyed = |spec| v1::TaskSpec { key: "k".into(), ..spec };
    let tasks = [keyed(task("first", "nobody")), keyed(generated("second"))];
    let accepted = submit_all(&mut cluster.tasks(0).await, tasks).await;
    assert!(accepted[0].incarnation < accepted[1].incarnation);

    cluster.change_history("ALTER TABLE dtask_gaps RENAME TO hidden");
    let batch = vec![task("", "nobody"), done(3), generated("own")];
    assert_eq!(submit(&cluster, batch).await, ["new", "OUTCOME_UNKNOWN", "new"]);
    let post = async |key, body| call(&cluster, 0, "POST /v1/tasks", key, body).await;
    assert_eq!(post("", r#"{"type": "nobody"}"#).await.status, 201);
    let refused = post("Idempotency-Key: order-7\r\n", r#"{"type": "nobody"}"#).await;
    assert!(refused.head.to_lowercase().contains("retry-after"), "{}", refused.text);
    cluster.change_history("ALTER TABLE hidden RENAME TO dtask_gaps");

    cluster.change_history("INSERT INTO dtask_gaps VALUES (1, 2, 1, 0, 1, NULL)");
    let batch = vec![task("unknown", "nobody"), generated("after-gap")];
    assert_eq!(submit(&cluster, batch).await, ["OUTCOME_UNKNOWN", "new"]);
    set(&cluster, &json!({"strict_dedup": ["*"]})).await;
    assert_eq!(submit(&cluster, vec![generated("strict")]).await, ["OUTCOME_UNKNOWN"]);
    set(&cluster, &json!({"strict_dedup": []})).await;
    assert_eq!(submit(&cluster, vec![generated("strict")]).await, ["new"]);
    cluster.stop_all().await;
}

#[tokio::test]
async fn resent_trigger_runs_once_although_task_ids_overflow() {
    let (cluster, _) = overflowed(1).await;
    let headers = "Idempotency-Key: once\r\nIdempotency-Retry: true\r\n";
    for _ in 0..2 {
        let reply = call(&cluster, 0, "POST /v1/tasks/done-1/trigger", headers, "").await;
        assert_eq!(reply.body["runs_count"], 2, "{}", reply.text);
    }
    cluster.stop_all().await;
}

#[tokio::test]
async fn null_resets_a_limit_or_the_quota_of_one_namespace() {
    let (cluster, _) = overflowed(1).await;
    let quotas = json!({"shop": 1 << 20, "bank": 1 << 20});
    set(&cluster, &json!({"live_tasks_max": 5, "namespace_quotas": quotas})).await;
    let nulls = json!({"live_tasks_max": null, "namespace_quotas": {"shop": null}});
    let settings = set(&cluster, &nulls).await;
    assert_eq!(settings["live_tasks_max"], 10_000_000);
    assert_eq!(settings["namespace_quotas"], json!({"bank": 1 << 20}));
    cluster.stop_all().await;
}
