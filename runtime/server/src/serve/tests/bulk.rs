//! Tests of bulk actions over HTTP.

use serde_json::{Value, json};

use super::http::{HttpReply, call};
use super::nodes::{TestCluster, submit, task};

async fn post(cluster: &TestCluster, at: usize, act: &str, body: &Value) -> HttpReply {
    call(cluster, at, &format!("POST /v1/tasks/{act}"), "", &body.to_string()).await
}

#[tokio::test]
async fn bulk_action_skips_tasks_changed_since_the_dry_run() {
    let cluster = TestCluster::start(3, None);
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let mut client = cluster.tasks(leader).await;
    for n in 0..30 {
        let queue = if n < 25 { "mail" } else { "other" }.to_owned();
        let spec = task(&format!("t{n:02}"), "nobody runs it");
        submit(&mut client, dtask_proto::v1::TaskSpec { queue, ..spec }).await;
    }
    let seen = json!({"filter": {"queue": "mail"}, "dry_run": true});
    let seen = post(&cluster, follower, "cancel", &seen).await.body;
    assert_eq!((&seen["count"], &seen["capped"]), (&json!(25), &json!(false)), "{seen}");
    assert_eq!((&seen["first"][0], &seen["done"]), (&json!("t00"), &json!(0)), "{seen}");

    let late = dtask_proto::v1::TaskSpec { queue: "mail".into(), ..task("late", "noop") };
    submit(&mut client, late).await;
    let moved = r#"{"priority":9}"#;
    assert_eq!(call(&cluster, leader, "PATCH /v1/tasks/t01", "", moved).await.status, 200);
    let now = json!({"filter": {"queue": "mail"}, "as_of": seen["as_of"], "page_size": 10});
    let some = post(&cluster, follower, "cancel", &now).await.body;
    assert_eq!((&some["done"], &some["left"]), (&json!(9), &json!(1)), "{some}");
    let on = json!({
        "filter": {"queue": "mail"}, "as_of": seen["as_of"], "page_token": some["next_page_token"],
    });
    let rest = post(&cluster, follower, "cancel", &on).await.body;
    assert_eq!((&rest["done"], &rest["next_page_token"]), (&json!(15), &json!("")), "{rest}");
    for (id, status) in [("t00", "cancelled"), ("t24", "cancelled"), ("t25", "ready")] {
        let task = call(&cluster, leader, &format!("GET /v1/tasks/{id}"), "", "").await.body;
        assert_eq!(task["status"], status, "{task}");
    }
    for id in ["late", "t01"] {
        let task = call(&cluster, leader, &format!("GET /v1/tasks/{id}"), "", "").await.body;
        assert_eq!(task["status"], "ready", "{task}");
    }
    cluster.stop_all().await;
}

#[tokio::test]
async fn ids_are_acted_on_one_by_one_and_a_repeat_retries_nothing_twice() {
    let cluster = TestCluster::start(1, None);
    let _worker = cluster.worker();
    cluster.leader().await;
    let mut client = cluster.tasks(0).await;
    for id in ["a", "b", "retry"] {
        submit(&mut client, task(id, "noop")).await;
        let ended = format!("GET /v1/tasks/{id}/wait?timeout=30s");
        assert_eq!(call(&cluster, 0, &ended, "", "").await.body["done"], true);
    }
    let ids = json!({"ids": ["a", "b", "nobody"]}).to_string();
    for _ in 0..2 {
        let key = "Idempotency-Key: k1\r\n";
        let done = call(&cluster, 0, "POST /v1/tasks/retry", key, &ids).await.body;
        assert_eq!((&done["done"], &done["refused"]), (&json!(2), &json!(1)), "{done}");
        assert_eq!(done["faults"][0]["error"]["reason"], "NOT_FOUND", "{done}");
        assert_eq!(call(&cluster, 0, "GET /v1/tasks/a", "", "").await.body["runs_count"], 2);
    }
    // The bulk route does not shadow a task with that id.
    let same = call(&cluster, 0, "GET /v1/tasks/retry", "", "").await;
    assert_eq!((same.status, &same.body["id"]), (200, &json!("retry")), "{}", same.text);
    assert_eq!(call(&cluster, 0, "DELETE /v1/tasks/retry", "", "").await.status, 200);
    cluster.stop_all().await;
}

#[tokio::test]
async fn concurrent_retries_of_one_selection_run_each_task_once() {
    let cluster = TestCluster::start(3, None);
    let leader = cluster.leader().await;
    let mut client = cluster.tasks(leader).await;
    for n in 0..50 {
        submit(&mut client, task(&format!("t{n}"), "noop")).await;
    }
    assert_eq!(post(&cluster, leader, "cancel", &json!({"all": true})).await.body["done"], 50);
    let _worker = cluster.worker();
    let filter = json!({"status": ["cancelled"]});
    let seen = post(&cluster, leader, "retry", &json!({"filter": filter, "dry_run": true})).await;
    let retry = json!({"filter": filter, "as_of": seen.body["as_of"]});
    let operators = (0..6).map(|n| post(&cluster, n % 3, "retry", &retry));
    for reply in futures_util::future::join_all(operators).await {
        assert_eq!(reply.body["refused"], 0, "{}", reply.text);
    }
    for n in 0..50 {
        let task = call(&cluster, leader, &format!("GET /v1/tasks/t{n}"), "", "").await.body;
        assert_eq!(task["runs_count"], 2, "{task}");
    }
    cluster.stop_all().await;
}

#[tokio::test]
async fn schedules_are_paused_once_and_finished_tasks_are_deleted() {
    let cluster = TestCluster::start(1, None);
    let _worker = cluster.worker();
    cluster.leader().await;
    let mut client = cluster.tasks(0).await;
    let every = |id| dtask_proto::v1::TaskSpec { every: Some(1_000), ..task(id, "noop") };
    submit(&mut client, every("often")).await;
    submit(&mut client, task("once", "noop")).await;
    let ended = call(&cluster, 0, "GET /v1/tasks/once/wait?timeout=30s", "", "").await;
    assert_eq!(ended.body["done"], true);
    let schedules = json!({"filter": {"recurring": true}, "dry_run": true});
    let seen = post(&cluster, 0, "pause", &schedules).await.body;
    assert_eq!(seen["count"], 1, "{seen}");
    // The schedule fires between the dry run and the action.
    let fired = async || {
        let task = call(&cluster, 0, "GET /v1/tasks/often", "", "").await.body;
        (task["runs_count"].as_u64() > Some(0)).then_some(())
    };
    cluster.until("it fires", fired).await;
    let now = json!({"filter": {"recurring": true}, "as_of": seen["as_of"], "note": "rest"});
    assert_eq!(post(&cluster, 0, "pause", &now).await.body["done"], 1);
    assert_eq!(post(&cluster, 0, "pause", &now).await.body["count"], 0, "it is paused");
    assert_eq!(post(&cluster, 0, "resume", &now).await.body["done"], 1);
    let ended = json!({"filter": {"status": ["succeeded"]}});
    let deleted = post(&cluster, 0, "delete", &ended).await.body;
    assert_eq!((&deleted["done"], &deleted["first"]), (&json!(1), &json!(["once"])), "{deleted}");
    cluster.stop_all().await;
}

#[tokio::test]
async fn schedules_that_were_edited_since_they_were_counted_are_left_alone() {
    let cluster = TestCluster::start(1, None);
    cluster.leader().await;
    let mut client = cluster.tasks(0).await;
    for id in ["before", "both", "since", "never"] {
        let every = Some(3_600_000);
        submit(&mut client, dtask_proto::v1::TaskSpec { every, ..task(id, "noop") }).await;
    }
    let edit = async |id: &str, priority: u32| {
        let (line, body) = (format!("PATCH /v1/tasks/{id}"), json!({"priority": priority}));
        assert_eq!(call(&cluster, 0, &line, "", &body.to_string()).await.status, 200);
    };
    edit("before", 7).await;
    edit("both", 7).await;
    let schedules = json!({"filter": {"recurring": true}, "dry_run": true});
    let seen = post(&cluster, 0, "pause", &schedules).await.body;
    assert_eq!(seen["count"], 4, "{seen}");
    edit("both", 8).await;
    edit("since", 8).await;
    let now = json!({
        "filter": {"recurring": true}, "as_of": seen["as_of"], "seen": seen["seen"],
    });
    let done = post(&cluster, 0, "pause", &now).await.body;
    assert_eq!((&done["done"], &done["left"]), (&json!(2), &json!(2)), "{done}");
    for (id, paused) in [("before", true), ("both", false), ("since", false), ("never", true)] {
        let task = call(&cluster, 0, &format!("GET /v1/tasks/{id}"), "", "").await.body;
        assert_eq!(!task["paused"].is_null(), paused, "{task}");
    }
    cluster.stop_all().await;
}

#[tokio::test]
async fn ambiguous_or_empty_selection_is_refused() {
    let cluster = TestCluster::start(1, None);
    cluster.leader().await;
    for (body, field) in [
        (json!({}), "filter"),
        (json!({"filter": {}}), "filter"),
        (json!({"filter": {"page_size": 7, "queue": "a"}}), "filter"),
        (json!({"filter": {"queue": "a"}, "all": true}), "filter"),
        (json!({"filter": {"queue": "a"}, "act": "delete"}), "act"),
        (json!({"filter": {"queue": "a"}, "page_token": "7"}), "page_token"),
        (json!({"filter": {"queu": "a"}}), "filter.queu"),
    ] {
        let text = post(&cluster, 0, "cancel", &body).await;
        assert_eq!((text.status, &text.body["errors"][0]["field"]), (400, &json!(field)), "{body}");
    }
    assert_eq!(post(&cluster, 0, "cancel", &json!({"all": true})).await.body["count"], 0);
    assert_eq!(post(&cluster, 0, "burn", &json!({})).await.status, 405);
    cluster.stop_all().await;
}
