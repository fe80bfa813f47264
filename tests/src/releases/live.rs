//! Upgrades in which binaries of different releases run at the same time.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use dtask_core::effect::DIVERGED;
use dtask_core::member::LEVEL_3;
use rustix::process::Signal;

use super::deployment::Deployment;
use super::verify::{files, unpack};
use super::{Layout, level_of, load};
use crate::LEVEL;

/// The nodes of one step of an upgrade, and the feature level that they must then have.
struct Step<'a> {
    name: &'a str,
    dtask: &'a Path,
    max_level: Option<u32>,
    level: u32,
}

impl Step<'_> {
    fn start(&self, site: &mut Deployment, id: usize) -> Result<()> {
        // Frequent snapshots, so that each release also loads and receives those of the other.
        let mut options = vec!["--snapshot-log-bytes-min", "8192"];
        let held = self.max_level.map(|level| level.to_string());
        options.extend(held.iter().flat_map(|level| ["--max-level", level]));
        site.start(id, self.dtask, &options)
    }
}

/// Upgrades a cluster of `release` at `level` node by node under load with the level held, rolls it
/// back, upgrades it again and lets the level rise. `releases` has a directory with the binary and
/// SDKs of each release.
pub fn rolling_upgrade(
    releases: &Path,
    release: &str,
    level: u32,
    layout: Layout,
    new: &Path,
) -> Result<()> {
    let old = &releases.join(release).join("dtask");
    let mut site = Deployment::new(layout)?;
    let _postgres = layout.has_postgres().then(|| site.start_postgres()).transpose()?;
    let max_level = (level < level_of(release)).then_some(level);
    let before = Step { name: "roll back", dtask: old, max_level, level };
    let held = Step { name: "upgrade and hold", dtask: new, max_level: Some(level), level };
    let risen = Step { name: "upgrade and rise", dtask: new, max_level: None, level: LEVEL };
    site.ids().try_for_each(|id| before.start(&mut site, id))?;
    site.until_level(level)?;
    load::start(&mut site, &releases.join(release))?;
    let mut flows = (level >= LEVEL_3).then(|| load::Flows::start(&site, old)).transpose()?;
    for step in [held, before, risen] {
        println!("  {}", step.name);
        for id in site.ids() {
            ensure!(
                site.views()?.iter().all(|view| view["level"] == level),
                "the level rose early"
            );
            restart(&mut site, id, &step).with_context(|| format!("{}: node {id}", step.name))?;
            load::other_features(&site, old)?;
            if let Some(flows) = &mut flows {
                flows.advance(&site, old)?;
            }
        }
        site.until_level(step.level)?;
        load::progress(&site)?;
    }
    if let Some(flows) = &flows {
        flows.finish_latest(&site, old)?;
    }
    println!("  {} tasks were accepted, and each ran once", load::finish(&mut site)?);
    for line in ["cluster status", "task list", "task get cli-1", "task executions cli-1"] {
        site.cli(old, line)?;
    }
    // The kept log has snapshots of both releases, and the replay must reproduce each digest.
    for id in site.ids() {
        site.cli(new, &format!("replay data/node{id}"))?;
    }

    // At the new level the old release must stop instead of diverging.
    site.stop("node3", Signal::TERM)?;
    site.start(3, old, &[])?;
    let (status, log) = (site.wait("node3")?, site.log("node3"));
    ensure!(!status.success() && log.contains("level"), "{status}: {log}");
    Ok(())
}

/// Replaces the process of node `id`, and waits until it has caught up and tasks are running.
fn restart(site: &mut Deployment, id: usize, step: &Step<'_>) -> Result<()> {
    let name = format!("node{id}");
    site.stop(&name, Signal::TERM)?;
    // The restart would hide that the node had diverged.
    ensure!(!site.log(&name).contains(DIVERGED), "{}", site.log(&name));
    load::progress(site)?;
    step.start(site, id)?;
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
