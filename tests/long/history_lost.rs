//! Tests the loss of the history database on real nodes: it is deleted, dropped or replaced.
//! History continues in an empty database that records the gap, every accepted task runs once, and
//! the status commands report the problem with its remedy.

use std::path::Path;
use std::process::Output;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dtask_tests::cluster::{Cluster, dtask};
use dtask_tests::effects;
use dtask_tests::http;
use dtask_tests::postgres::Postgres;
use dtask_tests::rows::{self, StoredRows};
use tokio::runtime::Runtime;

/// The timeout for something that normally takes seconds.
const SOON: Duration = Duration::from_secs(30);

fn run(cluster: &Cluster, words: &[&str]) -> Result<Output> {
    let mut command = dtask();
    command.args(words).args(["--server", &cluster.servers()]);
    Ok(command.output()?)
}

/// Submits a task and waits until it has succeeded.
fn runs(cluster: &Cluster, id: &str) -> Result<()> {
    let output = run(cluster, &["submit", "--id", id, "--wait", "--payload", "1", "effect"])?;
    ensure!(output.status.success(), "{id} does not run: {output:?}\n{}", cluster.logs());
    Ok(())
}

fn waits(cluster: &Cluster, id: &str) -> Result<()> {
    let output = run(cluster, &["submit", "--id", id, "--in", "1h", "effect"])?;
    ensure!(output.status.success(), "{id} is not accepted: {output:?}");
    Ok(())
}

/// Waits until the database satisfies `ready`, and returns all its rows.
fn rows(cluster: &Cluster, url: &str, ready: impl Fn(&StoredRows) -> bool) -> Result<StoredRows> {
    let runtime = Runtime::new()?;
    cluster.until("history holds it", SOON, |_| {
        Ok(runtime.block_on(rows::read(url)).ok().filter(&ready))
    })
}

/// Checks that the new database has one gap from the first change, all live tasks and all later
/// changes.
fn check_history_continues(cluster: &Cluster, url: &str, tasks: &[&str]) -> Result<()> {
    runs(cluster, "after")?;
    cluster.converged()?;
    let found = rows(cluster, url, |rows| rows.tasks.contains_key("after"))?;
    let ids: Vec<_> = found.tasks.keys().map(String::as_str).collect();
    ensure!(ids == tasks, "tasks are {ids:?}");
    let [(1, last)] = found.gaps[..] else { anyhow::bail!("gaps are {:?}", found.gaps) };
    ensure!(last < found.through, "the gap ends at {last}, the cursor at {}", found.through);
    ensure!(found.attempts.len() == 1, "attempts are {:?}", found.attempts);
    for (id, effects) in effects::read(&cluster.effects())? {
        ensure!(effects.len() == 1, "{id} ran {} times", effects.len());
    }
    let status = run(cluster, &["cluster", "status"])?;
    ensure!(status.status.success(), "the cluster is not well: {status:?}");
    // Every node reports the lost task as not found, whichever database it had open.
    for node in cluster.ids() {
        for (id, expected) in [("after", 200), ("waits", 200), ("before", 404)] {
            cluster.until(&format!("{id} is {expected} at node {node}"), SOON, |cluster| {
                let answer = http::get(cluster, node, &format!("/v1/tasks/{id}"));
                Ok(answer.is_ok_and(|answer| answer.status == expected).then_some(()))
            })?;
        }
    }
    Ok(())
}

fn three_nodes(history: Option<String>) -> Result<Cluster> {
    let mut cluster = Cluster::new(3)?;
    if let Some(url) = history {
        cluster.set_history_url(url);
    }
    cluster.start_all()?;
    cluster.start_worker("w1", 4)?;
    cluster.leader()?;
    runs(&cluster, "before")?;
    waits(&cluster, "waits")?;
    cluster.converged()?;
    Ok(cluster)
}

#[test]
fn idle_node_detects_a_deleted_sqlite_file_and_continues_in_a_new_one() -> Result<()> {
    let cluster = three_nodes(None)?;
    let file = cluster.history();
    // The WAL and shared-memory files stay, as when an operator deletes only the main file.
    std::fs::remove_file(&file)?;
    cluster.until("the leader notices", SOON, |cluster| {
        Ok(cluster.logs().contains("was deleted or replaced").then_some(()))
    })?;
    cluster.until("there is another file", SOON, |_| Ok(file.exists().then_some(())))?;
    check_history_continues(&cluster, &format!("sqlite:{}", file.display()), &["after", "waits"])
}

#[test]
fn a_dropped_postgresql_database_is_replaced_by_an_empty_one() -> Result<()> {
    let server = Postgres::start()?;
    let cluster = three_nodes(Some(server.url()))?;
    server.psql("postgres", "DROP DATABASE dtask WITH (FORCE)")?;
    // Changes accepted meanwhile wait in the backlog, and are not part of the gap.
    waits(&cluster, "meanwhile")?;
    let output = run(&cluster, &["task", "cancel", "meanwhile"])?;
    ensure!(output.status.success(), "it is not cancelled: {output:?}");
    server.psql("postgres", "CREATE DATABASE dtask")?;
    check_history_continues(&cluster, &server.url(), &["after", "meanwhile", "waits"])
}

#[test]
fn voter_with_a_full_backlog_passes_voterz_and_a_learner_does_not() -> Result<()> {
    // The database accepts connections and never answers.
    let silent = std::net::TcpListener::bind("127.0.0.1:0")?;
    let mut cluster = Cluster::new(2)?;
    cluster.set_history_url(format!("postgres://dtask@{}/dtask", silent.local_addr()?));
    let memory = dtask_core::limits::OUTBOX_BYTES_MIN.to_string();
    cluster.options(1).args = vec!["--history-memory".to_owned(), memory];
    cluster.start_alone(1)?;
    let until_answer = |cluster: &Cluster, id: usize, path: &str, reason: &str| {
        cluster.until(&format!("{path} of node {id} has the reason {reason:?}"), SOON, |cluster| {
            let answer = http::get(cluster, id, path).ok();
            Ok(answer.filter(|it| it.body["reason"].as_str().unwrap_or_default() == reason))
        })
    };
    until_answer(&cluster, 1, "/voterz", "")?;
    // A second node gets no seat until there is a third.
    cluster.start_joining(2, &cluster.address(1))?;
    until_answer(&cluster, 2, "/readyz", "")?;
    let learner = http::get(&cluster, 2, "/voterz")?;
    ensure!(learner.status == 503 && learner.body["reason"] == "UNAVAILABLE", "{learner:?}");

    let task = serde_json::json!({ "type": "large", "payload": "x".repeat(65_000) });
    let batch = serde_json::json!({ "tasks": vec![task; 32] });
    cluster.until("the backlog is full", SOON, |cluster| {
        let answer = http::post(cluster, 1, "/v1/tasks/batch", &batch)?;
        // Only finished tasks count towards the backlog.
        for result in answer.body["results"].as_array().into_iter().flatten() {
            if let Some(id) = result["accepted"]["id"].as_str() {
                http::post(cluster, 1, &format!("/v1/tasks/{id}/cancel"), &serde_json::json!({}))?;
            }
        }
        Ok((cluster.http(1, "/v1/cluster")?["history_full"] == true).then_some(()))
    })?;
    until_answer(&cluster, 1, "/readyz", "HISTORY_UNAVAILABLE")?;
    ensure!(http::text(&cluster, 1, "/voterz")? == "voting\n");
    cluster.kill(1)?;
    until_answer(&cluster, 2, "/voterz", "NO_LEADER").map(drop)
}

/// Restarts the single node with another history database.
fn restart_with(cluster: &mut Cluster, file: &Path) -> Result<()> {
    cluster.kill(1)?;
    cluster.set_history_url(format!("sqlite:{}", file.display()));
    cluster.start(1)?;
    cluster.leader().map(drop)
}

#[test]
fn outdated_database_is_refused_and_reported_by_status_and_readiness() -> Result<()> {
    let mut cluster = Cluster::new(1)?;
    let (first, second) = (cluster.history(), cluster.folder().join("second.db"));
    cluster.start_all()?;
    cluster.start_worker("w1", 4)?;
    runs(&cluster, "first")?;
    cluster.converged()?;
    restart_with(&mut cluster, &second)?;
    runs(&cluster, "second")?;
    cluster.converged()?;
    // As if only this node had missed the change of database.
    restart_with(&mut cluster, &first)?;
    runs(&cluster, "third")?;
    let status = cluster.until("status says that history is behind", SOON, |cluster| {
        let status = run(cluster, &["cluster", "status"])?;
        Ok((status.status.code() == Some(4)).then_some(status))
    })?;
    let text = String::from_utf8_lossy(&status.stderr).into_owned();
    let remedy =
        text.split("run this in it: ").nth(1).with_context(|| format!("no remedy: {text}"))?;
    let statement = remedy.split(['\n', ';']).next().unwrap_or_default().trim().to_owned();
    // The node still serves requests, so it stays ready.
    let ready = http::text(&cluster, 1, "/readyz")?;
    ensure!(ready.starts_with("ready\nhistory is "), "readiness is {ready:?}");
    let metrics = http::text(&cluster, 1, "/metrics")?;
    let age = metrics.lines().find_map(|line| line.strip_prefix("dtask_history_lag_seconds "));
    let age: f64 = age.context("no age among the metrics")?.parse()?;
    ensure!(age > 9.0, "the age is {age}");
    // The operator chooses the first database after all, and runs the suggested statement.
    let runtime = Runtime::new()?;
    runtime.block_on(rows::execute(&format!("sqlite:{}", first.display()), &statement))?;
    let url = format!("sqlite:{}", first.display());
    let found = rows(&cluster, &url, |rows| rows.tasks.contains_key("third"))?;
    let ids: Vec<_> = found.tasks.keys().map(String::as_str).collect();
    ensure!(ids == ["first", "third"] && found.gaps.len() == 1, "{ids:?}, {:?}", found.gaps);
    cluster.converged()?;
    let status = run(&cluster, &["cluster", "status"])?;
    ensure!(status.status.success(), "the cluster is not well: {status:?}");
    Ok(())
}
