//! Tests of `dtask forecast` with a real node: learning a model, starting from a backup, and
//! back-tests against what real workers did.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dtask_tests::cluster::{Cluster, dtask};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

const PATIENCE: Duration = Duration::from_secs(120);

fn start(slots: usize) -> Result<Cluster> {
    let mut cluster = Cluster::new(1)?;
    cluster.start_all()?;
    cluster.leader()?;
    cluster.start_worker("w1", slots)?;
    cluster.until("the worker connects", PATIENCE, |cluster| {
        Ok(cluster.http(1, "/v1/workers").ok().filter(|it| it["workers"][0]["connected"] == true))
    })?;
    Ok(cluster)
}

/// Runs a command in the cluster's directory, checks its exit status and returns its output.
fn run(cluster: &Cluster, words: &str, code: i32) -> Result<String> {
    let output = dtask()
        .args(["--server", &cluster.servers()])
        .args(words.split_whitespace())
        .current_dir(cluster.folder())
        .output()?;
    let [out, error] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    ensure!(output.status.code() == Some(code), "`{words}`: {}: {out}{error}", output.status);
    Ok(out.into_owned())
}

fn run_json(cluster: &Cluster, words: &str) -> Result<Value> {
    Ok(serde_json::from_str(&run(cluster, &format!("{words} -o json"), 0)?)?)
}

fn apply(cluster: &Cluster, tasks: &Value) -> Result<()> {
    fs::write(cluster.folder().join("tasks.json"), tasks.to_string())?;
    run(cluster, "apply -f tasks.json", 0).map(drop)
}

fn shell(line: &str) -> Value {
    json!({"argv": ["sh", "-c", line]})
}

fn number(value: &Value) -> Result<f64> {
    value.as_f64().with_context(|| format!("{value} is not a number"))
}

fn time(value: &Value) -> Result<Timestamp> {
    Ok(value.as_str().context("a time")?.parse()?)
}

#[test]
fn model_is_learned_from_a_cluster_without_its_free_text() -> Result<()> {
    let cluster = start(1)?;
    let marked = |line: &str| shell(&format!("echo MARKER; echo MARKER >&2; {line}"));
    let reindex = json!({
        "id": "reindex", "name": "MARKER", "cron_expr": "0 2 1 1 *", "key": "MARKER",
        "tags": {"MARKER": "MARKER"}, "notify": {"missed": "https://MARKER.invalid/"},
        "steps": [{"name": "scan", "type": "exec", "payload": marked("sleep 0.3")}],
    });
    let report = |cron: &str| json!({"id": "report", "cron_expr": cron, "type": "exec", "payload": marked("true")});
    let one_off = json!({
        "id": "MARKER", "type": "exec", "queue": "mail", "key": "MARKER", "no_retry_exit": [3],
        "payload": marked("exit 3"),
    });
    apply(&cluster, &json!([reindex, report("0 5 1 1 *"), one_off]))?;
    run(&cluster, "queue pause idle --note MARKER", 0)?;
    for task in ["reindex", "report"] {
        run(&cluster, &format!("task trigger {task}"), 0)?;
        run(&cluster, &format!("task wait {task} --run 1"), 0)?;
    }
    run(&cluster, "task wait MARKER", 1)?;

    let week = "forecast --from 2047-01-01T00:00:00Z --trials 1";
    let learned = run_json(&cluster, &format!("{week} --save-model model.yaml"))?;
    let model = fs::read_to_string(cluster.folder().join("model.yaml"))?;
    ensure!(!model.contains("MARKER"), "{model}");
    ensure!(model.contains("\"reindex~scan\": [") && model.contains("/fatal]"), "{model}");
    let tasks = &learned["forecast"]["tasks"];
    ensure!(tasks["*exec"]["failed"]["median"] == 1, "the one-off task returns each week: {tasks}");
    ensure!(tasks["reindex~scan"]["runs"]["median"] == 1 && learned["schedules"] == 2, "{tasks}");
    ensure!(run_json(&cluster, &format!("{week} --model model.yaml"))? == learned);

    // The cluster is seconds old, so the one-off tasks of a week are unknown, also to its model.
    for source in ["", "--model model.yaml"] {
        run(&cluster, &format!("forecast --for 1h --fail-on late>1h {source}"), 2)?;
    }
    std::thread::sleep(Duration::from_secs(1));

    // The step took at least 300 ms, so it takes at least 5 minutes here and blocks the report.
    let gate = "forecast --from 2047-01-01T01:59:00Z --for 4h --trials 1 --slower 1000 \
                --history 1s --fail-on report:late>3m -f report.json";
    for (cron, code) in [("0 5 1 1 *", 0), ("1 2 1 1 *", 1)] {
        fs::write(cluster.folder().join("report.json"), report(cron).to_string())?;
        run(&cluster, gate, code)?;
    }

    // A namespace shows all workers, but not all of their load.
    for (namespace, code) in [("", 0), ("--namespace shop", 2)] {
        let gate = format!("forecast --for 1m --history 1s --fail-on late>1h {namespace}");
        run(&cluster, &gate, code)?;
    }
    run(&cluster, "forecast --for 1m --namespace shop", 0)?;

    // Only a backup has the runs that are waiting now.
    run(&cluster, "submit --id held --queue idle -- true", 0)?;
    run(&cluster, "cluster pause", 0)?;
    run(&cluster, "cluster backup now.dtask", 0)?;
    let depth = |options: &str| -> Result<Value> {
        let report = run_json(&cluster, &format!("forecast --for 1h --trials 1 {options}"))?;
        Ok(report["forecast"]["queues"]["idle"]["peak_depth"]["median"].clone())
    };
    ensure!(depth("--backup now.dtask --model model.yaml -f report.json")? == 1);
    ensure!(depth("--model model.yaml")?.is_null());
    Ok(())
}

#[test]
fn unchanged_tasks_outside_the_model_are_not_changes() -> Result<()> {
    let cluster = start(1)?;
    let task = |id: &str| json!({"id": id, "type": "exec", "key": "k", "payload": shell("true")});
    let (mut ended, mut later) = (task("ended"), task("later"));
    (ended["every"], ended["max_runs"]) = ("1s".into(), 1.into());
    later["at"] = "2047-01-01T00:00:00Z".into();
    apply(&cluster, &json!([ended, later]))?;
    cluster.until("the schedule ends", PATIENCE, |cluster| {
        Ok(run_json(cluster, "task get ended")?["finished_at"].is_string().then_some(()))
    })?;
    let forecast = "forecast --for 1h --trials 1 -f tasks.json";
    let report = run_json(&cluster, forecast)?;
    ensure!(report["changes"] == json!([]), "{report:#}");

    // `apply` refuses to change a schedule that has ended, even if only its payload differs.
    ended["payload"] = shell("false");
    fs::write(cluster.folder().join("tasks.json"), ended.to_string())?;
    run(&cluster, forecast, 2).map(drop)
}

#[test]
fn backtest_warns_of_an_outage() -> Result<()> {
    let mut cluster = start(1)?;
    let from = Timestamp::now();
    run(&cluster, "submit --id report --in 3s -- true", 0)?;
    cluster.kill(1)?;
    std::thread::sleep(Duration::from_secs(5));
    cluster.start(1)?;
    cluster.leader()?;
    run(&cluster, "task wait report", 0)?;
    let to = Timestamp::now();
    let span = format!("{}ms", to.duration_since(from).as_millis());
    let output = dtask()
        .args(["--server", &cluster.servers(), "forecast", "--backtest", &span])
        .args(["--from", &from.to_string()])
        .output()?;
    let notes = String::from_utf8(output.stderr)?;
    ensure!(output.status.success() && notes.contains("had no leader"), "{notes}");
    Ok(())
}

/// Back-tests the period from `from` to `to`, after the runs in it have started.
fn backtest(cluster: &Cluster, from: Timestamp, to: Timestamp) -> Result<Value> {
    let span = to.duration_since(from).as_millis();
    let command = format!("forecast --from {from} --backtest {span}ms");
    println!("$ dtask {command}\n{}", run(cluster, &command, 0)?);
    let report = run_json(cluster, &command)?;
    let peak = |side: &str| number(&report[side]["peak_slots"]);
    ensure!((peak("replayed")? - peak("actual")?).abs() <= 1.0, "{report:#}");
    Ok(report)
}

fn total_wait(report: &Value, side: &str) -> Result<f64> {
    number(&report[side]["total"]["total_wait_ms"])
}

/// One task takes every slot for 3 seconds, while one-off tasks and a schedule wait for it.
#[test]
fn backtest_with_actual_durations_matches_real_processes() -> Result<()> {
    let cluster = start(200)?;
    let task = |id: &str| json!({"id": id, "type": "exec", "payload": shell("true")});
    let mut tick = task("tick");
    (tick["every"], tick["overlap"]) = ("1s".into(), "allow".into());
    apply(&cluster, &tick)?;
    let from = Timestamp::now();
    let mut hog = task("hog");
    (hog["slots"], hog["priority"], hog["payload"]) = (200.into(), 9.into(), shell("sleep 3"));
    apply(&cluster, &hog)?;
    apply(&cluster, &json!([task("a"), task("b"), task("c")]))?;
    for id in ["hog", "a", "b", "c"] {
        run(&cluster, &format!("task wait {id}"), 0)?;
    }
    let to = Timestamp::now();
    let report = backtest(&cluster, from, to)?;
    ensure!(report["not_scored"] == json!([]), "{report:#}");
    ensure!(report["replayed"]["tasks"]["*exec"]["started"] == 4, "{report:#}");

    // The engine has no commit latency, and on a slow machine that can exceed 2% of these waits. So
    // it is measured: the delay of the blocking task, and of each other run after it could start.
    let executions = run_json(&cluster, "executions --page-size 1000")?;
    let executions = executions["executions"].as_array().context("a list")?;
    let hog = executions.iter().find(|it| it["task_id"] == "hog").context("it has run")?;
    let (opened, finished) = (time(&hog["opened_at"])?, time(&hog["finished_at"])?);
    let hog_delay = time(&hog["started_at"])?.duration_since(time(&hog["scheduled_for"])?);
    let mut latency = SignedDuration::ZERO;
    for execution in executions {
        let (due, began) = (time(&execution["scheduled_for"])?, time(&execution["opened_at"])?);
        if (from..to).contains(&due) {
            let free = if began > opened { due.max(finished) } else { due };
            latency += hog_delay + began.duration_since(free).abs();
        }
    }
    let (actual, replayed) = (total_wait(&report, "actual")?, total_wait(&report, "replayed")?);
    println!("total wait: {actual} ms, replayed: {replayed} ms, latency: {latency:#}");
    let tolerance = 0.02 * actual + latency.as_millis_f64();
    ensure!((replayed - actual).abs() <= tolerance, "{report:#}");
    if std::env::var_os("DTASK_LONG").is_some() { backtest_varying_durations() } else { Ok(()) }
}

/// Every 15 seconds, 6 schedules compete for 2 slots. Their attempts take 1 to 4 seconds at random.
/// The back-test learns from 8 rounds and forecasts the next 8.
fn backtest_varying_durations() -> Result<()> {
    let cluster = start(2)?;
    let round = SignedDuration::from_secs(15);
    let payload = shell(r#"n=$(shuf -i 100-400 -n 1); sleep "$((n / 100)).${n#?}""#);
    let schedule = |priority| {
        json!({
            "id": format!("job{priority}"), "cron_expr": "*/15 * * * * *", "priority": priority,
            "type": "exec", "payload": payload,
        })
    };
    apply(&cluster, &(1..=6).map(schedule).collect())?;
    // The period starts just before a round, when the cluster is idle.
    let from = Timestamp::from_second(Timestamp::now().as_second() / 15 * 15 - 1)? + round * 9;
    let to = from + round * 8;
    cluster.until("the period has passed", PATIENCE * 3, |_| {
        Ok((Timestamp::now() > to).then_some(()))
    })?;
    let report = backtest(&cluster, from, to)?;
    let (actual, replayed) = (total_wait(&report, "actual")?, total_wait(&report, "replayed")?);
    ensure!(actual > 50_000.0 && (replayed - actual).abs() <= 0.02 * actual, "{report:#}");
    Ok(())
}
