//! Tests of a scheduler as a service: its exit status tells whether a restart may help, its metrics
//! work without history, and its binary is small.

use std::time::Duration;

use anyhow::{Result, ensure};
use dtask_tests::cluster::{Cluster, dtask};
use dtask_tests::http::text;
use dtask_tests::shim::Shim;

fn leads(cluster: &Cluster) -> Result<()> {
    cluster.until("node 1 leads", Duration::from_secs(30), |cluster| {
        Ok(cluster.http(1, "/v1/cluster").ok().filter(|view| view["leader"] == 1).map(drop))
    })
}

/// Without a history database, finished runs are still counted in the metrics.
#[test]
fn metrics_count_attempts_without_history() -> Result<()> {
    let mut cluster = Cluster::new(1)?;
    cluster.set_history_url("none".to_owned());
    cluster.start_alone(1)?;
    cluster.start_worker("w", 1)?;
    leads(&cluster)?;
    let every = ["submit", "--every", "1s", "effect"];
    let once = ["submit", "--wait", "--", "sh", "-c", "exit 3"];
    for (words, code) in [(&every[..], 0), (&once[..], 1)] {
        let mut command = dtask();
        let output = command.args(["--server", &cluster.address(1)]).args(words).output()?;
        ensure!(output.status.code() == Some(code), "{words:?}: {output:?}");
    }
    let counted = [
        "dtask_attempts_total{outcome=\"failed\"} 4",
        "dtask_queue_attempts_total{queue=\"default\",type=\"exec\",outcome=\"failed\"} 4",
    ];
    let zeros = [
        "dtask_schedule_fires_total{result=\"succeeded\"} 0",
        "dtask_schedule_lateness_seconds_count 0",
    ];
    cluster.until("what ran is counted", Duration::from_secs(30), |cluster| {
        let page = text(cluster, 1, "/metrics")?;
        let has_zero = zeros.iter().any(|line| page.contains(line));
        Ok((counted.iter().all(|line| page.contains(line)) && !has_zero).then_some(()))
    })?;
    let log = cluster.log_of(1);
    let reported = |line: &str| line.contains("INFO") && line.contains("task failed");
    ensure!(log.lines().any(reported), "the failure is not logged: {log}");
    let refusal = |words: &str| {
        let output =
            dtask().args(["--server", &cluster.address(1)]).args(words.split(' ')).output()?;
        anyhow::Ok(String::from_utf8_lossy(&output.stderr).into_owned())
    };
    let message = refusal("stats")?;
    ensure!(
        message.contains("runs with --history none") && !message.contains("unavailable"),
        "{message}"
    );
    refusal("submit --id long -- sleep 30")?;
    cluster.until("it runs", Duration::from_secs(30), |cluster| {
        Ok((cluster.http(1, "/v1/tasks/long")?["status"] == "running").then_some(()))
    })?;
    let message = refusal("task trigger long")?;
    ensure!(message.contains("wait for the current run to finish or cancel it"), "{message}");
    Ok(())
}

#[test]
fn exit_code_shows_whether_a_restart_may_help() -> Result<()> {
    let mut cluster = Cluster::new(2)?;
    let shim = Shim::build(cluster.folder())?;
    let faults = shim.faults(cluster.folder().join("faults"), cluster.data(1))?;
    cluster.options(1).environment = faults.environment();
    cluster.start_alone(1)?;
    leads(&cluster)?;

    // A failed disk: nothing is lost, so a restart helps.
    faults.fail_sync(1)?;
    // The submit only has to cause a sync, so its result does not matter.
    let _ = dtask().args(["submit", "--server", &cluster.address(1), "x"]).output()?;
    let status = cluster.wait_for_exit(1, Duration::from_secs(20))?;
    ensure!(status.code() == Some(1), "a failed disk: {status}\n{}", cluster.logs());
    cluster.start_alone(1)?;
    leads(&cluster)?;
    cluster.kill(1)?;

    // The directory of another node: an operator must decide, so a restart does not help.
    let status = cluster.serve_alone(2, 1).output()?.status;
    ensure!(status.code() == Some(4), "another node's directory: {status}");

    // A wrong option.
    let status = cluster.serve_alone(1, 1).args(["--history", "sqlte:x"]).output()?.status;
    ensure!(status.code() == Some(2), "a wrong option: {status}");
    Ok(())
}
