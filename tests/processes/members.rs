//! Tests of membership changes on real processes under load, with the commands from
//! docs/operations/membership.md.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dtask_tests::cluster::{Cluster, dtask};
use dtask_tests::process::run_cli;
use serde_json::Value;

/// Waits until exactly these nodes are members, and all of them vote.
fn until_voting(cluster: &Cluster, ids: &[u64]) -> Result<()> {
    let what = format!("nodes {ids:?} vote");
    cluster.until(&what, Duration::from_secs(30), |cluster| {
        let asked = cluster.ids().find_map(|id| cluster.http(id, "/v1/cluster").ok());
        let Some(view) = asked else { return Ok(None) };
        let nodes = view["nodes"].as_array().cloned().unwrap_or_default();
        let votes = |node: &Value| node["role"] != "learner";
        let voters: Vec<u64> = nodes
            .iter()
            .filter(|node| votes(node))
            .filter_map(|node| node["id"].as_u64())
            .collect();
        Ok((voters == ids && nodes.len() == ids.len()).then_some(()))
    })
}

/// A fourth machine joins a secured cluster with the options that `cluster add` prints, and the
/// leader is removed.
#[test]
fn a_machine_joins_and_the_leader_leaves() -> Result<()> {
    let mut cluster = Cluster::new(4)?;
    let key = cluster.folder().join("cluster.key");
    let key = key.to_str().context("a path of letters")?.to_owned();
    ensure!(dtask().args(["cluster", "key", &key]).status()?.success(), "it makes a key");
    for id in cluster.ids() {
        cluster.options(id).args = vec!["--cluster-key".to_owned(), key.clone()];
    }
    (1..=3).try_for_each(|id| cluster.start_with_peers(id, &[1, 2, 3]))?;
    cluster.wait_until_listening(1)?;
    let ask =
        |words: &[&str]| run_cli(&cluster.servers(), &[&["--cluster-key", &key], words].concat());
    let (code, said) = ask(&["cluster", "add"])?;
    let join = said.split("--join ").nth(1).and_then(|rest| rest.split_whitespace().next());
    ensure!(code == 0 && said.contains("--cluster-key"), "{said}");
    let join = join.context("it names the node to join")?.to_owned();
    cluster.start_joining(4, &join)?;
    let status = |cluster: &Cluster| -> Result<Value> {
        let words = ["--cluster-key", &key, "-o", "json", "cluster", "status"];
        let output = dtask().args(["--server", &cluster.servers()]).args(words).output()?;
        // The command prints nothing until there is a leader.
        Ok(serde_json::from_slice(&output.stdout).unwrap_or_default())
    };
    let leader = cluster.until("it learns", Duration::from_secs(20), |cluster| {
        let view = status(cluster)?;
        let role = |node: &Value| node["id"] == 4 && node["role"] == "learner";
        let learns = view["nodes"].as_array().is_some_and(|nodes| nodes.iter().any(role));
        Ok(view["leader"].as_u64().filter(|_| learns))
    })?;
    // The learner is promoted only when a voter's seat is free.
    let words = ["--cluster-key", &key, "cluster", "remove", &leader.to_string()];
    let (code, said) = run_cli(&cluster.servers(), &words)?;
    ensure!(code == 0, "{said}\n{}", cluster.logs());
    let ended = cluster.wait_for_exit(leader as usize, Duration::from_secs(10))?;
    let log = cluster.latest_log(leader as usize);
    ensure!(ended.code() == Some(4) && log.contains("was removed from the cluster"), "{log}");
    cluster.until("the newcomer votes", Duration::from_secs(20), |cluster| {
        let view = status(cluster)?;
        let votes = |node: &Value| node["id"] == 4 && node["role"] != "learner";
        Ok(view["nodes"].as_array().filter(|nodes| nodes.iter().any(votes)).map(|_| ()))
    })?;
    // A removal must leave a live quorum, and a node that has just died does not count as alive.
    let other = (1..=3).find(|id| *id != leader as usize).context("three nodes")?;
    cluster.kill(other)?;
    let (code, said) =
        run_cli(&cluster.servers(), &["--cluster-key", &key, "cluster", "remove", "4"])?;
    ensure!(code == 4 && said.contains(&format!("remove node {other}")), "{code}: {said}");
    Ok(())
}

#[test]
fn auto_replace_refuses_the_directory_of_another_node() -> Result<()> {
    let mut cluster = Cluster::new(3)?;
    for id in cluster.ids() {
        cluster.options(id).args = vec!["--auto-replace".to_owned()];
    }
    cluster.start_all()?;
    until_voting(&cluster, &[1, 2, 3])?;
    cluster.converged()?;
    cluster.kill(3)?;
    std::fs::remove_dir_all(cluster.data(3))?;
    cluster.start(3)?;
    until_voting(&cluster, &[1, 2, 4])?;
    cluster.kill_all();
    // Node 2 founded the cluster, and node 3 has joined it under another id.
    for (other, error) in [(2, "belongs to node 2"), (3, "belongs to the node with --id 3")] {
        cluster.options(1).data = Some(cluster.data(other));
        cluster.start(1)?;
        let status = cluster.wait_for_exit(1, Duration::from_secs(10))?;
        let log = cluster.latest_log(1);
        ensure!(status.code() == Some(4) && log.contains(error), "{status}: {log}");
    }
    Ok(())
}

#[cfg(feature = "slow")]
mod slow {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use dtask_proto::v1::TaskSpec;
    use dtask_tests::effects::{self, never_two_at_once};
    use dtask_tests::load;

    use super::*;

    /// Each machine in turn loses its disk, restarts with the same options and rejoins under a new id.
    #[test]
    fn every_machine_is_replaced_under_load() -> Result<()> {
        let mut cluster = Cluster::new(3)?;
        cluster.start_all()?;
        cluster.start_worker("w1", 8)?;
        cluster.leader()?;
        let every = ["submit", "tick", "--id", "tick", "--every", "1s"];
        ensure!(run_cli(&cluster.servers(), &every)?.0 == 0, "it takes a schedule");
        let runtime = tokio::runtime::Runtime::new()?;
        let stop = Arc::new(AtomicBool::new(false));
        let servers: Vec<_> = cluster.ids().map(|id| cluster.grpc(id)).collect();
        let task = |id| TaskSpec {
            id,
            r#type: "effect".into(),
            payload: "3".into(),
            ..TaskSpec::default()
        };
        let load = runtime.spawn(load::submit_until(servers, 2, task, stop.clone()));

        let mut ids = vec![1, 2, 3];
        for machine in cluster.ids() {
            let (lost, new) = (ids[0], machine as u64 + 3);
            cluster.kill(machine)?;
            std::fs::remove_dir_all(cluster.data(machine))?;
            cluster.start(machine)?;
            let refused = cluster.wait_for_exit(machine, Duration::from_secs(10))?;
            let log = cluster.latest_log(machine);
            ensure!(refused.code() == Some(4) && log.contains("dtask cluster remove"), "{log}");
            let (code, said) =
                run_cli(&cluster.servers(), &["cluster", "remove", &lost.to_string()])?;
            ensure!(code == 0 && said.contains("can be shut down"), "{said}\n{}", cluster.logs());
            cluster.start(machine)?;
            ids.remove(0);
            ids.push(new);
            until_voting(&cluster, &ids)?;
        }
        stop.store(true, Ordering::Relaxed);
        let reported = runtime.block_on(load)??;
        cluster.until("every acknowledged task has run", Duration::from_secs(60), |cluster| {
            let effects = effects::read(&cluster.effects())?;
            let ran =
                |id: &str| effects.get(id).is_some_and(|all| all.iter().any(|e| e.end.is_some()));
            Ok(reported.iter().all(|task| ran(&task.id)).then_some(()))
        })?;
        never_two_at_once(&effects::read(&cluster.effects())?)?;
        let (code, said) = run_cli(&cluster.servers(), &["cluster", "doctor"])?;
        ensure!(code == 0, "{said}");
        let slowest = reported.iter().map(|task| task.took).max().context("some were submitted")?;
        println!("{} tasks, the slowest submit took {} ms", reported.len(), slowest.as_millis());
        Ok(())
    }
}
