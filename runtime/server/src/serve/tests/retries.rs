//! Manual retries that keep their run's inputs, revived schedules, and a held feature level.

use dtask_client::net::Channel;
use dtask_core::member::{FeatureLevels, LEVEL_FLOOR};
use dtask_proto::v1;
use dtask_proto::v1::task_service_client::TaskServiceClient;

use super::nodes::{TestCluster, submit, task, with_retries};
use super::reruns::{ended, reason, retry, stored};

type Tasks = TaskServiceClient<Channel>;

const NEWEST_LEVEL: u32 = FeatureLevels::SUPPORTED.max;
/// 2020-01-01T00:00:00 in Tokyo, in microseconds since the Unix epoch.
const NEW_YEAR_2020: i64 = 1_577_804_400_000_000;

fn yearly(id: &str) -> v1::TaskSpec {
    v1::TaskSpec {
        cron_expr: "@yearly".into(),
        timezone: "Asia/Tokyo".into(),
        payload: "ALL".into(),
        deadline: Some(3_600_000),
        ..task(id, "echo")
    }
}

async fn at_level(cluster: &TestCluster, level: u32) -> Tasks {
    cluster.leader().await;
    cluster.until("the level", async || (cluster.view(0).await.level == level).then_some(())).await;
    cluster.tasks(0).await
}

/// Waits until `run` has ended and left memory; returns its fire time and result.
async fn result(cluster: &TestCluster, client: &mut Tasks, id: &str, run: u32) -> (i64, String) {
    let get = v1::GetTaskRequest { id: id.into(), stale: false };
    let exists = async || {
        let task = client.get_task(get.clone()).await.expect("it exists").into_inner();
        (task.runs_count >= run).then_some(())
    };
    cluster.until("the run exists", exists).await;
    let wait = v1::WaitTaskRequest {
        id: id.into(),
        run: Some(run),
        timeout: Some(60_000),
        ..Default::default()
    };
    assert!(client.wait_task(wait).await.expect("it exists").into_inner().done);
    stored(cluster).await;
    let list =
        v1::ListExecutionsRequest { task_id: id.into(), run: Some(run), ..Default::default() };
    let mut list = client.list_executions(list).await.expect("it exists").into_inner();
    let last = list.executions.pop().expect("the run had an attempt");
    (last.scheduled_for, String::from_utf8_lossy(&last.output).into_owned())
}

async fn backfill_2020(client: &mut Tasks, id: &str) {
    let (from, to) = (Some(NEW_YEAR_2020), Some(NEW_YEAR_2020 + 1));
    let backfill = v1::BackfillTaskRequest { id: id.into(), from, to, ..Default::default() };
    client.backfill_task(backfill).await.expect("it has a fire time");
}

async fn trigger(client: &mut Tasks, id: &str, payload: &'static str) {
    let trigger =
        v1::TriggerTaskRequest { id: id.into(), payload: payload.into(), ..Default::default() };
    client.trigger_task(trigger).await.expect("it exists");
}

async fn cancel(client: &mut Tasks, id: &str) {
    let cancel = v1::CancelTaskRequest { id: id.into(), ..Default::default() };
    client.cancel_task(cancel).await.expect("it exists");
}

fn resume(id: &str) -> v1::ResumeTaskRequest {
    v1::ResumeTaskRequest { id: id.into(), ..Default::default() }
}

#[tokio::test]
async fn retry_keeps_the_fire_time_and_own_payload_or_is_refused() {
    let cluster = TestCluster::start(1, None);
    let _worker = cluster.worker();
    let mut client = at_level(&cluster, NEWEST_LEVEL).await;
    submit(&mut client, yearly("refund")).await;
    backfill_2020(&mut client, "refund").await;
    let first = result(&cluster, &mut client, "refund", 1).await;
    assert_eq!(first, (NEW_YEAR_2020, "ALL Asia/Tokyo".to_owned()));
    trigger(&mut client, "refund", "42").await;
    let second = result(&cluster, &mut client, "refund", 2).await;
    assert_eq!(second.1, "42 Asia/Tokyo");

    // The latest run, an older one, and retries of retries. The deadline counts from each retry.
    for (run, repeats, expected) in
        [(3, None, &second), (4, Some(1), &first), (5, None, &first), (6, Some(3), &second)]
    {
        client.retry_task(retry("refund", repeats, "")).await.expect("its inputs are known");
        assert_eq!(&result(&cluster, &mut client, "refund", run).await, expected, "run {run}");
    }
    let other = v1::RetryTaskRequest { payload: "7".into(), ..retry("refund", Some(2), "") };
    client.retry_task(other).await.expect("the caller's payload wins");
    assert_eq!(result(&cluster, &mut client, "refund", 7).await, (second.0, "7 Asia/Tokyo".into()));

    cluster.change_history("DELETE FROM runs WHERE run = 1");
    let refused = client.retry_task(retry("refund", Some(1), "")).await.expect_err("it is gone");
    assert_eq!(reason(&refused), "RUN_INPUT_UNKNOWN");

    // A payload that was meant for one type must not become the command line of another.
    let edit = v1::UpdateTaskRequest { task: Some(task("refund", "noop")), ..Default::default() };
    client.update_task(edit).await.expect("nothing runs");
    let refused = client.retry_task(retry("refund", Some(2), "")).await.expect_err("another type");
    assert_eq!(reason(&refused), "RUN_INPUT_UNKNOWN");
    cluster.stop_all().await;
}

#[tokio::test]
async fn steps_get_the_fire_time_and_zone_of_their_run() {
    let cluster = TestCluster::start(1, None);
    let _worker = cluster.worker();
    let mut client = at_level(&cluster, NEWEST_LEVEL).await;
    let step = v1::Step { name: "load".into(), r#type: "clock".into(), ..Default::default() };
    let spec = v1::TaskSpec {
        r#type: String::new(),
        payload: "".into(),
        steps: vec![step],
        ..yearly("etl")
    };
    submit(&mut client, spec).await;
    backfill_2020(&mut client, "etl").await;
    for run in [1, 2] {
        result(&cluster, &mut client, "etl", run).await;
        let graph =
            client.get_graph(v1::GetGraphRequest { id: "etl".into(), run: Some(run) }).await;
        let step = graph.expect("it ran").into_inner().steps.remove(0).task_id;
        assert_eq!(
            result(&cluster, &mut client, &step, 1).await.1,
            format!("{NEW_YEAR_2020} Asia/Tokyo")
        );
        client.retry_task(retry("etl", Some(1), "")).await.expect("its inputs are known");
    }
    cluster.stop_all().await;
}

#[tokio::test]
async fn retry_does_not_mistake_a_skipped_run_for_the_failed_one() {
    let cluster = TestCluster::start(1, None);
    let _worker = cluster.worker();
    let mut client = at_level(&cluster, NEWEST_LEVEL).await;
    let slow = v1::TaskSpec {
        every: Some(1_000),
        timeout: Some(3_500),
        max_retries: Some(0),
        pause_after_failures: Some(1),
        ..task("slow", "stays")
    };
    submit(&mut client, slow).await;
    result(&cluster, &mut client, "slow", 1).await;
    let refused = client.retry_task(retry("slow", None, "")).await.expect_err("run 1 failed");
    assert!(refused.message().contains("--run"), "{refused}");
    client.retry_task(retry("slow", Some(1), "")).await.expect("the run is named");
    cancel(&mut client, "slow").await;
    cluster.stop_all().await;
}

#[tokio::test]
async fn cancelled_schedule_is_revived_with_its_history() {
    let cluster = TestCluster::start(1, None);
    let _worker = cluster.worker();
    let mut client = at_level(&cluster, NEWEST_LEVEL).await;
    let accepted = submit(&mut client, yearly("report")).await;
    backfill_2020(&mut client, "report").await;
    let first = result(&cluster, &mut client, "report", 1).await;
    cancel(&mut client, "report").await;
    let cancelled = ended(&cluster, &mut client, "report").await;
    assert_eq!(cancelled.status(), v1::TaskStatus::Cancelled);

    for _ in 0..2 {
        let revived = client.resume_task(resume("report")).await.expect("it revives").into_inner();
        assert_eq!(revived.status(), v1::TaskStatus::Waiting);
        assert_eq!((revived.next_run_at, revived.finished_at), (accepted.next_run_at, None));
        assert_eq!((revived.incarnation, revived.runs_count), (cancelled.incarnation, 1));
    }
    assert_eq!(result(&cluster, &mut client, "report", 1).await, first);

    submit(&mut client, task("once", "nobody")).await;
    cancel(&mut client, "once").await;
    stored(&cluster).await;
    let refused = client.resume_task(resume("once")).await.expect_err("it has no schedule");
    assert_eq!(reason(&refused), "TERMINAL");
    cluster.stop_all().await;
}

#[tokio::test]
async fn held_level_rises_once_it_is_released() {
    let mut cluster = TestCluster::start_held(1, None, Some(LEVEL_FLOOR));
    let _worker = cluster.worker();
    let mut client = at_level(&cluster, LEVEL_FLOOR).await;
    submit(&mut client, yearly("report")).await;
    backfill_2020(&mut client, "report").await;
    let first = result(&cluster, &mut client, "report", 1).await;
    cancel(&mut client, "report").await;
    assert_eq!(cluster.view(0).await.level, LEVEL_FLOOR);

    cluster.stop(0).await;
    cluster.max_level = None;
    cluster.restart(0);
    let mut client = at_level(&cluster, NEWEST_LEVEL).await;
    with_retries(async || client.resume_task(resume("report")).await)
        .await
        .expect("it is accepted");
    client.retry_task(retry("report", Some(1), "")).await.expect("it is accepted");
    assert_eq!(result(&cluster, &mut client, "report", 2).await, first);

    // A hold that comes too late is harmless.
    cluster.stop(0).await;
    cluster.max_level = Some(LEVEL_FLOOR);
    cluster.restart(0);
    submit(&mut at_level(&cluster, NEWEST_LEVEL).await, task("later", "noop")).await;
    cluster.stop_all().await;
}
