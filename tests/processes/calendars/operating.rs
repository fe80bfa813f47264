//! Tests of `why`, `forecast`, `replay` and a restore on a cluster whose schedules have calendars.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dtask_tests::cluster::{Cluster, dtask};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

const PATIENCE: Duration = Duration::from_secs(60);
const DAY: SignedDuration = SignedDuration::from_hours(24);

/// Runs a command in the cluster's directory, and returns all of its output.
fn run(cluster: &Cluster, words: &str) -> Result<String> {
    let output = dtask()
        .args(["--server", &cluster.servers()])
        .args(words.split_whitespace())
        .current_dir(cluster.folder())
        .output()?;
    let text = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it)).concat();
    ensure!(output.status.success(), "`{words}`: {}: {text}", output.status);
    Ok(text)
}

fn expect(cluster: &Cluster, words: &str, parts: &[&str]) -> Result<String> {
    let text = run(cluster, words)?;
    ensure!(parts.iter().all(|part| text.contains(part)), "`{words}` lacks {parts:?}: {text}");
    Ok(text)
}

fn apply(cluster: &Cluster, documents: &Value) -> Result<()> {
    fs::write(cluster.folder().join("files.json"), documents.to_string())?;
    run(cluster, "apply -f files.json").map(drop)
}

fn schedule(id: &str, cron: &str, calendar: &str, on_closed: &str) -> Value {
    json!({"id": id, "cron_expr": cron, "type": "effect", "payload": 1, "calendars": [calendar],
           "on_closed": on_closed})
}

/// Waits until a task has more than `runs` runs, and returns it.
fn until_more_runs(cluster: &Cluster, id: &str, runs: u64) -> Result<Value> {
    cluster.until("the schedule fires", PATIENCE, |cluster| {
        let task = cluster.http(1, &format!("/v1/tasks/{id}"))?;
        Ok((task["runs_count"].as_u64() > Some(runs)).then_some(task))
    })
}

#[test]
fn closed_and_moved_runs_are_explained_forecast_replayed_and_restored() -> Result<()> {
    let mut cluster = Cluster::new(1)?;
    cluster.start_all()?;
    cluster.start_worker("w1", 4)?;
    cluster.until("the cluster has the newest level and a worker", PATIENCE, |cluster| {
        let is = |path, pointer, wanted: Value| {
            cluster.http(1, path).is_ok_and(|it| it.pointer(pointer) == Some(&wanted))
        };
        let is_ready = is("/v1/cluster", "/level", dtask_tests::LEVEL.into())
            && is("/v1/workers", "/workers/0/connected", true.into());
        Ok(is_ready.then_some(()))
    })?;

    // Tomorrow is closed, so its fire times in this minute join today's.
    let soon = Timestamp::now() + SignedDuration::from_secs(10);
    let holiday = json!({"date": (soon + DAY).strftime("%F").to_string(), "name": "Founding Day"});
    let bank = |dates: Value| json!({"calendar": "bank", "weekdays": ["mon-sun"], "dates": dates, "covers_until": "forever"});
    apply(&cluster, &bank(json!([holiday])))?;
    run(&cluster, "cluster backup old.dtask")?;
    let [from, until] = [soon - DAY, soon + DAY].map(|at| at.to_string());
    let window = json!({"from": from, "until": until, "name": "Sale; \"big\""});
    let freeze = json!({"calendar": "freeze", "weekdays": ["mon-sun"], "windows": [window]});
    let pay = schedule("pay", &soon.strftime("*/3 %M %H * * *").to_string(), "bank", "previous");
    apply(&cluster, &json!([freeze, pay, schedule("deploy", "* * * * * *", "freeze", "skip")]))?;
    until_more_runs(&cluster, "deploy", 0)?;
    let last_run = &until_more_runs(&cluster, "pay", 0)?["last_run"];
    let due: Timestamp = last_run["scheduled_for"].as_str().context("a time")?.parse()?;
    run(&cluster, "task pause pay")?;

    expect(&cluster, "why deploy", &["skipped (closed): calendar freeze: Sale, \"big\""])?;
    let original = format!("why pay --at {}", due + DAY);
    let moved = ["the fire time moved: run", "(calendar bank: Founding Day); 2 fire times share"];
    expect(&cluster, &original, &moved)?;

    run(&cluster, "cluster backup new.dtask")?;
    for start in ["", "--backup new.dtask"] {
        let gate = "forecast --for 1m --trials 1 --duration pay=1s --fail-on deploy:skipped>0";
        expect(&cluster, &format!("{gate} {start}"), &["closed fire times"])?;
    }

    let replay = format!("replay {}", cluster.data(1).display());
    run(&cluster, &replay)?;
    expect(&cluster, &format!("{replay} --task pay"), &["bank"])?;
    let trace = expect(&cluster, &format!("{replay} --trace"), &["moved_from=", "skip=closed"])?;
    ensure!(!trace.contains("Founding") && !trace.contains("Sale"), "{trace}");

    cluster.kill_all();
    fs::remove_dir_all(cluster.data(1))?;
    let (data, history) = (cluster.data(1), cluster.history());
    let restore = format!(
        "cluster restore old.dtask --data {} --history sqlite:{}",
        data.display(),
        history.display()
    );
    expect(&cluster, &restore, &["`set_calendar freeze`", "calendar freeze is not in the backup"])?;
    cluster.start_all()?;
    cluster.until("the node serves", PATIENCE, |it| Ok(it.http(1, "/v1/tasks/deploy").ok()))?;
    run(&cluster, "cluster resume")?;
    expect(&cluster, "why deploy", &["until you create calendar freeze"])?;
    let runs = until_more_runs(&cluster, "deploy", 0)?["runs_count"].as_u64().context("a count")?;
    apply(&cluster, &json!([freeze, bank(json!([]))]))?;
    until_more_runs(&cluster, "deploy", runs)?;

    // Tomorrow is open again, and its fire time has only shared today's run, so it returns.
    run(&cluster, "task resume pay")?;
    let fires = run(&cluster, "fires pay --page-size 100 -o json")?;
    let listed = [1, 2].map(|days| fires.contains(&(due + DAY * days).to_string()));
    ensure!(listed == [true, true], "{fires}");
    Ok(())
}
