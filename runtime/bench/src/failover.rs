//! Measures how long no task starts when the leader of a local cluster is killed.

use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, Result};
use dtask_client::ClientConfig;
use dtask_proto::v1::task_service_client::TaskServiceClient;
use dtask_proto::v1::{ListExecutionsRequest, SubmitTaskRequest, TaskSpec, WaitTaskRequest};

use crate::KIND;
use crate::leader::connect;
use crate::local::LocalCluster;

/// The interval between submits.
const FAILOVER_EVERY: Duration = Duration::from_millis(5);

/// Attempts at one submit, 10 ms apart. A slow failover must give a figure too.
const TRIES_MAX: usize = 3_000;

/// Kills the leader with SIGKILL under a light load, and returns the longest pause between two
/// handler starts around that time, in milliseconds.
pub(super) async fn gap_ms(
    local: &mut LocalCluster,
    client: &ClientConfig,
    leader: &str,
) -> Result<f64> {
    let survivors = local.servers().into_iter().filter(|server| server != leader).collect();
    let load = tokio::spawn(trickle(client.clone(), survivors, Duration::from_secs(6)));
    tokio::time::sleep(Duration::from_secs(2)).await;
    let killed = SystemTime::now();
    local.kill_node(leader)?;
    let mut starts = load.await??;
    starts.sort_unstable();
    let killed = killed.duration_since(SystemTime::UNIX_EPOCH)?.as_micros() as i64;
    let near = starts.partition_point(|start| *start < killed);
    let gap = starts[near.saturating_sub(1)..]
        .windows(2)
        .take_while(|pair| pair[0] < killed + 1_000_000)
        .map(|pair| pair[1] - pair[0])
        .max()
        .context("no handler started after the leader was killed")?;
    Ok(gap as f64 / 1_000.0)
}

/// Submits a task every few milliseconds for `time`, trying the servers in turn. Returns the tasks'
/// start times in microseconds since 1970.
async fn trickle(config: ClientConfig, servers: Vec<String>, time: Duration) -> Result<Vec<i64>> {
    let mut clients = Vec::new();
    for server in &servers {
        clients.push(TaskServiceClient::new(connect(&config, server).await?));
    }
    let begin = Instant::now();
    let mut calls = Vec::new();
    let mut ticks = tokio::time::interval(FAILOVER_EVERY);
    while begin.elapsed() < time {
        ticks.tick().await;
        let clients = clients.clone();
        calls.push(tokio::spawn(async move {
            let id = uuid::Uuid::now_v7().to_string();
            let task = TaskSpec { id: id.clone(), r#type: KIND.into(), ..TaskSpec::default() };
            let task = TaskSpec { id_generated: true, ..task };
            for mut client in clients.into_iter().cycle().take(TRIES_MAX) {
                let request = SubmitTaskRequest {
                    task: Some(Box::new(task.clone())),
                    retry: true,
                    ..Default::default()
                };
                if client.submit_task(request).await.is_ok() {
                    return Some(id);
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            None
        }));
    }
    let mut ids = Vec::new();
    for call in calls {
        ids.push(call.await?.context("the cluster did not accept a task after the failover")?);
    }
    let mut starts = Vec::new();
    for id in ids {
        // A worker can reconnect long after the new leader has accepted the task.
        clients[0].wait_task(WaitTaskRequest { id: id.clone(), ..Default::default() }).await?;
        let request = ListExecutionsRequest {
            task_id: id,
            view: dtask_proto::v1::View::Brief.into(),
            ..Default::default()
        };
        let answer = clients[0].list_executions(request).await?.into_inner();
        starts.extend(answer.executions.iter().filter_map(|execution| execution.started_at));
    }
    Ok(starts)
}
