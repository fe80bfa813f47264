//! A cluster of real processes with several I/O threads on each node.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dtask_tests::cluster::{Cluster, ProcessOptions, dtask};
use dtask_tests::process::run_cli;
use rustix::process::Signal;
use serde_json::Value;
use tonic::transport::Endpoint;

use crate::scale::run_ok;

/// The names of a node's core, peers and I/O threads, sorted.
#[cfg(target_os = "linux")]
fn thread_names(cluster: &Cluster, id: usize) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for task in std::fs::read_dir(format!("/proc/{}/task", cluster.pid(id)?.as_raw_pid()))? {
        // A thread of a blocking pool may have ended.
        let name = std::fs::read_to_string(task?.path().join("comm")).unwrap_or_default();
        names.push(name.trim_end().to_owned());
    }
    names.retain(|name| name == "core" || name == "peers" || name.starts_with("io-"));
    names.sort();
    Ok(names)
}

/// Counts the free places on a node's peers thread by taking them. That thread has no task service.
fn free_peer_places(address: &str) -> Result<usize> {
    use dtask_proto::v1::{GetTaskRequest, task_service_client::TaskServiceClient};

    let endpoint =
        Endpoint::from_shared(format!("http://{address}"))?.http2_max_header_list_size(0x4454);
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let mut held = Vec::new();
        loop {
            let mut client = TaskServiceClient::new(endpoint.connect().await?);
            let response = client.get_task(GetTaskRequest::default()).await;
            if !response.is_err_and(|status| status.code() == tonic::Code::Unimplemented) {
                return Ok(held.len());
            }
            held.push(client);
        }
    })
}

#[test]
fn cluster_with_several_io_threads_runs_each_task_once_and_stops_cleanly() -> Result<()> {
    let mut cluster = Cluster::new(3)?;
    for id in cluster.ids() {
        cluster.options(id).args = ["--io-threads", "3"].map(String::from).into();
    }
    cluster.start_all()?;
    for name in ["a", "b", "c"] {
        let args = ["--noop", "bench"].map(String::from).into();
        cluster.start_worker_at(name, 100, ProcessOptions { args, ..Default::default() })?;
    }
    let (leader, servers) = (cluster.leader()?, cluster.servers());
    #[cfg(target_os = "linux")]
    assert_eq!(thread_names(&cluster, leader)?, ["core", "io-1", "io-2", "io-3", "peers"]);

    let load = ["bench", "-o", "json", "--tasks", "240", "--clients", "24", "--server", &servers];
    let found: Value = serde_json::from_str(&run_ok(dtask().args(load))?)?;
    assert_eq!((&found["tasks"], &found["unknown_tasks"]), (&240.into(), &0.into()));
    let view = cluster.converged()?;
    assert_eq!(view["executions_opened"], 240, "{view}");

    // Each of the two other nodes has a log stream and a vote stream on the peers thread.
    cluster.until("4 of 64 places are taken", Duration::from_secs(30), |cluster| {
        Ok((free_peer_places(&cluster.address(leader))? == 60).then_some(()))
    })?;
    let url = format!("http://127.0.0.1:{}/metrics", cluster.http_port(leader));
    let metrics = ureq::get(url).call()?.body_mut().read_to_string()?;
    let count = |line| str::strip_prefix(line, "dtask_raft_heartbeat_gap_seconds_count ");
    let gaps: u64 = metrics.lines().find_map(count).context("the metric is missing")?.parse()?;
    ensure!(gaps > 0, "the leader has recorded no heartbeat");

    cluster.signal(leader, Signal::TERM)?;
    ensure!(
        cluster.wait_for_exit(leader, Duration::from_secs(30))?.success(),
        "{}",
        cluster.logs()
    );
    assert_eq!(run_cli(&servers, &["queue", "pause", "other"])?.0, 0);
    Ok(())
}

#[test]
fn zero_io_threads_are_refused() -> Result<()> {
    let error =
        crate::scale::run_refused(dtask().args(["serve", "--data", "x", "--io-threads", "0"]))?;
    ensure!(error.contains("--io-threads") && error.contains("1..=64"), "{error}");
    Ok(())
}
