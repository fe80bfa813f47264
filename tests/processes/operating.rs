//! Tests of everyday operations at awkward moments: on a node that is new or behind, after a lost
//! reply, and on tasks that depend on each other.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dtask_tests::cluster::Cluster;
use dtask_tests::process::{dtask, run_cli, spawn};
use serde_json::{Value, json};

use crate::calendars::fixture::{Dev, Http};

const NOW: &str = "2089-03-01T00:00:00Z";
const PATIENCE: Duration = Duration::from_secs(90);

fn command(id: &str, program: &str) -> Value {
    json!({"id": id, "type": "exec", "payload": {"argv": [program]}, "max_retries": 0})
}

#[test]
fn only_a_node_that_has_caught_up_refuses_a_token_for_good() -> Result<()> {
    let mut cluster = Cluster::new(3)?;
    let key = cluster.folder().join("cluster.key").display().to_string();
    ensure!(dtask().args(["cluster", "key", &key]).output()?.status.success(), "it makes a key");
    cluster
        .ids()
        .for_each(|id| cluster.options(id).args = vec!["--cluster-key".into(), key.clone()]);
    cluster.start_all()?;
    let (servers, folder) = (cluster.servers(), cluster.folder().to_owned());
    let admin = |words: &[&str]| {
        let (status, text) = run_cli(&servers, &[&["--cluster-key", &key], words].concat())?;
        ensure!(status == 0, "{text}");
        Ok(text)
    };
    let token = |name: &str| {
        let file = folder.join(name).display().to_string();
        admin(&["token", "create", name, "--role", "read", "--out", &file])?;
        let text = std::fs::read_to_string(file)?;
        let secret = text.split('"').find(|word| word.starts_with("dtask_")).context("a token")?;
        anyhow::Ok(format!("authorization: Bearer {secret}"))
    };
    std::fs::write(folder.join("ca.pem"), admin(&["cluster", "ca"])?)?;
    let node = Http::new(cluster.http_port(3), Some(folder.join("ca.pem")));
    let status = |header: &str| Some(node.with(header).send("GET /v1/cluster", None).ok()?.status);
    let gets = |cluster: &Cluster, header: &str, expected: u16| {
        let what = format!("node 3 answers {expected}");
        cluster.until(&what, PATIENCE, |_| Ok((status(header) == Some(expected)).then_some(())))
    };
    // The cluster has never had a token.
    let wrong = "authorization: Bearer dtask_wrong";
    gets(&cluster, wrong, 401)?;

    let old = token("old")?;
    gets(&cluster, &old, 200)?;
    cluster.kill(3)?;
    // A read waits for a new leader, if node 3 was the old one.
    admin(&["queue", "list"])?;
    let new = token("new")?;
    [1, 2].into_iter().try_for_each(|id| cluster.kill(id))?;
    cluster.start(3)?;
    cluster.wait_until_listening(3)?;
    assert_eq!([status(&new), status("cookie: __Host-dtask=ended")], [Some(503), Some(401)]);

    cluster.start(1)?;
    cluster.until("node 3 accepts the new token", PATIENCE, |_| {
        let status = status(&new);
        ensure!(status != Some(401), "node 3 has refused a valid token");
        Ok((status == Some(200)).then_some(()))
    })?;
    gets(&cluster, wrong, 401)
}

#[test]
fn new_cluster_accepts_a_new_feature_as_soon_as_it_has_a_leader() -> Result<()> {
    let mut cluster = Cluster::new(3)?;
    cluster.ids().try_for_each(|id| cluster.start(id))?;
    let node = Http::new(cluster.http_port(1), None);
    let response = loop {
        match node.send("PUT /v1/calendars/bank", Some("{}")) {
            Ok(response) if response.status != 503 => break response,
            Ok(_) | Err(_) => ensure!(cluster.is_up(1), "{}", cluster.logs()),
        }
    };
    ensure!(response.status / 100 == 2, "{response:?}");
    Ok(())
}

#[test]
fn manual_clock_continues_after_a_restart_and_never_goes_back() -> Result<()> {
    let mut dev = Dev::start(NOW)?;
    dev.submit("daily", "0 9 * * *", &json!({"calendars": []}))?;
    dev.advance("2089-03-02T12:00:00Z")?;
    let mut dev = dev.restart(NOW)?;
    dev.advance("2089-03-03T12:00:00Z")?;
    assert_eq!(
        dev.runs("daily")?,
        ["01", "02", "03"].map(|day| format!("03-{day}T09:00 succeeded"))
    );
    Ok(())
}

#[test]
fn retry_leaves_the_first_run_as_it_was() -> Result<()> {
    let mut cluster = Cluster::new(1)?;
    cluster.start_all()?;
    let mut worker = dtask();
    worker.args(["--server", &cluster.servers(), "work", "--allow-exec"]);
    let mut worker = spawn(worker, &cluster.folder().join("worker.log"))?;
    let node = Http::new(cluster.http_port(cluster.leader()?), None);
    let runs = || {
        cluster.until("the task has left memory", PATIENCE, |_| {
            let is_done = !node.get("/v1/tasks/once")?["finished_at"].is_null();
            Ok((is_done && node.get("/v1/cluster")?["history_lag"] == 0).then_some(()))
        })?;
        anyhow::Ok([
            node.get("/v1/tasks/once/runs")?["runs"][0].take(),
            node.get("/v1/tasks/once/runs/1")?,
        ])
    };
    let both = node.ok("POST /v1/tasks", &command("once", "false")).and_then(|_| {
        let before = runs()?;
        node.ok("POST /v1/tasks/once/retry", &json!({}))?;
        Ok((before, runs()?))
    });
    worker.kill().and_then(|()| worker.wait())?;
    let (before, after) = both?;
    ensure!(before[0]["started_at"].is_string() && before == after, "{before:?}, then {after:?}");
    Ok(())
}

#[test]
fn only_a_resume_reactivates_a_cancelled_schedule() -> Result<()> {
    let (dev, patch) = (Dev::start(NOW)?, "PATCH /v1/tasks/report");
    // No worker has this type, so the triggered run stays unfinished.
    dev.submit("report", "0 9 * * *", &json!({"calendars": [], "type": "unserved"}))?;
    dev.ok("POST /v1/tasks/report/cancel", &json!({}))?;
    dev.ok("POST /v1/tasks/report/trigger", &json!({}))?;
    dev.refused(patch, &json!({"cron_expr": "0 8 * * *"}), "TERMINAL", "cancelled")?;
    assert_eq!(dev.ok(patch, &json!({"priority": 1}))?["next_run_at"], Value::Null);
    dev.ok("POST /v1/tasks/report/resume", &json!({}))?;
    let edited = dev.ok(patch, &json!({"cron_expr": "0 8 * * *"}))?;
    assert_eq!(edited["next_run_at"], "2089-03-01T08:00:00Z");
    Ok(())
}

#[test]
fn bulk_cancel_starts_none_of_its_dependent_tasks() -> Result<()> {
    let mut dev = Dev::start(NOW)?;
    for (queue, by_id) in [("filtered", false), ("listed", true)] {
        let ids = Vec::from_iter((0..6).map(|number| format!("{queue}-{number}")));
        for (number, id) in ids.iter().enumerate() {
            let mut task = command(id, "true");
            task["queue"] = queue.into();
            match number.checked_sub(1) {
                Some(previous) => {
                    task["after_task"] = json!([ids[previous]]);
                    task["on_upstream_failure"] = "run".into();
                }
                None => task["type"] = "unserved".into(),
            }
            dev.ok("POST /v1/tasks", &task)?;
        }
        let (mut request, mut done) = match by_id {
            true => (json!({"ids": ids}), 0),
            false => (json!({"filter": {"queue": queue}, "page_size": 2}), 0),
        };
        while request["page_token"] != "" {
            let page = dev.ok("POST /v1/tasks/cancel", &request)?;
            done += page["done"].as_u64().context("a count")?;
            request["page_token"] = page["next_page_token"].clone();
            dev.advance("1s")?;
        }
        assert_eq!(done, 6, "{queue}");
        assert_eq!(dev.get(&format!("/v1/executions?queue={queue}"))?["executions"], json!([]));
    }
    Ok(())
}

#[test]
fn resent_page_of_a_bulk_action_counts_the_tasks_of_its_first_try() -> Result<()> {
    let mut dev = Dev::start(NOW)?;
    for number in 0..5 {
        dev.ok("POST /v1/tasks", &command(&format!("pay-{number}"), "false"))?;
    }
    dev.advance("1s")?;
    let mut request = json!({"filter": {"type": "exec"}, "dry_run": true});
    request["as_of"] = dev.ok("POST /v1/tasks/retry", &request)?["as_of"].take();
    (request["dry_run"], request["page_size"]) = (false.into(), 3.into());
    dev.ok("POST /v1/queues/default/pause", &json!({}))?;
    let first = dev.with("idempotency-key: once");
    request["page_token"] = first.ok("POST /v1/tasks/retry", &request)?["next_page_token"].take();
    for client in [first.clone(), first.with("idempotency-retry: true")] {
        assert_eq!(client.ok("POST /v1/tasks/retry", &request)?["done"], 2);
    }
    Ok(())
}
