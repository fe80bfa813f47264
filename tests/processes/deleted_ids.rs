//! Tests that a deleted task's id can be reused immediately, with the same or another spec, and
//! that no reply claims a task that does not exist.

use std::process::Output;

use anyhow::{Result, ensure};
use dtask_tests::cluster::{Cluster, dtask};
use dtask_tests::http::{get, post};
use serde_json::{Value, json};

const NIGHTLY: [&str; 4] = ["submit", "--cron", "30 2 * * *", "--id"];

fn run_cli(cluster: &Cluster, words: &[&str]) -> Result<Output> {
    Ok(dtask().args(["--server", &cluster.servers()]).args(words).output()?)
}

fn ok(cluster: &Cluster, words: &[&str]) -> Result<(String, String)> {
    let output = run_cli(cluster, words)?;
    let [out, error] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    ensure!(output.status.success(), "{words:?} ended with {}: {error}", output.status);
    Ok((out.into_owned(), error.into_owned()))
}

fn nightly(cluster: &Cluster, id: &str, command: &str) -> Result<()> {
    let (out, error) = ok(cluster, &[&NIGHTLY[..], &[id, "--", "sh", "-c", command]].concat())?;
    let only_the_schedule = error.starts_with("schedule of ") && error.lines().count() == 1;
    ensure!(out.trim() == id && only_the_schedule, "{out} {error}");
    Ok(())
}

/// Checks that the task is waiting and listed once, and returns its creation time and payload.
fn waits(cluster: &Cluster, id: &str) -> Result<(Value, Value)> {
    let task = get(cluster, 1, &format!("/v1/tasks/{id}"))?;
    ensure!(task.status == 200, "{id} was accepted and is not there: {task:?}");
    ensure!(task.body["status"] == "waiting", "{task:?}");
    ensure!(task.body["next_run_at"].is_string(), "{id} will never run: {task:?}");
    let listed = get(cluster, 1, "/v1/tasks")?;
    let rows = listed.body["tasks"].as_array().into_iter().flatten();
    let same = rows.filter(|row| row["id"] == id).count();
    ensure!(same == 1, "{id} is listed {same} times: {listed:?}");
    Ok((task.body["created_at"].clone(), task.body["payload"].clone()))
}

fn delete_and_resubmit(history: Option<&str>) -> Result<()> {
    let mut cluster = Cluster::new(1)?;
    if let Some(history) = history {
        cluster.set_history_url(history.to_owned());
    }
    cluster.start_all()?;
    cluster.leader()?;

    // Through the CLI: the same spec again, then a changed one.
    nightly(&cluster, "backup", "dump")?;
    let first = waits(&cluster, "backup")?;
    ok(&cluster, &["task", "delete", "backup"])?;
    nightly(&cluster, "backup", "dump")?;
    let second = waits(&cluster, "backup")?;
    ensure!(second.0 != first.0 && second.1 == first.1, "{first:?} {second:?}");
    ok(&cluster, &["task", "delete", "backup"])?;
    nightly(&cluster, "backup", "dump --all")?;
    ensure!(waits(&cluster, "backup")?.1 != first.1);

    // Through HTTP, where the status distinguishes a new task from a repeat.
    let task = json!({"id": "report", "type": "x", "every": "24h", "payload": 1});
    let changed = json!({"id": "report", "type": "x", "every": "24h", "payload": 2});
    ensure!(post(&cluster, 1, "/v1/tasks", &task)?.status == 201);
    ensure!(post(&cluster, 1, "/v1/tasks", &task)?.status == 200);
    ensure!(post(&cluster, 1, "/v1/tasks", &changed)?.status == 409);
    for again in [&task, &changed] {
        ok(&cluster, &["task", "delete", "report"])?;
        ensure!(get(&cluster, 1, "/v1/tasks/report")?.status == 404);
        let answer = post(&cluster, 1, "/v1/tasks", again)?;
        ensure!(answer.status == 201, "{answer:?}");
        ensure!(waits(&cluster, "report")?.1 == again["payload"]);
    }
    Ok(())
}

#[test]
fn deleted_id_can_be_reused() -> Result<()> {
    delete_and_resubmit(None)
}

#[test]
fn deleted_id_can_be_reused_without_history() -> Result<()> {
    delete_and_resubmit(Some("none"))
}

#[test]
fn resubmit_of_a_finished_task_reports_that_nothing_runs() -> Result<()> {
    let mut cluster = Cluster::new(1)?;
    cluster.start_all()?;
    cluster.start_worker("w", 1)?;
    cluster.leader()?;
    let once = ["submit", "--id", "once", "--wait", "--", "echo", "done"];
    let (first, _) = ok(&cluster, &once)?;
    let (id, told) = ok(&cluster, &["submit", "--id", "once", "--", "echo", "done"])?;
    ensure!(id.trim() == "once", "{id}");
    for word in ["succeeded", "dtask task retry once", "dtask task delete once"] {
        ensure!(told.contains(word), "it does not say {word:?}: {told}");
    }
    ensure!(ok(&cluster, &once)?.0 == first, "the result is kept");
    Ok(())
}
