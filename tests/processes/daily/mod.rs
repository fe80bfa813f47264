//! Tests of everyday changes to tasks through the CLI, HTTP and gRPC: updates, pauses, concurrent
//! edits, queue limits and edits during leader changes.

mod defaults;
mod outage;
mod purge;
mod steps;
mod traces;

use std::process::Output;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dtask_proto::v1;
use dtask_tests::cluster::{Cluster, dtask};
use dtask_tests::http::{get, patch, put};
use dtask_tests::load::clients;
use serde_json::{Value, json};

const PATIENCE: Duration = Duration::from_secs(60);

fn run_cli(cluster: &Cluster, words: &[&str]) -> Result<Output> {
    Ok(dtask().args(["--server", &cluster.servers()]).args(words).output()?)
}

fn ok(cluster: &Cluster, words: &[&str]) -> Result<String> {
    let output = run_cli(cluster, words)?;
    let [out, error] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    println!("$ dtask {}\n{out}{error}", words.join(" "));
    ensure!(output.status.success(), "{words:?} ended with {}: {error}", output.status);
    Ok(out.into_owned())
}

fn task(cluster: &Cluster, id: &str) -> Result<Value> {
    let answer = get(cluster, 1, &format!("/v1/tasks/{id}"))?;
    ensure!(answer.status == 200, "{answer:?}");
    Ok(answer.body)
}

fn cluster(nodes: usize) -> Result<Cluster> {
    let mut cluster = Cluster::new(nodes)?;
    cluster.start_all()?;
    cluster.start_worker("w", 4)?;
    cluster.leader()?;
    cluster.until("the newest level", PATIENCE, |cluster| {
        Ok(cluster.http(1, "/v1/cluster").ok().filter(|view| view["level"] == dtask_tests::LEVEL))
    })?;
    Ok(cluster)
}

const NIGHTLY: [&str; 9] = [
    "submit",
    "--id",
    "nightly",
    "--cron",
    "30 2 * * *",
    "--timezone",
    "Europe/Paris",
    "--",
    "true",
];

#[test]
fn schedule_is_updated_paused_and_resumed() -> Result<()> {
    let cluster = cluster(3)?;
    ok(&cluster, &NIGHTLY)?;
    let before = task(&cluster, "nightly")?;
    let later = ["task", "update", "nightly", "--cron", "0 4 * * *"];
    let shown = ok(&cluster, &[&later[..], &["--dry-run"]].concat())?;
    ensure!(shown.contains("at 02:30 (Europe/Paris) → at 04:00 (Europe/Paris)"), "{shown}");
    ensure!(task(&cluster, "nightly")? == before, "a dry run changes nothing");
    ensure!(ok(&cluster, &later)? == shown, "the preview matches the change");
    let after = task(&cluster, "nightly")?;
    ensure!(after["next_run_at"] != before["next_run_at"] && after["revision"] == 2, "{after}");
    ensure!(after["payload"] == before["payload"], "{after}");

    // A submit with the same id and another spec is refused with a hint to use `task update`.
    let taken = run_cli(&cluster, &[&NIGHTLY[..8], &["false"]].concat())?;
    let text = String::from_utf8_lossy(&taken.stderr).into_owned();
    ensure!(taken.status.code() == Some(4) && text.contains("dtask task update"), "{text}");

    ok(&cluster, &["task", "pause", "nightly", "--note", "stocktaking"])?;
    let listed = ok(&cluster, &["task", "list"])?;
    ensure!(listed.contains("paused") && listed.contains("stocktaking"), "{listed}");
    // A paused task can still be triggered.
    ok(&cluster, &["task", "trigger", "nightly"])?;
    ok(&cluster, &["task", "wait", "nightly"])?;
    let on = ok(&cluster, &["task", "resume", "nightly", "--missed", "run"])?;
    ensure!(on.contains("nightly is resumed; next run in "), "{on}");
    Ok(())
}

/// Pauses a schedule that fires every second, resumes it, and returns the pause time and the runs.
fn after_a_pause(cluster: &Cluster, id: &str, missed: &str) -> Result<(Value, Vec<Value>)> {
    ok(cluster, &["submit", "--id", id, "--every", "1s", "--overlap", "allow", "--", "true"])?;
    ok(cluster, &["task", "pause", id])?;
    let since = task(cluster, id)?["paused"]["since"].clone();
    // There is no event to wait for, so sleep through 3 fire times.
    std::thread::sleep(Duration::from_secs(3));
    ok(cluster, &["task", "resume", id, "--missed", missed])?;
    let runs = cluster.until("it fires again", PATIENCE, |cluster| {
        let runs = get(cluster, 1, &format!("/v1/tasks/{id}/runs?page_size=1000"))?.body;
        let runs = runs["runs"].as_array().cloned().unwrap_or_default();
        let done = runs.iter().filter(|run| run["status"] == "succeeded").count();
        Ok((done > 3).then_some(runs))
    })?;
    ok(cluster, &["task", "cancel", id])?;
    Ok((since, runs))
}

#[test]
fn fire_times_missed_in_a_pause_are_skipped_or_run() -> Result<()> {
    let cluster = cluster(1)?;
    let by_pause = |run: &&Value| run["reason"].as_str().is_some_and(|why| why.contains("paused"));
    let (_, skipped) = after_a_pause(&cluster, "skips", "skip")?;
    let passed: Vec<_> = skipped.iter().filter(by_pause).collect();
    ensure!(passed.len() == 1 && passed[0]["status"] == "skipped", "{skipped:?}");
    let (since, ran) = after_a_pause(&cluster, "runs", "run")?;
    ensure!(!ran.iter().any(|run| by_pause(&run)), "{ran:?}");
    let since = since.as_str().context("it was paused")?;
    let first = ran.iter().find(|run| run["scheduled_for"].as_str().is_some_and(|at| at > since));
    ensure!(first.is_some_and(|run| run["status"] == "succeeded"), "{ran:?}");
    Ok(())
}

#[test]
fn concurrent_update_with_a_stale_revision_is_refused() -> Result<()> {
    let cluster = cluster(3)?;
    ok(&cluster, &NIGHTLY)?;
    let path = "/v1/tasks/nightly";
    let seen = get(&cluster, 1, path)?.etag;
    let first = patch(&cluster, 1, path, &seen, &json!({"priority": 9}))?;
    ensure!(first.status == 200 && first.etag != seen, "{first:?}");
    let second = patch(&cluster, 2, path, &seen, &json!({"timeout": "1h"}))?;
    ensure!(second.status == 412 && second.body["reason"] == "REVISION_MISMATCH", "{second:?}");
    let again = patch(&cluster, 2, path, &first.etag, &json!({"timeout": "1h"}))?;
    ensure!(again.status == 200 && again.body["priority"] == 9, "{again:?}");

    let whole = json!({"type": "exec", "payload": {"argv": ["true"]}, "every": "24h"});
    let put = put(&cluster, 3, path, &whole)?;
    ensure!(put.status == 200 && put.body["priority"] == 5, "{put:?}");
    ensure!(put.body["cron_expr"].is_null() && put.body["every"] == "24h", "{put:?}");

    // The same over gRPC, on a follower.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let follower = cluster.grpc(cluster.follower()?);
    runtime.block_on(async {
        let mut client = clients(&[follower])?.remove(0);
        let change = |revision, priority| v1::UpdateTaskRequest {
            task: Some(v1::TaskSpec {
                id: "nightly".to_owned(),
                priority: Some(priority),
                ..Default::default()
            }),
            revision: Some(revision),
            ..Default::default()
        };
        let task = client.update_task(change(4, 1)).await?.into_inner();
        ensure!((task.revision, task.priority) == (5, 1), "{task:?}");
        let late = client.update_task(change(4, 2)).await.err().context("it is too late")?;
        ensure!(late.code() == tonic::Code::Aborted, "{late}");
        Ok(())
    })
}

/// With a concurrency limit of 1, runs do not overlap although 4 slots are free.
#[test]
fn queue_concurrency_limit_is_enforced() -> Result<()> {
    let cluster = cluster(3)?;
    // Wait until the worker has connected.
    ok(&cluster, &["run", "--", "true"])?;
    ok(&cluster, &["queue", "limit", "reports", "--concurrency", "1"])?;
    let ids = ["a", "b", "c", "d"];
    let gate = cluster.folder().join("gate");
    let script = format!("until [ -e '{}' ]; do sleep 0.1; done; sleep 0.3", gate.display());
    for id in ids {
        ok(&cluster, &["submit", "--id", id, "--queue", "reports", "--", "sh", "-c", &script])?;
    }
    let listed = ok(&cluster, &["queue", "list"])?;
    ensure!(listed.contains("1 of 1"), "{listed}");
    std::fs::write(gate, "")?;
    for id in ids {
        ok(&cluster, &["task", "wait", id])?;
    }
    let listed = get(&cluster, 1, "/v1/executions?queue=reports")?.body;
    let moment = |execution: &Value, name: &str| execution[name].as_str().map(str::to_owned);
    let executions = listed["executions"].as_array().context("a list")?;
    ensure!(executions.len() == ids.len(), "{listed}");
    for pair in executions.windows(2) {
        let (ended, next) = (moment(&pair[0], "finished_at"), moment(&pair[1], "opened_at"));
        ensure!(ended.is_some() && ended <= next, "two at once: {pair:?}");
    }
    let lifted = ok(&cluster, &["queue", "limit", "reports", "--concurrency", "none"])?;
    ensure!(lifted.contains("no concurrency or rate limit"), "{lifted}");
    Ok(())
}

#[test]
fn shell_completion_lists_cluster_names() -> Result<()> {
    let cluster = cluster(1)?;
    ok(&cluster, &[&["submit", "--queue", "mail"], &NIGHTLY[1..]].concat())?;
    for (line, names) in
        [("task get nig", "nightly\n"), ("queue pause ", "mail\n"), ("worker drain ", "w\n")]
    {
        // Completion gives up quickly on a slow cluster, so retry as a user would.
        cluster.until(line, PATIENCE, |cluster| {
            let mut tab = dtask();
            let shown = tab.env("DTASK_SERVER", cluster.servers()).args(["__complete", line]);
            let shown = shown.output()?;
            ensure!(shown.status.success() && shown.stderr.is_empty(), "{shown:?}");
            ensure!(shown.stdout.is_empty() || shown.stdout == names.as_bytes(), "{shown:?}");
            Ok((!shown.stdout.is_empty()).then_some(()))
        })?;
    }
    Ok(())
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    /// An update whose reply is lost is sent again, and applied once.
    #[test]
    fn updates_survive_leader_kills() -> Result<()> {
        let mut cluster = cluster(3)?;
        ok(&cluster, &NIGHTLY)?;
        let servers = cluster.servers();
        let edits = std::thread::spawn(move || -> Result<()> {
            for n in 1..=30 {
                let retries = n.to_string();
                let words = ["task", "update", "nightly", "--max-retries", &retries];
                let output = dtask().args(["--server", &servers]).args(words).output()?;
                ensure!(output.status.success(), "edit {n}: {output:?}");
            }
            Ok(())
        });
        for _ in 0..2 {
            let seen =
                task(&cluster, "nightly").map_or(0, |task| task["revision"].as_u64().unwrap_or(0));
            cluster.until("edits arrive", PATIENCE, |cluster| {
                let now = cluster.ids().find_map(|id| get(cluster, id, "/v1/tasks/nightly").ok());
                let now = now.and_then(|answer| answer.body["revision"].as_u64());
                Ok(now.filter(|now| *now > seen + 3 || *now > 30).map(drop))
            })?;
            let leader = cluster.leader()?;
            cluster.kill(leader)?;
            cluster.start(leader)?;
        }
        edits.join().map_err(|_| anyhow::anyhow!("the editor panicked"))??;
        let task = cluster.until("a leader answers", PATIENCE, |cluster| {
            Ok(get(cluster, 1, "/v1/tasks/nightly").ok().filter(|it| it.status == 200))
        })?;
        let ends = (&task.body["max_retries"], &task.body["revision"]);
        ensure!(ends == (&json!(30), &json!(31)), "an edit is lost, or counts twice: {task:?}");
        Ok(())
    }
}
