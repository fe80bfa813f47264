//! Tests of which history database a cluster uses, if `--history` is missing or differs.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use dtask_tests::cluster::Cluster;
use dtask_tests::process::run_cli;

const PATIENCE: Duration = Duration::from_secs(60);

fn prints(cluster: &Cluster, id: usize, line: &str, code: i32, text: &str) -> Result<()> {
    let (exit, output) = run_cli(&cluster.address(id), &Vec::from_iter(line.split(' ')))?;
    ensure!(exit == code && output.contains(text), "{line}: {exit}: {output}");
    Ok(())
}

fn restart(cluster: &mut Cluster, id: usize, history: &str) -> Result<()> {
    cluster.kill(id)?;
    cluster.set_history_url(history.to_owned());
    cluster.start(id)?;
    cluster.wait_until_listening(id)
}

fn finish(cluster: &Cluster, id: usize, task: &str) -> Result<()> {
    prints(cluster, id, &format!("submit job --id {task}"), 0, "")?;
    prints(cluster, id, &format!("task cancel {task}"), 0, "")
}

fn wait_until_stored(cluster: &Cluster, id: usize) -> Result<()> {
    cluster.until("history has every change", PATIENCE, |cluster| {
        Ok((cluster.http(id, "/v1/cluster")?["history_lag"] == 0).then_some(()))
    })
}

/// Waits until the leader `id` writes no history, and expects reads to say so too.
fn wait_for_refusal(cluster: &Cluster, id: usize, reason: &str) -> Result<()> {
    cluster.until(reason, PATIENCE, |cluster| {
        let view = cluster.http(id, "/v1/cluster")?;
        Ok(view["history_trouble"].as_str().is_some_and(|it| it.contains(reason)).then_some(()))
    })?;
    let read = cluster.http(id, "/v1/tasks/first");
    ensure!(read.as_ref().is_err_and(|error| error.to_string().contains("503")), "{read:?}");
    Ok(())
}

fn transfer(cluster: &Cluster, to: usize) -> Result<()> {
    cluster.until("the leader has changed", PATIENCE, |cluster| {
        let (exit, _) = run_cli(&cluster.servers(), &["cluster", "transfer", &to.to_string()])?;
        Ok((exit == 0 && cluster.leader()? == to).then_some(()))
    })
}

#[test]
fn single_node_keeps_history_in_its_data_directory() -> Result<()> {
    let mut cluster = Cluster::new(1)?;
    cluster.set_history_url("none".to_owned());
    cluster.start_all()?;
    finish(&cluster, 1, "first")?;
    restart(&mut cluster, 1, "")?;
    finish(&cluster, 1, "second")?;
    wait_until_stored(&cluster, 1)?;
    prints(&cluster, 1, "task get first", 0, "cancelled")?;

    let mut other = Cluster::new(1)?;
    other.start_joining(1, &cluster.address(1))?;
    ensure!(other.wait_for_exit(1, PATIENCE)?.code() == Some(4), "{}", other.logs());
    ensure!(other.logs().contains("node 1 runs without --history"), "{}", other.logs());

    // The operator moves the database, and later forgets the option.
    cluster.kill(1)?;
    for name in ["history.db", "history.db-wal"] {
        std::fs::rename(cluster.data(1).join(name), cluster.folder().join(name))?;
    }
    cluster.start_all()?;
    finish(&cluster, 1, "third")?;
    wait_for_refusal(&cluster, 1, "started without --history")?;
    let moved = format!("sqlite:{}", cluster.history().display());
    restart(&mut cluster, 1, &moved)?;
    prints(&cluster, 1, "task get first", 0, "cancelled")?;
    wait_until_stored(&cluster, 1)?;
    prints(&cluster, 1, "task get third", 0, "cancelled")
}

#[test]
fn relative_path_in_another_directory_does_not_move_history() -> Result<()> {
    let mut cluster = Cluster::new(1)?;
    let elsewhere = cluster.folder().join("elsewhere");
    std::fs::create_dir(&elsewhere)?;
    let enter = |folder: &Path| Some(format!("cd '{}'", folder.display()));
    let (home, relative) = (enter(cluster.folder()), "sqlite:history.db");
    cluster.options(1).shell_prelude.clone_from(&home);
    cluster.set_history_url(relative.to_owned());
    cluster.start_all()?;
    finish(&cluster, 1, "first")?;
    wait_until_stored(&cluster, 1)?;

    cluster.options(1).shell_prelude = enter(&elsewhere);
    restart(&mut cluster, 1, relative)?;
    finish(&cluster, 1, "second")?;
    wait_for_refusal(&cluster, 1, "--history has a relative path")?;

    cluster.options(1).shell_prelude = home;
    restart(&mut cluster, 1, relative)?;
    finish(&cluster, 1, "third")?;
    wait_until_stored(&cluster, 1)?;
    prints(&cluster, 1, "task get first", 0, "cancelled")?;
    prints(&cluster, 1, "task get second", 0, "cancelled")
}

#[test]
fn only_a_majority_moves_history() -> Result<()> {
    let mut cluster = Cluster::new(3)?;
    cluster.start_all()?;
    finish(&cluster, 1, "first")?;
    wait_until_stored(&cluster, 1)?;
    let elsewhere = format!("sqlite:{}", cluster.folder().join("elsewhere.db").display());
    for (history, task) in [("none", "second"), (&elsewhere, "third")] {
        restart(&mut cluster, 2, history)?;
        transfer(&cluster, 2)?;
        finish(&cluster, 2, task)?;
        wait_for_refusal(&cluster, 2, "give all nodes the same --history")?;
        if history == "none" {
            ensure!(cluster.http(2, "/v1/cluster")?["history_age"] != "0s", "the outage is hidden");
        }
        transfer(&cluster, 1)?;
        wait_until_stored(&cluster, 1)?;
        prints(&cluster, 1, "task get first", 0, "cancelled")?;
        prints(&cluster, 1, &format!("task get {task}"), 0, "cancelled")?;
    }

    // The data directory knows of the other members, even if the options do not.
    cluster.kill(3)?;
    cluster.set_history_url(String::new());
    cluster.start_alone(3)?;
    ensure!(cluster.wait_for_exit(3, PATIENCE)?.code() == Some(2), "{}", cluster.latest_log(3));
    ensure!(cluster.latest_log(3).contains("--history: required"), "{}", cluster.latest_log(3));

    cluster.set_history_url(elsewhere);
    cluster.start(3)?;
    transfer(&cluster, 2)?;
    finish(&cluster, 2, "fourth")?;
    wait_until_stored(&cluster, 2)?;
    prints(&cluster, 2, "task get fourth", 0, "cancelled")
}
