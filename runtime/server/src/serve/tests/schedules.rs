//! Tests of schedules: finding failures, listing runs and executions, manual runs and backfills.

use dtask_client::net::Channel;
use dtask_proto::v1;
use dtask_proto::v1::task_service_client::TaskServiceClient;
use serde_json::json;

use super::http::call;
use super::nodes::{TestCluster, submit, task, with_retries};

type Tasks = TaskServiceClient<Channel>;

const HOUR: i64 = 3_600_000;

async fn run(client: &mut Tasks, id: &str) -> v1::Task {
    let trigger = v1::TriggerTaskRequest { id: id.to_owned(), ..Default::default() };
    client.trigger_task(trigger).await.expect("it runs");
    ended(client, id).await
}

async fn ended(client: &mut Tasks, id: &str) -> v1::Task {
    let wait =
        v1::WaitTaskRequest { id: id.to_owned(), timeout: Some(60_000), ..Default::default() };
    let waited = with_retries(async || client.wait_task(wait.clone()).await).await;
    waited.expect("it is known").task.expect("a task")
}

async fn executions(client: &mut Tasks, request: v1::ListExecutionsRequest) -> Vec<v1::Execution> {
    client.list_executions(request).await.expect("a page").into_inner().executions
}

fn ids(tasks: &[v1::Task]) -> Vec<&str> {
    tasks.iter().map(|task| task.id.as_str()).collect()
}

#[tokio::test]
async fn schedule_that_fails_is_found_with_its_last_run() {
    let cluster = TestCluster::start(1, None);
    let _worker = cluster.worker();
    cluster.leader().await;
    let mut client = cluster.tasks(0).await;
    for (id, kind) in [("good", "noop"), ("bad", "fails")] {
        let spec = v1::TaskSpec { every: Some(HOUR), ..task(id, kind) };
        submit(&mut client, spec).await;
        run(&mut client, id).await;
    }
    submit(&mut client, task("once", "fails")).await;
    ended(&mut client, "once").await;
    run(&mut client, "bad").await;

    let failing = v1::ListTasksRequest { failing: true, ..Default::default() };
    let failing = client.list_tasks(failing).await.expect("a page").into_inner();
    assert_eq!((ids(&failing.tasks), failing.partial), (vec!["bad"], false));
    let bad = &failing.tasks[0];
    assert_eq!((bad.status(), bad.consecutive_failures), (v1::TaskStatus::Waiting, 2));
    let last = bad.last_run.as_ref().expect("it ran");
    assert_eq!((last.run, last.status()), (2, v1::TaskStatus::Failed));
    assert!(last.reason.contains("disk full"), "{last:?}");
    assert!(last.execution_id.is_some() && last.started_at <= last.finished_at, "{last:?}");
    let recurring = v1::ListTasksRequest { recurring: true, ..Default::default() };
    let recurring = client.list_tasks(recurring).await.expect("a page").into_inner();
    assert_eq!(ids(&recurring.tasks), ["good", "bad"]);

    // Failed executions of all tasks, within a time range.
    let failed = |from, to| v1::ListExecutionsRequest {
        status: vec![v1::ExecutionStatus::Failed.into()],
        order_by: "id desc".to_owned(),
        from,
        to,
        ..Default::default()
    };
    let all = executions(&mut client, failed(Some(0), None)).await;
    let tasks: Vec<_> = all.iter().map(|execution| execution.task_id.as_str()).collect();
    assert_eq!(tasks, ["bad", "once", "bad"]);
    for (from, to, found) in [
        (Some(all[1].opened_at), None, 2),
        (None, Some(all[1].opened_at), 1),
        (Some(all[1].opened_at), Some(all[0].opened_at), 1),
        (Some(all[0].opened_at + 1), None, 0),
    ] {
        let within = executions(&mut client, failed(from, to)).await;
        assert_eq!(within.len(), found, "{from:?} to {to:?} of {all:?}");
    }
    cluster.stop_all().await;
}

#[tokio::test]
async fn runs_come_newest_first_in_pages_and_one_by_its_number() {
    let cluster = TestCluster::start(1, None);
    let _worker = cluster.worker();
    cluster.leader().await;
    let mut client = cluster.tasks(0).await;
    submit(&mut client, v1::TaskSpec { every: Some(HOUR), ..task("a", "noop") }).await;
    for _ in 0..4 {
        run(&mut client, "a").await;
    }
    let retry = v1::RetryTaskRequest { id: "a".to_owned(), run: Some(2), ..Default::default() };
    client.retry_task(retry).await.expect("it runs");
    ended(&mut client, "a").await;

    let mut request = v1::ListRunsRequest {
        task_id: "a".to_owned(),
        order_by: "run desc".to_owned(),
        page_size: Some(2),
        ..Default::default()
    };
    let mut seen = Vec::new();
    loop {
        let page = client.list_runs(request.clone()).await.expect("a page").into_inner();
        assert!(page.runs.len() <= 2);
        seen.extend(page.runs.into_iter().map(|run| (run.run, run.cause())));
        if page.next_page_token.is_empty() {
            break;
        }
        request.page_token = page.next_page_token;
    }
    let by_hand = v1::RunCause::Trigger;
    let newest = (5, v1::RunCause::Retry);
    assert_eq!(seen, [newest, (4, by_hand), (3, by_hand), (2, by_hand), (1, by_hand)]);

    // Once history has them, a run that has left memory is found by its key.
    let level = async || (cluster.view(0).await.history_lag == 0).then_some(());
    cluster.until("history comes level", level).await;
    for (number, status) in [(1, 200), (3, 200), (5, 200), (0, 404), (6, 404)] {
        let line = format!("GET /v1/tasks/a/runs/{number}");
        let text = call(&cluster, 0, &line, "", "").await;
        assert_eq!(text.status, status, "{line}: {}", text.text);
        if status == 200 {
            assert_eq!(
                (&text.body["run"], &text.body["status"]),
                (&json!(number), &json!("succeeded"))
            );
            assert!(text.body["execution_id"].is_u64() && text.body["finished_at"].is_string());
        }
    }
    cluster.stop_all().await;
}

#[tokio::test]
async fn running_attempt_reports_its_start_time() {
    let cluster = TestCluster::start(1, None);
    let _worker = cluster.worker();
    cluster.leader().await;
    let mut client = cluster.tasks(0).await;
    submit(&mut client, task("a", "stays")).await;
    let request = v1::ListExecutionsRequest { task_id: "a".to_owned(), ..Default::default() };
    let running = cluster
        .until("it runs", async || {
            let mut client = cluster.tasks(0).await;
            executions(&mut client, request.clone()).await.pop()
        })
        .await;
    assert_eq!(running.status(), v1::ExecutionStatus::Running);
    assert_eq!(running.started_at, Some(running.opened_at));
    let task = v1::GetTaskRequest { id: "a".to_owned(), ..Default::default() };
    let task = client.get_task(task).await.expect("it is known").into_inner();
    assert_eq!(task.last_run.and_then(|run| run.started_at), running.started_at);
    cluster.stop_all().await;
}

#[tokio::test]
async fn manual_run_waits_for_the_previous_one_unless_overlap_is_allowed() {
    let cluster = TestCluster::start(1, None);
    let _worker = cluster.worker();
    cluster.leader().await;
    let mut client = cluster.tasks(0).await;
    submit(&mut client, v1::TaskSpec { every: Some(HOUR), ..task("a", "stays") }).await;
    let asked = call(&cluster, 0, "POST /v1/tasks/a/trigger", "", "").await;
    assert_eq!(asked.status, 200, "{}", asked.text);
    let runs = |task: &serde_json::Value| task["status"] == "running";
    let look = async || Some(call(&cluster, 0, "GET /v1/tasks/a", "", "").await.body);
    cluster.until("it runs", async || look().await.filter(runs)).await;
    let waits = call(&cluster, 0, "POST /v1/tasks/a/trigger", "", "").await;
    assert_eq!(waits.body["wait"]["code"], "previous_run", "{}", waits.text);
    let beside = r#"{"overlap":"allow","payload":{"other":1}}"#;
    let beside = call(&cluster, 0, "POST /v1/tasks/a/trigger", "", beside).await;
    assert_eq!((beside.status, &beside.body["runs_count"]), (200, &json!(3)), "{}", beside.text);
    let list = v1::ListExecutionsRequest { task_id: "a".to_owned(), ..Default::default() };
    let two = async || {
        let mut client = cluster.tasks(0).await;
        Some(executions(&mut client, list.clone()).await).filter(|all| all.len() == 2)
    };
    let both = cluster.until("the third runs", two).await;
    let mut numbers: Vec<_> = both.iter().map(|execution| execution.run).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, [1, 3]);
    let never = call(&cluster, 0, "POST /v1/tasks/a/trigger", "", r#"{"overlap":"skip"}"#).await;
    assert_eq!((never.status, &never.body["errors"][0]["field"]), (400, &json!("overlap")));
    cluster.stop_all().await;
}

#[tokio::test]
async fn backfill_runs_past_fire_times() {
    let cluster = TestCluster::start(1, None);
    let _worker = cluster.worker();
    cluster.leader().await;
    let mut client = cluster.tasks(0).await;
    // Do not use the cluster's time, which is 1970 before its first command.
    let now = dtask_client::api::when::now().as_micros();
    let starts_at = Some(now - 100 * HOUR * 1_000 - 1_000_000);
    submit(&mut client, v1::TaskSpec { every: Some(HOUR), starts_at, ..task("a", "noop") }).await;
    let backfill = v1::BackfillTaskRequest {
        id: "a".to_owned(),
        from: Some(now - 5 * HOUR * 1_000 - 500_000),
        parallel: Some(2),
        ..Default::default()
    };
    let look = v1::BackfillTaskRequest { dry_run: true, ..backfill.clone() };
    let reported = client.backfill_task(look).await.expect("there is a past").into_inner();
    let asked = v1::GetTaskRequest { id: "a".to_owned(), ..Default::default() };
    let idle = client.get_task(asked).await.expect("it is known").into_inner();
    assert_eq!((idle.backfill, idle.runs_count), (None, 0), "nothing has begun");
    let begun = client.backfill_task(backfill).await.expect("there is a past").into_inner();
    let fire = |hour| starts_at.map(|at| at + hour * HOUR * 1_000);
    for task in [reported, begun] {
        let range = task.backfill.expect("there is a past");
        let ends = (Some(range.next_run_at), range.last_run_at);
        assert_eq!((range.fires, ends), (Some(5), (fire(96), fire(100))));
    }
    let over = async || {
        let task = v1::GetTaskRequest { id: "a".to_owned(), ..Default::default() };
        let task = cluster.tasks(0).await.get_task(task).await.ok()?.into_inner();
        let done = task.backfill.is_none() && task.runs_count > 0;
        Some(task).filter(|task| done && task.status() == v1::TaskStatus::Waiting)
    };
    let task = cluster.until("all have run", over).await;
    assert_eq!(task.runs_count, 5);
    let last = task.last_run.as_ref().expect("it ran");
    assert_eq!((last.cause(), last.status()), (v1::RunCause::Backfill, v1::TaskStatus::Succeeded));
    let nothing = call(&cluster, 0, "POST /v1/tasks/a/backfill", "", "{}").await;
    assert_eq!((nothing.status, &nothing.body["errors"][0]["field"]), (400, &json!("from")));
    cluster.stop_all().await;
}

#[tokio::test]
async fn oversized_backfill_is_refused() {
    let cluster = TestCluster::start(1, None);
    cluster.leader().await;
    let mut client = cluster.tasks(0).await;
    let minutes = v1::TaskSpec { cron_expr: "* * * * *".to_owned(), ..task("a", "noop") };
    submit(&mut client, minutes).await;
    let all = r#"{"from":"2020-01-01T00:00:00Z","dry_run":true}"#;
    let refused = call(&cluster, 0, "POST /v1/tasks/a/backfill", "", all).await;
    let wrong = &refused.body["errors"][0];
    assert_eq!((refused.status, &wrong["field"]), (400, &json!("to")), "{}", refused.text);
    // The hint gives the latest valid end of the range.
    assert!(wrong["hint"].as_str().is_some_and(|hint| hint.contains("2020-01-07T22:40:00Z")));
    let some = r#"{"from":"2020-01-01T00:00:00Z","to":"2020-01-07T22:40:00Z","dry_run":true}"#;
    let reported = call(&cluster, 0, "POST /v1/tasks/a/backfill", "", some).await;
    assert_eq!(reported.body["backfill"]["fires"], 10_000, "{}", reported.text);
    cluster.stop_all().await;
}
