//! `dtask why` and its HTTP route on real processes.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use dtask_tests::cluster::{Cluster, ProcessOptions, binary, dtask};
use dtask_tests::http;
use dtask_tests::process::{free_port, run_cli};
use dtask_tests::releases::fixture::committed;
use dtask_tests::releases::{Layout, RELEASES, verify};
use serde_json::{Value, json};

const PATIENCE: Duration = Duration::from_secs(30);

/// Runs commands against a cluster, with the options that every command gets.
struct Cli {
    servers: String,
    options: Vec<String>,
}

impl Cli {
    fn new(cluster: &Cluster, options: &[&str]) -> Self {
        let options = options.iter().map(|it| (*it).to_owned()).collect();
        Self { servers: cluster.servers(), options }
    }

    /// Returns the exit status and the output. `line` is split at spaces, and `+` is a space.
    fn run(&self, line: &str) -> Result<(i32, String)> {
        let words: Vec<String> = line.split(' ').map(|word| word.replace('+', " ")).collect();
        let words: Vec<&str> = self.options.iter().chain(&words).map(String::as_str).collect();
        run_cli(&self.servers, &words)
    }

    fn ok(&self, line: &str) -> Result<String> {
        let (status, output) = self.run(line)?;
        ensure!(status == 0, "`dtask {line}` exited with {status}: {output}");
        Ok(output)
    }

    fn json(&self, line: &str) -> Result<Value> {
        let output = self.ok(&format!("-o json {line}"))?;
        // A note about a slow request may follow the document.
        Ok(serde_json::Deserializer::from_str(&output)
            .into_iter()
            .next()
            .context("no output")??)
    }

    /// Repeats a command until its JSON satisfies `is_ready`.
    fn until(&self, line: &str, is_ready: impl Fn(&Value) -> bool) -> Result<Value> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let output = self.json(line)?;
            if is_ready(&output) {
                return Ok(output);
            }
            ensure!(Instant::now() < deadline, "`dtask {line}` still prints {output:#}");
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}

fn start(nodes: usize, history: Option<&str>) -> Result<Cluster> {
    let mut cluster = Cluster::new(nodes)?;
    history.into_iter().for_each(|url| cluster.set_history_url(url.to_owned()));
    cluster.start_all()?;
    cluster.leader()?;
    Ok(cluster)
}

/// The first span with this code, or null.
fn span<'a>(answer: &'a Value, code: &str) -> &'a Value {
    let mut spans = answer["spans"].as_array().into_iter().flatten();
    spans.find(|span| span["code"] == code).unwrap_or(&Value::Null)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Checks that the spans of a finished run cover its due time to its end, without holes.
fn check_coverage(answer: &Value) -> Result<()> {
    let mut reached = &answer["run"]["scheduled_for"];
    for span in answer["spans"].as_array().context("no spans")? {
        ensure!(span["from"] == *reached, "a hole or overlap at {reached}: {answer:#}");
        reached = &span["to"];
    }
    ensure!(*reached == answer["run"]["finished_at"], "the spans end early: {answer:#}");
    Ok(())
}

#[test]
fn wait_for_slots_names_the_tasks_that_held_them() -> Result<()> {
    check_wait_for_slots(start(3, None)?)
}

fn check_wait_for_slots(mut cluster: Cluster) -> Result<()> {
    cluster.start_worker("w1", 3)?;
    let mut cli = Cli::new(&cluster, &[]);
    cli.servers = cluster.address(cluster.follower()?);
    for (id, slots) in [("reindex", 2), ("export", 1)] {
        cli.ok(&format!("submit --id {id} --slots {slots} -- sleep 600"))?;
        cli.until(&format!("task get {id}"), |task| task["status"] == "running")?;
    }
    cli.ok("submit --id report -- true")?;
    let holders = json!(["reindex", "export"]);
    let waiting = cli.until("why report", |it| span(it, "no_free_slot")["tasks"] == holders)?;
    ensure!(waiting["run"]["status"] == "ready", "{waiting:#}");

    cli.ok("task cancel export")?;
    cli.ok("task wait report")?;
    let finished = cli.json("why report --run 1")?;
    check_coverage(&finished)?;
    ensure!(span(&finished, "no_free_slot")["tasks"] == holders, "{finished:#}");
    ensure!(text(&span(&finished, "running")["message"]).contains("w1"), "{finished:#}");
    ensure!(finished["partial"] == false, "{finished:#}");

    // Once the task has left memory, every node gives the same answer from the database alone.
    cluster.converged()?;
    for node in cluster.ids() {
        let stored = http::get(&cluster, node, "/v1/tasks/report/why")?.body;
        ensure!(stored == finished, "node {node}: {stored:#}\nbefore: {finished:#}");
    }
    let table = cli.ok("why report")?;
    let row = table.lines().find(|row| row.contains("  no_free_slot  ")).unwrap_or_default();
    ensure!(row.contains("3 of 3") && row.contains("reindex"), "{table}");
    Ok(())
}

/// The leader samples no key that has room. Such a wait is `key_limit` all the same, as in 0.3.0.
#[test]
fn delayed_run_behind_a_queued_run_of_its_key_waited_for_the_key() -> Result<()> {
    let mut cluster = start(1, None)?;
    let cli = Cli::new(&cluster, &[]);
    cli.ok("submit --id first --key customer -- true")?;
    cli.ok("submit --id second --key customer --in 1s -- true")?;
    cli.until("task get second", |task| task["wait"]["code"] == "key_limit")?;
    // A shorter wait could be the leader's own delay.
    std::thread::sleep(Duration::from_secs(3));
    cluster.start_worker("w1", 1)?;
    cli.ok("task wait second")?;
    let answer = cli.json("why second")?;
    check_coverage(&answer)?;
    ensure!(text(&span(&answer, "key_limit")["message"]).contains("customer"), "{answer:#}");
    Ok(())
}

/// Another task is overdue from the start of the outage, so only the run's own time can tell.
#[test]
fn outage_explains_a_retry_only_from_the_end_of_its_backoff() -> Result<()> {
    let mut cluster = start(1, None)?;
    cluster.start_worker("w1", 2)?;
    let cli = Cli::new(&cluster, &[]);
    cli.until("cluster status", |status| status["level"] == dtask_tests::LEVEL)?;
    cli.ok("submit --id retried --max-retries 1 --backoff-base 8s -- false")?;
    let retry = cli.until("task get retried", |task| task["wait"]["code"] == "backoff")?;
    cli.ok("submit --id early --in 1s -- true")?;
    cluster.kill(1)?;
    std::thread::sleep(Duration::from_secs(10));
    cluster.start(1)?;
    cluster.leader()?;
    let answer =
        cli.until("why retried", |it| it["run"]["status"] == "failed" && it["partial"] == false)?;
    check_coverage(&answer)?;
    let (backoff, outage) = (span(&answer, "backoff"), span(&answer, "no_leader"));
    ensure!(backoff["to"] == retry["wait"]["until"], "{retry:#} {answer:#}");
    ensure!(outage["from"] == backoff["to"] && outage["possible"] == json!([]), "{answer:#}");
    Ok(())
}

/// With a key, only the computed due time tells the jitter from a wait for that key.
#[test]
fn jitter_of_a_run_with_a_key_is_computed() -> Result<()> {
    let mut cluster = start(1, None)?;
    cluster.start_worker("w1", 1)?;
    let cli = Cli::new(&cluster, &[]);
    let options = "--every 1s --jitter 3s --overlap allow --key customer --max-runs 4";
    cli.ok(&format!("submit --id spread {options} -- true"))?;
    cli.until("task get spread", |task| task["finished_at"].is_string())?;
    for run in 1..=4 {
        let answer = cli.until(&format!("why spread --run {run}"), |it| it["partial"] == false)?;
        ensure!(answer["spans"][0]["code"] == "not_due", "{answer:#}");
    }
    Ok(())
}

/// The waits run side by side, in separate queues.
#[test]
fn explanations_name_the_true_holder_priority_key_label_worker_and_step() -> Result<()> {
    let mut cluster = start(1, None)?;
    cluster.start_worker("w1", 8)?;
    let cli = Cli::new(&cluster, &[]);
    cli.until("cluster status", |status| status["level"] == dtask_tests::LEVEL)?;
    let says = |id: &str, code: &str, words: &str| {
        cli.until(&format!("why {id}"), |answer| {
            let mut spans = answer["spans"].as_array().into_iter().flatten();
            spans.any(|it| it["code"] == code && text(&it["message"]).contains(words))
        })
    };
    let file = cluster.folder().join("etl.json");
    let step =
        json!({"name": "load", "queue": "held", "type": "exec", "payload": {"argv": ["true"]}});
    std::fs::write(&file, json!({"id": "etl", "steps": [step]}).to_string())?;
    cli.ok("queue pause held")?;
    cli.ok(&format!("submit -f {}", file.display()))?;
    cli.ok("queue limit one --concurrency 1")?;
    for line in [
        "--id early --queue one -- sleep 3",
        "--id long --queue one --priority 9 -- sleep 600",
        "--id urgent --queue one --priority 9 -- true",
        "--id holder --key customer -- sleep 600",
        "--id keyed --key customer -- true",
        "--id train --require gpu=a100 -- true",
    ] {
        cli.ok(&format!("submit {line}"))?;
    }
    cli.ok("task wait early")?;
    cli.ok("submit --id late --queue one -- true")?;

    let answer = says("late", "queue_limit", "limit of 1: long 1; runs with priority 9")?;
    ensure!(!answer.to_string().contains("early"), "{answer:#}");
    says("keyed", "key_limit", "key customer was at its limit: holder 1")?;
    says("train", "no_worker_for_labels", "gpu=a100")?;
    says("etl", "paused_queue", "step load: queue held was paused")?;
    cli.ok("queue resume held")?;
    cli.ok("task wait etl")?;
    let answer = says("etl", "paused_queue", "step load")?;
    ensure!(text(&answer["summary"]).contains("step load waited"), "{answer:#}");
    check_coverage(&answer)?;

    cluster.kill_worker(1)?;
    cli.ok("submit --id orphan -- true")?;
    says("orphan", "no_worker_for_type", "worker w1 was not responding").map(drop)
}

#[test]
fn scoped_token_sees_causes_but_no_actors_or_other_tasks() -> Result<()> {
    let mut cluster = Cluster::new(1)?;
    let file = |name: &str| cluster.folder().join(name).display().to_string();
    let [key, worker, ops, team, shop] = ["key", "worker", "ops", "team", "shop"].map(file);
    ensure!(dtask().args(["cluster", "key", &key]).output()?.status.success(), "no key was made");
    cluster.options(1).args = vec!["--cluster-key".to_owned(), key.clone()];
    cluster.start_all()?;
    let admin = Cli::new(&cluster, &["--cluster-key", &key]);
    admin.ok(&format!("token create w1 --role worker --type * --out {worker}"))?;
    let args = vec!["--access".to_owned(), worker];
    cluster.start_worker_at("w1", 1, ProcessOptions { args, ..ProcessOptions::default() })?;
    admin.ok(&format!("token create night-shift --role operate --out {ops}"))?;
    admin.ok(&format!("token create team --role read --queue shop/reports --out {team}"))?;
    admin.ok(&format!("token create shop --role read --namespace shop --out {shop}"))?;
    admin.ok("submit --id payroll -- sleep 600")?;
    admin.until("task get payroll", |task| task["status"] == "running")?;

    let ops = Cli::new(&cluster, &["--access", &ops, "--namespace", "shop"]);
    ops.ok("queue pause reports --note db+upgrade")?;
    admin.ok("--namespace shop submit --id report --queue reports -- true")?;
    let paused =
        ops.until("why report", |it| span(it, "paused_queue")["actor"] == "night-shift")?;
    ensure!(text(&span(&paused, "paused_queue")["message"]).contains("db upgrade"), "{paused:#}");
    ops.ok("queue resume reports")?;
    ops.until("why report", |it| span(it, "no_free_slot")["tasks"] == json!(["payroll"]))?;

    for access in [team, shop] {
        let scoped = Cli::new(&cluster, &["--access", &access, "--namespace", "shop"]);
        let answer = scoped.json("why report")?;
        ensure!(answer["task_id"] == "report" && answer["run"]["task_id"] == "report", "{answer}");
        for code in ["paused_queue", "no_free_slot"] {
            ensure!(span(&answer, code).is_object(), "no {code} in {answer:#}");
        }
        for hidden in ["night-shift", "payroll", "shop/"] {
            ensure!(!answer.to_string().contains(hidden), "{hidden} is in {answer:#}");
        }
    }
    Ok(())
}

#[test]
fn overlap_skip_names_the_unfinished_run() -> Result<()> {
    let mut cluster = start(1, None)?;
    cluster.start_worker("w1", 1)?;
    let cli = Cli::new(&cluster, &[]);
    cli.ok("submit --id sync --every 1s --overlap skip -- sleep 600")?;
    cli.until("task get sync", |task| task["runs_count"].as_u64() >= Some(2))?;
    let answer = cli.json("why sync --run 2")?;
    let summary = text(&answer["summary"]);
    ensure!(answer["run"]["status"] == "skipped", "{answer:#}");
    ensure!(summary.contains("overlap") && summary.contains("run 1 "), "{summary}");
    Ok(())
}

/// `dtask dev` with a manual clock, so that days pass in no time.
#[test]
fn missing_run_is_explained_by_the_edit_that_removed_its_fire_time() -> Result<()> {
    let (folder, grpc) = (tempfile::tempdir()?, format!("127.0.0.1:{}", free_port()?));
    let mut dev = dtask()
        .args(["dev", "--clock", "2026-01-05T00:00:00Z", "--grpc", &grpc, "--http"])
        .arg(format!("127.0.0.1:{}", free_port()?))
        .arg("--dir")
        .arg(folder.path().join("data"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()?;
    // The process exits when its standard input is closed, also if this test fails.
    let mut clock = dev.stdin.take().context("no pipe")?;
    let mut replies = BufReader::new(dev.stdout.take().context("no pipe")?).lines();
    let mut advance_to = |time: &str| {
        writeln!(clock, "{time}")?;
        let mut replies = replies.by_ref().map_while(Result::ok);
        replies.find(|line| *line == format!("clock {time}")).context("the clock did not advance")
    };
    let cli = Cli { servers: grpc, options: Vec::new() };
    advance_to("2026-01-05T00:00:00Z")?;
    ensure!(cli.json("worker list")?["workers"][0].is_object(), "the clock moved without a worker");
    cli.ok("submit --id report --cron 30+2+*+*+* --timezone Europe/Paris -- true")?;
    advance_to("2026-01-06T15:00:00Z")?;
    cli.ok("task update report --cron 0+4+*+*+*")?;
    advance_to("2026-01-08T12:00:00Z")?;
    // The node may still be creating its history database.
    cli.until("why report", |answer| answer["partial"] == false)?;

    for (at, run) in [
        ("2026-01-06T02:30", json!(2)),
        ("2026-01-06T01:30:00Z", json!(2)),
        ("2026-01-05T20:30[America/New_York]", json!(2)),
        ("2026-01-06T04:00", Value::Null),
        ("2026-01-07T04:00", json!(3)),
        ("-9h", json!(4)),
    ] {
        let answer = cli.json(&format!("why report --at {at}"))?;
        ensure!(answer["run"]["run"] == run, "at {at}: {answer:#}");
    }
    let summary = cli.ok("why report --at 2026-01-07T02:30")?;
    ensure!(summary.contains("30 2 * * *") && summary.contains("0 4 * * *"), "{summary}");
    ensure!(cli.run("why report --at 2026-01-09T04:00")?.0 == 2, "the manual clock was ignored");
    drop(clock);
    ensure!(dev.wait()?.success(), "`dtask dev` failed");
    Ok(())
}

#[test]
fn wrong_questions_are_refused_and_no_database_is_partial() -> Result<()> {
    let cluster = start(1, Some("none"))?;
    let cli = Cli::new(&cluster, &[]);
    cli.ok("submit resize --id photo")?;
    for (query, status, words) in [
        ("nothing/why", 404, "\"nothing\" not found"),
        ("photo/why?run=2", 404, "its latest run is 1"),
        ("photo/why?run=0", 404, "has no run 0"),
        ("photo/why?at=2999-01-01T00:00", 400, "dtask fires"),
        ("photo/why?at=%2B1h", 400, "in the future"),
        ("photo/why?at=yesterday", 400, "\"yesterday\" is not a time"),
        ("photo/why?at=9999-12-31T23:59", 400, "outside the supported date range"),
        ("photo/why?at=2h", 400, "use -2h"),
        ("photo/why?at=2020-01-01T00:00%5BMars/Olympus%5D", 400, "Mars/Olympus"),
        ("photo/why?at=now&run=1", 400, "cannot be combined"),
    ] {
        let response = http::get(&cluster, 1, &format!("/v1/tasks/{query}"))?;
        let said = format!("{} {}", text(&response.body["detail"]), response.body["errors"]);
        ensure!(response.status == status && said.contains(words), "{query}: {response:?}");
    }
    for (line, status) in [("why nothing", 3), ("why photo --at 2999-01-01", 2)] {
        let (exit, output) = cli.run(line)?;
        ensure!(exit == status, "`dtask {line}` exited with {exit}: {output}");
    }
    let answer = cli.json("why photo --at now")?;
    ensure!(answer["partial"] == true && answer["run"]["run"] == 1, "{answer:#}");
    let table = cli.ok("why photo")?;
    ensure!(
        table.contains("is waiting for a worker") && table.contains("may be incomplete"),
        "{table}"
    );
    Ok(())
}

#[test]
fn runs_of_earlier_releases_are_explained() -> Result<()> {
    RELEASES.into_iter().try_for_each(|release| {
        let archive = committed(release, Layout::Dev);
        verify::explanations(Layout::Dev, &archive, &binary("dtask")).context(release)
    })
}

#[cfg(feature = "services")]
mod services {
    use dtask_tests::postgres::Postgres;

    use super::*;

    #[test]
    fn waits_pauses_and_edits_are_explained_from_postgres() -> Result<()> {
        let server = Postgres::start()?;
        check_wait_for_slots(start(3, Some(&server.url()))?)?;

        let mut cluster = start(1, Some(&server.create_database("edits")?))?;
        cluster.start_worker("w1", 1)?;
        let cli = Cli::new(&cluster, &[]);
        cli.until("cluster status", |status| status["level"] == dtask_tests::LEVEL)?;
        cli.ok("queue pause reports --note db+upgrade")?;
        cli.ok("submit --id report --queue reports --every 2s --max-runs 1 -- true")?;
        cli.until("task get report", |task| task["runs_count"] == 1)?;
        std::thread::sleep(Duration::from_millis(1_500));
        cli.ok("queue resume reports")?;
        cli.ok("task wait report")?;
        let answer = cli.json("why report")?;
        check_coverage(&answer)?;
        ensure!(
            text(&span(&answer, "paused_queue")["message"]).contains("db upgrade"),
            "{answer:#}"
        );

        cli.ok("submit --id digest --cron 0+0+29+2+* -- true")?;
        let before = jiff::Timestamp::now();
        cli.ok("task update digest --every 100d")?;
        let summary = cli.ok(&format!("why digest --at {before}"))?;
        ensure!(summary.contains("0 0 29 2 *"), "{summary}");
        Ok(())
    }
}
