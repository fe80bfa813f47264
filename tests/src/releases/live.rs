//! Upgrades in which binaries of different releases run at the same time.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;

use super::deployment::Deployment;
use super::verify::{files, unpack};
use super::{Layout, load};
use crate::postgres::Postgres;

/// Frequent snapshots, so that each release also loads and receives those of the other.
const SNAPSHOTS: &[&str] = &["--snapshot-log-bytes-min", "8192"];
const HELD: &[&str] = &["--snapshot-log-bytes-min", "8192", "--max-level", "1"];

/// Upgrades a cluster of e756e8d6 node by node under load with the feature level held, rolls it
/// back, upgrades it again and releases the level. `release` is the directory with its binary and SDKs.
pub fn rolling_upgrade(release: &Path, layout: Layout, new: &Path) -> Result<()> {
    let old = &release.join("dtask");
    let mut site = Deployment::new(layout)?;
    let postgres = layout.has_postgres().then(Postgres::start).transpose()?;
    if let Some(postgres) = &postgres {
        site.history = postgres.url();
    }
    site.start_all(old, SNAPSHOTS)?;
    load::start(&mut site, release)?;
    for (step, dtask, options, level) in [
        ("upgrade with the level held", new, HELD, 1),
        ("roll back", old, SNAPSHOTS, 1),
        ("upgrade and let the level rise", new, SNAPSHOTS, 2),
    ] {
        println!("  {step}");
        for id in site.ids() {
            ensure!(site.views()?.iter().all(|view| view["level"] == 1), "the level rose early");
            restart(&mut site, id, dtask, options).with_context(|| format!("{step}: node {id}"))?;
        }
        site.until("all nodes report the expected level", || {
            ensure!(site.views()?.iter().all(|view| view["level"] == level), "it is not {level}");
            Ok(())
        })?;
        load::progress(&site)?;
    }
    println!("  {} tasks were accepted, and each ran once", load::finish(&mut site)?);
    for line in ["cluster status", "task list", "task get cli-1", "task executions cli-1"] {
        site.cli(old, line)?;
    }

    // At level 2 the old release must stop instead of diverging.
    site.stop("node3", Signal::TERM)?;
    site.start(3, old, &[])?;
    let (status, log) = (site.wait("node3")?, site.log("node3"));
    ensure!(!status.success() && log.contains("level"), "{status}: {log}");
    Ok(())
}

/// Replaces the process of node `id`, and waits until it has caught up and tasks are running.
fn restart(site: &mut Deployment, id: usize, dtask: &Path, options: &[&str]) -> Result<()> {
    site.stop(&format!("node{id}"), Signal::TERM)?;
    load::progress(site)?;
    site.start(id, dtask, options)?;
    let index =
        |node| site.json(node, "/v1/cluster")?["applied_index"].as_u64().context("no index");
    let target = index(site.leader()?)?;
    site.until("the node has caught up", || {
        ensure!(index(id)? >= target, "it has not applied entry {target}");
        Ok(())
    })?;
    load::progress(site)
}

/// Checks that `new` refuses to convert a node of the cluster in `archive` while its peers run
/// `old`, the binary of a33e213. After the proper upgrade, the worker and the CLI of `old` must
/// still work, and `old` must refuse a converted directory.
pub fn mixed_cluster_is_refused(archive: &Path, old: &Path, new: &Path) -> Result<()> {
    let mut site = unpack(Layout::ClusterSqlite, archive)?;
    site.start_all(old, &[])?;
    site.converge()?;
    site.kill(1)?;
    let before = files(&site.data(1))?;
    site.start(1, new, &[])?;
    let (status, log) = (site.wait("node1")?, site.log("node1"));
    ensure!(status.code() == Some(4) && log.contains("Stop all nodes"), "{status}: {log}");
    ensure!(files(&site.data(1))? == before, "the directory was changed");

    site.kill(2)?;
    site.kill(3)?;
    site.start_all(new, &[])?;
    site.start_worker("worker", old, "work")?;
    let output = site.cli(old, "submit --queue work --wait -- echo upgraded")?;
    ensure!(output.trim() == "upgraded", "{output}");
    // The attempt that was running before the upgrade is retried when its lease expires.
    site.until("the lost attempt is retried", || {
        let run = site.json(site.leader()?, "/v1/tasks/running/runs/1")?;
        ensure!(run["status"] == "running" && run["attempts"].as_u64() > Some(6), "{run}");
        Ok(())
    })?;
    site.converge()?;
    site.kill(1)?;
    site.start(1, old, &[])?;
    let (status, log) = (site.wait("node1")?, site.log("node1"));
    ensure!(!status.success() && log.contains("format version 2"), "{status}: {log}");
    Ok(())
}
