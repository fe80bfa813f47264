//! Upgrades in which binaries of different releases run at the same time.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use dtask_core::effect::DIVERGED;
use rustix::process::Signal;

use super::deployment::Deployment;
use super::verify::{files, unpack};
use super::{A33E213, Layout, PREVIOUS, V0_4_0_HELD, fixture, level_of, load};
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
        site.max_level = self.max_level;
        // Frequent snapshots, so that each release also loads and receives those of the other.
        site.start(id, self.dtask, &["--snapshot-log-bytes-min", "8192"])
    }
}

/// Upgrades a cluster of [`PREVIOUS`] node by node under load with the level held, rolls it back,
/// upgrades it again and lets the level rise. `previous` has that release's binary and SDKs.
pub fn rolling_upgrade(previous: &Path, layout: Layout, new: &Path) -> Result<()> {
    let (old, level) = (&previous.join("dtask"), level_of(PREVIOUS));
    let mut site = Deployment::new(layout)?;
    let _postgres = layout.has_postgres().then(|| site.start_postgres()).transpose()?;
    let before = Step { name: "roll back", dtask: old, max_level: None, level };
    let held = Step { name: "upgrade and hold", dtask: new, max_level: Some(level), level };
    let risen = Step { name: "upgrade and rise", dtask: new, max_level: None, level: LEVEL };
    site.ids().try_for_each(|id| before.start(&mut site, id))?;
    site.until_level(level)?;
    load::start(&mut site, previous)?;
    let mut flows = load::Flows::start(&site, old)?;
    for step in [held, before, risen] {
        println!("  {}", step.name);
        for id in site.ids() {
            ensure!(
                site.views()?.iter().all(|view| view["level"] == level),
                "the level rose early"
            );
            restart(&mut site, id, &step).with_context(|| format!("{}: node {id}", step.name))?;
            load::other_features(&site, old)?;
            flows.advance(&site, old)?;
        }
        site.until_level(step.level)?;
        load::progress(&site)?;
    }
    flows.finish_latest(&site, old)?;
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

/// Checks that `new` refuses to run a node of the cluster in the archive of `release` while its peers
/// run `old`, that release's binary. After all nodes have stopped, the upgrade must work, and `old`
/// must refuse the upgraded directory.
pub fn mixed_cluster_is_refused(release: &str, old: &Path, new: &Path) -> Result<()> {
    let layout = Layout::ClusterSqlite;
    let mut site = unpack(layout, &fixture::committed(release, layout))?;
    site.max_level = (release == V0_4_0_HELD).then_some(level_of(release));
    site.start_all(old, &[])?;
    site.converge()?;
    site.kill(1)?;
    let before = files(&site.data(1))?;
    site.max_level = None;
    site.start(1, new, &[])?;
    let (status, log) = (site.wait("node1")?, site.log("node1"));
    ensure!(status.code() == Some(4) && log.contains("Stop all nodes"), "{status}: {log}");
    ensure!(files(&site.data(1))? == before, "the directory was changed");
    site.cli(old, "submit --id meanwhile --queue work -- true")?;

    site.kill(2)?;
    site.kill(3)?;
    site.start_all(new, &[])?;
    site.until_level(LEVEL)?;
    site.start_worker("worker", new, "work")?;
    // The two old nodes accepted this task after the refusal.
    site.until_run("meanwhile", 1, "succeeded")?;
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
    let reason = if release == A33E213 { "format version 2" } else { "level" };
    ensure!(!status.success() && log.contains(reason), "{status}: {log}");
    Ok(())
}
