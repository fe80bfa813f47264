//! Tests that an erased payload leaves every file of every node, also if the cluster is idle.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use dtask_tests::cluster::Cluster;
use dtask_tests::process::run_cli;

use crate::calendars::fixture::Dev;

const PATIENCE: Duration = Duration::from_secs(60);
const ERASED: &str = "ann@example.com";
const KEPT: &str = "bob@example.com";

/// The files at or below `path` that contain `text`.
fn holders(path: &Path, text: &str) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(path) else {
        let bytes = fs::read(path).unwrap_or_default();
        return Vec::from_iter(String::from_utf8_lossy(&bytes).contains(text).then(|| path.into()));
    };
    entries.flatten().flat_map(|entry| holders(&entry.path(), text)).collect()
}

/// Leaves a task with [`KEPT`], and erases one with [`ERASED`] that a snapshot has.
fn submit_and_erase(cli: impl Fn(&[&str]) -> Result<String>, backup: &Path) -> Result<()> {
    // This payload needs overflow pages in SQLite.
    let large = format!("{ERASED} ").repeat(2_000);
    cli(&["submit", "--id", "ann", "--require", "no=worker", "--", "echo", &large])?;
    cli(&["submit", "--id", "bob", "--require", "no=worker", "--", "echo", KEPT])?;
    cli(&["cluster", "backup", &backup.display().to_string()])?;
    cli(&["task", "cancel", "ann"])?;
    cli(&["task", "erase", "ann", "--yes"]).map(drop)
}

#[test]
fn erased_payload_is_gone_within_30_days_and_recent_states_can_be_replayed() -> Result<()> {
    let (mut dev, other) = (Dev::start("2089-03-01T00:00:00Z")?, tempfile::tempdir()?);
    submit_and_erase(|words| dev.cli(words), &other.path().join("backup"))?;
    let node = dev.data().join("node1").display().to_string();
    for day in (4..=31).step_by(3) {
        dev.advance(&format!("2089-03-{day:02}T00:00:00Z"))?;
        dev.cli(&["submit", "--id", &format!("day{day}"), "--", "true"])?;
        if day == 22 {
            ensure!(!holders(&dev.data(), ERASED).is_empty(), "the kept log has expired early");
        }
    }
    let start = Instant::now();
    while let found @ [_, ..] = &holders(&dev.data(), ERASED)[..] {
        ensure!(start.elapsed() < PATIENCE, "the payload is in {found:?}");
    }
    let past = dev.cli(&["replay", &node, "--task", "bob", "--at", "2089-03-12T00:00:00Z"])?;
    ensure!(past.contains(KEPT), "{past}");
    let dev = dev.restart("2089-03-31T00:00:00Z")?;
    ensure!(dev.cli(&["task", "get", "bob"])?.contains(KEPT));
    Ok(())
}

#[test]
fn every_node_removes_an_erased_payload_after_a_long_stop() -> Result<()> {
    let (mut cluster, other) = (Cluster::new(3)?, tempfile::tempdir()?);
    cluster.start_all()?;
    cluster.leader()?;
    let servers = cluster.servers();
    let cli = |words: &[&str]| {
        let (status, text) = run_cli(&servers, words)?;
        ensure!(status == 0, "{words:?}: {text}");
        Ok(text)
    };
    submit_and_erase(cli, &other.path().join("backup"))?;
    cluster.until("history has the deletion", PATIENCE, |cluster| {
        Ok(cluster.views()?.iter().all(|view| view["history_lag"] == 0).then_some(()))
    })?;
    cluster.kill_all();
    // The last rotation was in 1970.
    cluster.ids().try_for_each(|id| fs::write(cluster.data(id).join("rotations"), "1 0\n"))?;
    cluster.start_all()?;
    cluster.until("no file has the payload", PATIENCE, |cluster| {
        Ok(holders(cluster.folder(), ERASED).is_empty().then_some(()))
    })?;
    ensure!(cli(&["task", "get", "bob"])?.contains(KEPT));
    Ok(())
}
