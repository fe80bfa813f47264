//! Tests of the behaviour that docs/guides/workflows.md and docs/guides/failures.md describe.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;

use dtask_tests::cluster::ProcessOptions;
use dtask_tests::http::post;
use dtask_tests::{root, text};

use super::*;

/// Waits for the task's latest run to finish, and returns its status and reason, such as `failed
/// deadline`.
fn end_of(cluster: &Cluster, id: &str) -> Result<String> {
    cluster.until(&format!("{id} ends"), PATIENCE, |cluster| {
        let run = &get(cluster, 1, &format!("/v1/tasks/{id}"))?.body["last_run"];
        Ok(run["finished_at"].is_string().then(|| status_and_reason(run)))
    })
}

fn status_and_reason(it: &Value) -> String {
    ["status", "reason"].map(|field| it[field].as_str().unwrap_or_default()).join(" ").trim().into()
}

fn steps(cluster: &Cluster, id: &str) -> Result<Vec<Value>> {
    let graph = get(cluster, 1, &format!("/v1/tasks/{id}/graph"))?;
    graph.body["steps"].as_array().cloned().with_context(|| format!("{graph:?}"))
}

fn line(cluster: &Cluster, words: &str) -> Result<String> {
    ok(cluster, &words.split(' ').collect::<Vec<_>>())
}

#[test]
fn failed_workflow_cleans_up_and_is_retried_under_a_new_leader() -> Result<()> {
    let mut cluster = cluster(3)?;
    let [file, ready] =
        ["nightly.yaml", "ready"].map(|it| cluster.folder().join(it).display().to_string());
    let page = text(&root().join("docs/guides/workflows.md")).1;
    let yaml = page.split("```").nth(1).context("the page's example")?.trim_start_matches("yaml");
    // Whenever this test runs, the schedule does not fire by itself.
    std::fs::write(&file, yaml.replace("ready", &ready).replace("0 2 * * *", "0 0 2 1 1 * 2099"))?;
    ok(&cluster, &["apply", "-f", &file])?;
    std::fs::write(&file, line(&cluster, "export")?)?;
    ok(&cluster, &["apply", "-f", &file])?;
    ensure!(task(&cluster, "nightly")?["revision"] == 1, "the export matches the cluster");
    line(&cluster, "queue limit default --concurrency 1")?;
    line(&cluster, "task trigger nightly")?;
    ensure!(end_of(&cluster, "nightly")?.starts_with("failed step load"));
    ensure!(line(&cluster, "task steps nightly")?.contains("nightly~1~clean"));
    ensure!(!run_cli(&cluster, &["task", "retry", "nightly~1~load"])?.status.success());

    let leader = cluster.leader()?;
    cluster.kill(leader)?;
    cluster.start(leader)?;
    cluster.converged()?;
    std::fs::write(ready, "")?;
    line(&cluster, "task retry nightly")?;
    ensure!(end_of(&cluster, "nightly")? == "succeeded");
    let steps = steps(&cluster, "nightly")?;
    let ends: Vec<String> = steps.iter().map(status_and_reason).collect();
    ensure!(ends == ["succeeded taken_over", "succeeded", "skipped not_needed"], "{ends:?}");
    let load = steps[1]["task_id"].as_str().unwrap_or_default();
    ensure!(ok(&cluster, &["task", "logs", load])?.contains("42 rows"));
    let stuck = json!({"id": "stuck", "steps": [{"name": "a", "type": "nobodys"}]});
    post(&cluster, 1, "/v1/tasks", &stuck)?;
    cluster.until("a run that has not ended shows how its steps stand", PATIENCE, |cluster| {
        Ok((self::steps(cluster, "stuck")?[0]["status"] == "ready").then_some(()))
    })?;
    let cycle = json!({"steps": [{"name": "a", "type": "x", "after": ["a"]}]});
    ensure!(post(&cluster, 1, "/v1/tasks", &cycle)?.body["reason"] == "STEP_CYCLE");
    Ok(())
}

#[test]
fn dependencies_labels_and_deadlines_are_enforced() -> Result<()> {
    let hook = TcpListener::bind("127.0.0.1:0")?;
    let url = format!("http://{}/ops", hook.local_addr()?);
    let (tell, told) = std::sync::mpsc::channel();
    std::thread::spawn(move || -> Result<()> {
        let (mut caller, mut said, mut byte) = (hook.accept()?.0, String::new(), [0]);
        while !said.ends_with('}') {
            caller.read_exact(&mut byte)?;
            said.push(byte[0].into());
        }
        caller.write_all(b"HTTP/1.1 204 No Content\r\n\r\n")?;
        Ok(tell.send(said)?)
    });
    let mut cluster = cluster(1)?;
    let args = ["--label", "gpu=a100", "--allow-http", &url].map(Into::into).into();
    cluster.start_worker_at("big", 8, ProcessOptions { args, ..ProcessOptions::default() })?;
    line(&cluster, "submit --id first --require worker=w --wait -- echo 17 rows")?;
    line(&cluster, "submit --require gpu=a100 --slots 8 --wait -- true")?;
    line(&cluster, "submit --id all --broadcast --wait -- true")?;
    ensure!(steps(&cluster, "all")?.len() == 2);
    line(&cluster, "submit --id picky --require gpu=h100 -- true")?;
    ensure!(task(&cluster, "picky")?["wait"]["code"] == "no_worker_for_labels");
    line(&cluster, "submit --id behind --after-task picky -- true")?;
    ensure!(task(&cluster, "behind")?["wait"]["code"] == "dependency");
    line(&cluster, "task update picky --queue-timeout 1s")?;
    line(&cluster, &format!("submit --id slow --deadline 1s --notify failure={url} -- sleep 60"))?;
    for (id, end) in [
        ("picky", "failed queue_timeout"),
        ("behind", "skipped upstream"),
        ("slow", "failed deadline"),
    ] {
        ensure!(end_of(&cluster, id)? == end, "{}", task(&cluster, id)?);
    }
    ensure!(told.recv_timeout(PATIENCE)?.contains("slow: run 1 failed: deadline"));
    // By now `first` exists only in the history database.
    let last = [
        "submit",
        "--after-task",
        "first",
        "--wait",
        "--",
        "sh",
        "-c",
        "cat $DTASK_TASK_UPSTREAMS",
    ];
    ensure!(ok(&cluster, &last)?.contains("17 rows"));
    let unknown = post(&cluster, 1, "/v1/tasks", &json!({"type": "x", "after_task": ["nobody"]}))?;
    ensure!(unknown.body["reason"] == "UPSTREAM_UNKNOWN", "{unknown:?}");
    Ok(())
}

#[cfg(feature = "slow")]
mod slow {
    use std::time::Instant;

    use super::*;

    /// Runs fan-out and chain workflows of 100 steps, 1,000 of them with `DTASK_LONG`. Status requests
    /// measure the delay that a heartbeat would see.
    #[test]
    fn many_workflows_finish_without_a_leader_change() -> Result<()> {
        dtask_tests::exclusive::run_alone();
        let graphs = if std::env::var_os("DTASK_LONG").is_some() { 1_000 } else { 20 };
        let mut cluster = cluster(3)?;
        let args = ["--noop", "nothing"].map(Into::into).into();
        cluster.start_worker_at(
            "wide",
            1_000,
            ProcessOptions { args, ..ProcessOptions::default() },
        )?;
        line(&cluster, "cluster pause")?;
        let graph = |after: fn(u32) -> std::ops::Range<u32>| {
            let names = |step| after(step).map(|it| format!("s{it}")).collect::<Vec<_>>();
            let step =
                |it| json!({"name": format!("s{it}"), "type": "nothing", "after": names(it)});
            json!({"steps": (0..100).map(step).collect::<Vec<_>>()})
        };
        let fan = graph(|step| if step == 99 { 1..99 } else { 0..step.min(1) });
        let both = json!({"tasks": [fan, graph(|step| step.saturating_sub(1)..step)]});
        for _ in 0..graphs / 2 {
            post(&cluster, 1, "/v1/tasks/batch", &both)?;
        }
        let leader = cluster.leader()?;
        let term = cluster.http(leader, "/v1/cluster")?["term"].clone();
        line(&cluster, "cluster resume")?;
        let (begun, mut longest) = (Instant::now(), Duration::ZERO);
        loop {
            let asked = Instant::now();
            let view = cluster.http(leader, "/v1/cluster")?;
            longest = longest.max(asked.elapsed());
            ensure!(view["term"] == term && begun.elapsed() < 10 * PATIENCE, "{view}");
            if view["live_tasks"] == 0 {
                break;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        println!(
            "{graphs} graphs in {:.1?}; the leader answered within {longest:.1?}",
            begun.elapsed()
        );
        cluster.converged()?;
        let well = cluster.http(leader, "/v1/tasks?type=steps&status=succeeded&page_size=1000")?;
        ensure!(well["tasks"].as_array().map(Vec::len) == Some(graphs), "not all have succeeded");
        Ok(())
    }
}
