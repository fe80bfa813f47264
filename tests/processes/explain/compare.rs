//! Tests of `dtask cron compare` against a real node. `runtime/bin/tests/scripted` tests it against
//! a node with other time zone rules.

use std::time::Duration;

use anyhow::{Result, ensure};
use dtask_tests::cluster::Cluster;
use dtask_tests::process::run_cli;

#[test]
fn node_of_the_same_release_has_no_differences() -> Result<()> {
    let mut cluster = Cluster::new(1)?;
    cluster.start_all()?;
    cluster.until("a leader", Duration::from_secs(20), |cluster| Ok(cluster.leader().ok()))?;
    let servers = cluster.servers();
    // These zones have a 30-minute change, a change at midnight and an offset of 45 minutes.
    for zone in ["Europe/Paris", "Australia/Lord_Howe", "America/Havana", "Pacific/Chatham"] {
        let submit = ["submit", "report", "--cron", "30 2 * * *", "--timezone", zone];
        let (status, output) = run_cli(&servers, &submit)?;
        ensure!(status == 0, "{output}");
    }
    let (status, output) = run_cli(&servers, &["cron", "compare"])?;
    ensure!(status == 0 && output.ends_with("no time zone differs\n"), "{output}");
    ensure!(output.starts_with("compared 4 cron schedules in 4 time zones"), "{output}");
    Ok(())
}
