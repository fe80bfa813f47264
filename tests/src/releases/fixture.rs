//! Makes the binary of an earlier release write a data directory, and packs it as an archive.
//!
//! The nodes are killed with running attempts, pending retries and schedules, and with changes that
//! history does not have yet. The nodes of a cluster have different snapshots and log tails. The
//! archive also records what the same release answers after a restart on that data.

use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use dtask_core::log::KEPT_DIRECTORY;
use dtask_core::member::{LEVEL_2, LEVEL_3, LEVEL_4};
use rustix::process::Signal;
use serde_json::{Map, Value};

use super::clock::Clock;
use super::deployment::Deployment;
use super::{A33E213, Layout, V0_4_0_HELD, level_3, level_4, level_of};
use crate::process::run;

/// The recorded answers: a JSON object from the path of a `GET` request to its body.
pub(super) const ANSWERS: &str = "data/answers.json";
/// The dump of the PostgreSQL history database.
pub(super) const DUMP: &str = "data/history.dump";
/// The backup, in releases that had them.
pub(super) const BACKUP: &str = "data/backup.dtask";
/// A submit that the verification repeats.
pub(super) const LATER: &str = "submit --id later --at 2099-01-01T00:00:00Z -- echo later";
/// The trace of the task `traced`.
pub(super) const TRACE_ID: &str = "0123456789abcdef0123456789abcdef";

/// Makes a node take a snapshot at once.
const SNAPSHOT_NOW: &[&str] = &["--snapshot-log-bytes-min", "1"];

/// The path of a committed archive.
pub fn committed(release: &str, layout: Layout) -> PathBuf {
    crate::root().join(format!("tests/releases/{release}/{}.tar.gz", layout.name()))
}

/// Runs the workload with `dtask`, the binary of `release`, and writes the result to `archive`.
pub fn generate(release: &str, dtask: &Path, layout: Layout, archive: &Path) -> Result<()> {
    let mut site = Deployment::new(layout)?;
    let postgres = layout.has_postgres().then(|| site.start_postgres()).transpose()?;
    let level = level_of(release);
    site.max_level = (release == V0_4_0_HELD).then_some(level);
    let clock =
        (level >= LEVEL_3).then(|| Clock::install(&mut site, level_3::START)).transpose()?;
    site.start_all(dtask, &[])?;
    if level >= LEVEL_2 {
        site.until_level(level)?;
    }
    if let Some(clock) = &clock {
        level_3::write(&mut site, dtask, clock)?;
        if level >= LEVEL_4 {
            level_4::write(&mut site, dtask, clock)?;
        }
    }
    site.start_worker("worker", dtask, "work")?;
    finished_work(&site, dtask)?;
    if release != A33E213 {
        features_of_e756e8d6(&site, dtask)?;
    }
    if level >= LEVEL_2 {
        features_of_dc315614(&site, dtask)?;
    }
    if level >= LEVEL_3 {
        // Otherwise runs would be deleted or started after 3000 days.
        site.cli(dtask, "cluster settings --retain forever")?;
        site.cli(dtask, "task pause backoff manual")?;
        // An attempt that is open in the archive would block the schedule until its lease expires.
        site.cli(dtask, "task update tick --queue pending")?;
    }
    interrupt_repeatedly(&mut site, dtask)?;
    site.converge()?;
    if release != A33E213 {
        site.cli(dtask, &format!("cluster backup {BACKUP}"))?;
    }

    // From here on the nodes get a database that never answers, so history falls behind.
    let silent = TcpListener::bind("127.0.0.1:0")?;
    let unavailable = format!("postgres://dtask@{}/dtask", silent.local_addr()?);
    let history = std::mem::replace(&mut site.history, unavailable);
    if layout != Layout::Dev {
        take_snapshot(&mut site, dtask, layout.nodes().min(2))?;
        site.ids().try_for_each(|id| site.kill(id))?;
        site.start_all(dtask, &[])?;
    }
    unfinished_work(&site, dtask, release)?;
    if level >= LEVEL_3 {
        level_3::write_unstored(&site, dtask)?;
    }
    if layout.nodes() > 1 {
        take_snapshot(&mut site, dtask, 1)?;
        ensure!(!has_snapshot(&site.data(3))?, "node 3 must keep its whole log");
        site.kill(2)?;
    }
    let leader = site.leader()?;
    site.cli(dtask, "submit --id last --queue pending -- echo last")?;
    if layout.nodes() > 1 {
        // Without its only follower the leader appends an entry that it cannot commit.
        site.kill(if leader == 1 { 3 } else { 1 })?;
        site.append_uncommitted(leader)?;
    }
    site.kill(leader)?;
    site.stop("worker", Signal::KILL)?;
    if level >= LEVEL_2 && layout != Layout::Dev {
        let kept = fs::read_dir(site.data(1).join(KEPT_DIRECTORY)).context("no kept log")?;
        ensure!(kept.count() > 0, "node 1 must have a kept log");
    }

    if let Some(postgres) = &postgres {
        postgres.dump("dtask", &site.path(DUMP))?;
    }
    let copy = site.path("copy");
    fs::create_dir(&copy)?;
    let mut cp = Command::new("cp");
    cp.arg("-R").arg(site.path("data")).arg(&copy);
    run(cp)?;
    site.history = history;
    site.start_all(dtask, &[])?;
    site.converge()?;
    let mut answers = answers(&site)?;
    let audit = format!("/v1/audit?page_size=500&to={}", level_3::END);
    let paths: &[&str] = match level {
        ..LEVEL_2 => &[],
        LEVEL_2 => &["/v1/cluster/settings", "/v1/audit?page_size=100"],
        _ => &["/v1/cluster/settings", &audit, "/v1/calendars/bank"],
    };
    for path in paths {
        answers[path] = site.get(path)?;
    }
    fs::write(copy.join(ANSWERS), serde_json::to_vec_pretty(&answers)?)?;
    pack(&copy, archive)
}

/// Writes the directory `data` in `folder` to `archive`.
pub(super) fn pack(folder: &Path, archive: &Path) -> Result<()> {
    fs::create_dir_all(archive.parent().context("the archive has no directory")?)?;
    let mut tar = Command::new("tar");
    tar.arg("-czf").arg(archive).arg("-C").arg(folder).arg("data");
    run(tar).map(drop)
}

/// Tasks in each final status, and schedules with finished runs.
fn finished_work(site: &Deployment, dtask: &Path) -> Result<()> {
    let submit = |line: &str| site.cli(dtask, &format!("submit --queue work {line}"));
    fs::write(site.path("payload"), [0, 159, 146, 150, 255])?;
    submit("--id succeeded --name Grüße --priority 9 -- echo result; echo log >&2")?;
    submit("copy --id binary --payload @payload")?;
    submit("--id failed --max-retries 1 --backoff fixed --backoff-base 10ms -- exit 3")?;
    submit("--id timed-out --max-retries 0 --timeout 1s -- sleep 60")?;
    submit("--id backoff --backoff-base 3000d --backoff-max 3000d -- exit 4")?;
    submit("--id retried --max-retries 0 -- test $DTASK_TASK_RUN -gt 1")?;
    submit("--id tick --every 1s --overlap skip -- echo tick")?;
    submit("--id nightly --cron 0+30+2+1+1+*+2099 --timezone Europe/Paris -- echo nightly")?;
    site.cli(dtask, LATER)?;
    site.cli(dtask, "task trigger nightly")?;
    site.cli(dtask, "submit --id cancelled -- true")?;
    site.cli(dtask, "task cancel cancelled")?;
    // a33e213 keeps a deleted id reserved and treats the second submit as a repeat.
    site.cli(dtask, "submit --id deleted -- true")?;
    site.cli(dtask, "task delete deleted")?;
    let _accepted_or_refused = site.cli(dtask, "submit --id deleted -- true");
    for task in ["failed", "timed-out", "retried"] {
        site.until_run(task, 1, "failed")?;
    }
    for task in ["succeeded", "binary", "nightly"] {
        site.until_run(task, 1, "succeeded")?;
    }
    // Once history has the task, a retry loads it from there.
    site.converge()?;
    site.cli(dtask, "task retry retried")?;
    site.until_run("retried", 2, "succeeded")
}

fn features_of_e756e8d6(site: &Deployment, dtask: &Path) -> Result<()> {
    let steps = "id: steps\nqueue: work\nsteps:\n\
        - {name: first, type: exec, payload: {argv: [echo, one]}}\n\
        - {name: second, type: exec, queue: pending, payload: {argv: [echo, two]}, after: [first]}\n";
    fs::write(site.path("steps.yaml"), steps)?;
    for line in [
        "submit --file steps.yaml",
        "submit --id tagged --queue pending --owner ops --tag env=test --key a -- echo tagged",
        "submit --id after --queue pending --after-task tagged --delivery at-most-once -- true",
        "submit --id paused --every 1h --jitter 1m --max-runs 5 -- true",
        "task pause paused --note holidays",
        "queue limit pending --concurrency 2",
    ] {
        site.cli(dtask, line)?;
    }
    Ok(())
}

/// Feature level 2: settings, a trace context, a recorded wait, a manual run's payload, and audit
/// entries with details.
fn features_of_dc315614(site: &Deployment, dtask: &Path) -> Result<()> {
    for line in [
        "cluster settings --notify failure=secret:ops --ui-url https://dtask.example.com \
         --retain 3000d --live-tasks-max 50000 --namespace-quota shop=64MiB --strict-dedup shop",
        // A backup takes a snapshot, which the next one moves to the kept log.
        "cluster backup earlier.dtask",
        "task update nightly --priority 7",
        "submit copy --id manual --queue work --every 3000d --payload own --retain forever",
        "task trigger manual --payload other",
        "queue pause work",
        "submit --id waited --queue work --notify none -- true",
    ] {
        site.cli(dtask, line)?;
    }
    // The leader samples waits once a second, and records only those that last.
    std::thread::sleep(std::time::Duration::from_secs(3));
    site.cli(dtask, "queue resume work")?;
    let mut traced = site.command(dtask);
    traced.env("TRACEPARENT", format!("00-{TRACE_ID}-00000000000000a1-01"));
    traced.env("TRACESTATE", "vendor=value");
    traced.args([
        "submit",
        "--id",
        "traced",
        "--queue",
        "pending",
        "--",
        "printenv",
        "TRACEPARENT",
    ]);
    run(traced)?;
    ["waited", "manual"].iter().try_for_each(|task| site.until_run(task, 1, "succeeded"))
}

/// Leaves a running attempt after 5 interrupted ones. Later releases back off from the fourth on.
fn interrupt_repeatedly(site: &mut Deployment, dtask: &Path) -> Result<()> {
    site.cli(dtask, "submit --id running --queue work --timeout 3000d -- sleep 600")?;
    for attempt in 1..=6 {
        site.until("the next attempt runs", || {
            let run = site.json(1, "/v1/tasks/running/runs/1")?;
            ensure!(
                run["status"] == "running" && run["attempts"].as_u64() >= Some(attempt),
                "{run}"
            );
            Ok(())
        })?;
        if attempt < 6 {
            site.stop("worker", Signal::TERM)?;
            site.start_worker("worker", dtask, "work")?;
        }
    }
    Ok(())
}

/// Queued runs, and finished ones that are only in the log.
fn unfinished_work(site: &Deployment, dtask: &Path, release: &str) -> Result<()> {
    // A slash had no meaning in a33e213. Later it separates a namespace from a queue.
    let queue = if release == A33E213 { "team/reports" } else { "pending" };
    for line in [
        "submit --id unstored --queue work -- echo unstored",
        "submit --id twice --queue work --max-retries 1 --backoff-base 10ms -- exit 5",
        "submit --id pending --queue pending --priority 1 -- echo pending",
        &format!("submit --id report --queue {queue} -- echo report"),
        "submit --id exclusive --queue pending --cron 0+30+2+1+1+*+2099 --overlap skip -- echo exclusive",
        "task trigger exclusive",
        "task trigger exclusive",
    ] {
        site.cli(dtask, line)?;
    }
    site.cli(dtask, "task wait unstored")?;
    let until_failed = |run: u32| {
        site.until("the task has failed", || {
            let task = site.json(site.leader()?, "/v1/tasks/twice")?;
            ensure!(task["status"] == "failed" && task["runs_count"] == run, "{task}");
            Ok(())
        })
    };
    until_failed(1)?;
    site.cli(dtask, "task retry twice")?;
    until_failed(2)
}

/// Restarts node `id` so that it has a snapshot of the current state and takes no later one.
fn take_snapshot(site: &mut Deployment, dtask: &Path, id: usize) -> Result<()> {
    site.kill(id)?;
    if site.layout.nodes() > 1 {
        site.leader()?;
    }
    site.start(id, dtask, SNAPSHOT_NOW)?;
    let index =
        |node| site.json(node, "/v1/cluster")?["applied_index"].as_u64().context("no index");
    let target = index(site.leader()?)?;
    site.until("the node has a snapshot", || {
        ensure!(index(id)? >= target && has_snapshot(&site.data(id))?, "not yet");
        Ok(())
    })?;
    site.stop(&format!("node{id}"), Signal::TERM)?;
    site.start(id, dtask, &[])?;
    site.leader().map(drop)
}

fn has_snapshot(data: &Path) -> Result<bool> {
    let mut files = fs::read_dir(data)?.flatten();
    Ok(files.any(|file| file.path().extension().is_some_and(|suffix| suffix == "bin")))
}

/// Reads every task with its runs, executions, logs and journal.
fn answers(site: &Deployment) -> Result<Value> {
    let (leader, mut answers) = (site.leader()?, Map::new());
    let tasks = site.json(leader, "/v1/tasks?page_size=500")?;
    for task in tasks["tasks"].as_array().context("a list of tasks")? {
        let id = task["id"].as_str().context("an id")?;
        // Whether the uncommitted entry survives depends on which node wins the election.
        if id == "uncommitted" || level_3::OVERDUE.contains(&id) || level_4::OVERDUE.contains(&id) {
            continue;
        }
        let runs = format!("/v1/tasks/{id}/runs?page_size=500");
        let mut paths = vec![format!("/v1/tasks/{id}"), runs];
        if task["durable"] == true {
            paths.push(format!("/v1/tasks/{id}/journal?page_size=500"));
        }
        let executions = site.json(leader, &format!("/v1/tasks/{id}/executions?page_size=500"))?;
        for execution in executions["executions"].as_array().context("a list of executions")? {
            paths.push(format!("/v1/executions/{}", execution["id"]));
            if execution["status"] != "running" {
                let path = format!("/v1/executions/{}/logs", execution["id"]);
                answers.insert(path.clone(), site.request(leader, &path)?.0.into());
            }
        }
        for path in paths {
            answers.insert(path.clone(), site.json(leader, &path)?);
        }
    }
    Ok(answers.into())
}
