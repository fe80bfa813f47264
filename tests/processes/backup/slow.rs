//! Tests the two routes of docs/operations/backup-restore.md that need no history database: a
//! recovery from an off-site learner, and a restore of a replayed state. Each must bring back
//! exactly the state at one log index, with the changes that history cannot restore.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dtask_tests::cluster::Cluster;
use dtask_tests::effects;
use dtask_tests::process::dtask;
use serde_json::Value;

const PATIENCE: Duration = Duration::from_secs(30);
/// The tasks of `make_changes` that are due and have not run.
const PENDING: [&str; 2] = ["pending", "dependent"];

#[test]
fn off_site_learner_recovers_the_exact_state() -> Result<()> {
    let mut cluster = Cluster::new(4)?;
    for id in 1..=3 {
        cluster.start_with_peers(id, &[1, 2, 3])?;
    }
    cluster.leader()?;
    let main_site = Vec::from_iter((1..=3).map(|id| cluster.address(id))).join(",");
    cluster.start_joining(4, &main_site)?;
    cluster.wait_until_listening(4)?;
    make_changes(&mut cluster)?;
    let before = describe(&cluster)?;
    let view = cluster.converged()?;
    ensure!(view["nodes"][3]["role"] == "learner", "{view}");
    cluster.kill_all();

    for id in 1..=3 {
        std::fs::remove_dir_all(cluster.data(id))?;
    }
    run(&cluster, "cluster recover --data node4 --lost 1,2,3 --history none")?;
    use_empty_history(&mut cluster);
    cluster.start_joining(4, &main_site)?;
    cluster.wait_until_listening(4)?;
    let recovered = cluster.address(4);
    for id in [1, 2] {
        cluster.start_joining(id, &recovered)?;
    }
    until_three_vote(&cluster, 4)?;
    continues_from(&mut cluster, &before)
}

#[test]
fn replayed_state_undoes_a_mistake_exactly() -> Result<()> {
    let mut cluster = Cluster::new(3)?;
    cluster.start_all()?;
    make_changes(&mut cluster)?;
    let before = describe(&cluster)?;
    run(&cluster, "task delete payroll later pending --cancel")?;
    run(&cluster, "queue limit mail --concurrency 9")?;
    run(&cluster, "submit effect --id afterwards --in 1h --payload 3")?;
    cluster.converged()?;
    cluster.kill_all();

    let trace: Vec<Value> = serde_json::from_str(&run(&cluster, "replay node2 --trace -o json")?)?;
    let mistake = trace.iter().find(|it| it["event"] == "delete" && it["task_id"] != "removed");
    let at = mistake.and_then(|it| it["index"].as_u64()).context("the trace has the delete")? - 1;
    run(&cluster, &format!("replay node2 --at {at} --out before.dtask"))?;
    for id in cluster.ids() {
        std::fs::remove_dir_all(cluster.data(id))?;
    }
    run(&cluster, "cluster restore before.dtask --data node1 --history none")?;
    use_empty_history(&mut cluster);
    cluster.start(1)?;
    cluster.wait_until_listening(1)?;
    for id in [2, 3] {
        cluster.start(id)?;
    }
    until_three_vote(&cluster, 1)?;
    continues_from(&mut cluster, &before)
}

/// Runs a command in the cluster's folder, and returns its standard output.
fn run(cluster: &Cluster, line: &str) -> Result<String> {
    let mut command = dtask();
    command.current_dir(cluster.folder()).args(["--server", &cluster.servers()]);
    let output = command.args(line.split(' ')).output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{line}: {errors}\n{}", cluster.logs());
    Ok(String::from_utf8(output.stdout)?)
}

/// Runs one task, stops the worker and then makes one change of each kind.
fn make_changes(cluster: &mut Cluster) -> Result<()> {
    cluster.start_worker("old", 4)?;
    run(cluster, "submit effect --id done --payload 3 --wait")?;
    cluster.kill_worker(1)?;
    std::fs::write(cluster.folder().join("bank.yaml"), "calendar: bank\ndates: ['2090-12-25']\n")?;
    for line in [
        // The pause keeps the tasks from the killed worker, whose session may still be open.
        "queue pause held",
        "submit effect --id pending --queue held --payload 3",
        "submit effect --id dependent --queue held --payload 3 --after-task pending",
        "submit effect --id cancelled --queue held --payload 3",
        "task cancel cancelled",
        "submit effect --id removed --queue held --payload 3",
        "task delete removed --cancel",
        "submit effect --id later --in 1h --payload 3",
        "apply -f bank.yaml",
        "submit effect --id payroll --cron @monthly --calendar bank --payload 3",
        "task pause payroll --note audit",
        "task update payroll --payload 4",
        "queue limit mail --concurrency 3",
        "cluster settings --retain 30d",
    ] {
        run(cluster, line)?;
    }
    Ok(())
}

/// The definitions, limits and settings, as a user can read them.
fn describe(cluster: &Cluster) -> Result<String> {
    let mut text = run(cluster, "export --all")? + &run(cluster, "cluster settings -o json")?;
    for name in ["held", "mail"] {
        let queue: Value =
            serde_json::from_str(&run(cluster, &format!("queue get {name} -o json"))?)?;
        text += &format!("{name} {} {}\n", queue["paused"], queue["concurrency"]);
    }
    Ok(text)
}

fn use_empty_history(cluster: &mut Cluster) {
    cluster.set_history_url(format!("sqlite:{}", cluster.folder().join("new.db").display()));
}

fn until_three_vote(cluster: &Cluster, asked: usize) -> Result<()> {
    cluster.until("three nodes vote", PATIENCE, |cluster| {
        let Ok(view) = cluster.http(asked, "/v1/cluster") else { return Ok(None) };
        let nodes = view["nodes"].as_array().into_iter().flatten();
        Ok((nodes.filter(|node| node["role"] != "learner").count() == 3).then_some(()))
    })
}

/// Checks that the new cluster has the old state, and runs each unfinished task once and no other.
fn continues_from(cluster: &mut Cluster, before: &str) -> Result<()> {
    let after = describe(cluster)?;
    ensure!(after == before, "before:\n{before}\nafter:\n{after}");
    for part in ["calendar: bank", "id: later", "paused: true", "payload: 4", "720h", "mail null 3"]
    {
        ensure!(after.contains(part), "{part} is missing:\n{after}");
    }
    cluster.start_worker("new", 4)?;
    run(cluster, "cluster resume")?;
    run(cluster, "queue resume held")?;
    for id in PENDING {
        run(cluster, &format!("task wait {id}"))?;
    }
    let effects = effects::read(&cluster.effects())?;
    let starts = Vec::from_iter(effects.iter().map(|(id, all)| (id.as_str(), all.len())));
    ensure!(starts == [("dependent", 1), ("done", 1), ("pending", 1)], "{starts:?}");
    ensure!(effects["pending"][0].token > effects["done"][0].token, "{effects:?}");
    Ok(())
}
