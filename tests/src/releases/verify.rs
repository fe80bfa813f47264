//! Opens an archive of an earlier release with the current binary and checks its contents.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, bail, ensure};
use dtask_core::member::{LEVEL_2, LEVEL_3, LEVEL_4, LEVEL_FLOOR};
use serde_json::{Map, Value};

use super::clock::seconds_until;
use super::deployment::Deployment;
use super::fixture::{ANSWERS, BACKUP, DUMP, LATER, TRACE_ID};
use super::{A33E213, Layout, level_3, level_4, level_of};
use crate::LEVEL;
use crate::postgres::Postgres;
use crate::process::run;

/// Part of the line that a node logs when it has converted its directory.
const CONVERTED: &str = "converted the data directory";
/// Tasks whose status changes with time alone: a schedule, and an attempt whose worker is gone.
const MOVING: [&str; 2] = ["tick", "running"];
/// The fields of those tasks that change.
const PROGRESS: [&str; 6] =
    ["status", "last_run", "runs_count", "updated_at", "next_run_at", "last_success_at"];

/// Starts `dtask` on the data in `archive`. It must answer as `release` did, run the pending work,
/// and keep the replicas identical.
pub fn upgrade(release: &str, layout: Layout, archive: &Path, dtask: &Path) -> Result<()> {
    let mut site = unpack(layout, archive)?;
    let _postgres = layout.has_postgres().then(|| load_dump(&mut site)).transpose()?;
    site.start_all(dtask, &[])?;
    site.converge()?;
    for id in site.ids() {
        let log = site.log(&format!("node{id}"));
        ensure!(log.matches(CONVERTED).count() == usize::from(release == A33E213), "{log}");
    }
    site.until_level(LEVEL)?;
    compare_answers(&site)?;

    // The converted log and snapshot are read again.
    site.ids().try_for_each(|id| site.kill(id))?;
    site.start_all(dtask, &[])?;
    ensure!(!site.log("node1").contains(CONVERTED), "the directory was converted twice");
    run_pending_work(&mut site, release, dtask)?;
    if level_of(release) >= LEVEL_3 {
        level_3::finish(&mut site, dtask)?;
        level_3::finish_unstored(&site, dtask)?;
    }
    if level_of(release) >= LEVEL_4 {
        level_4::finish(&mut site, dtask)?;
    }
    if level_of(release) >= LEVEL_2 {
        features_of_dc315614(&site, dtask)?;
    }
    site.converge()?;
    site.cli(dtask, "cluster backup new.dtask").map(drop)
}

/// Checks the data of feature level 2 that the recorded answers do not cover.
fn features_of_dc315614(site: &Deployment, dtask: &Path) -> Result<()> {
    let why = site.json(site.leader()?, "/v1/tasks/waited/why")?;
    let spans = why["spans"].as_array().context("no spans")?;
    ensure!(spans.iter().any(|span| span["code"] == "paused_queue"), "{why:#}");
    site.until_run("traced", 1, "succeeded")?;
    let log = site.cli(dtask, "task logs traced")?;
    ensure!(log.contains(TRACE_ID), "the trace context did not reach the handler: {log}");
    // The replay of the kept log fails unless it reproduces the digests of the old snapshots.
    site.ids().try_for_each(|id| {
        let data = if site.layout == Layout::Dev { site.path("data") } else { site.data(id) };
        let mut replay = site.command(dtask);
        replay.arg("replay").arg(data);
        run(replay).map(drop)
    })
}

/// Checks that `dtask why` explains the runs in `archive`, which has no record of their waits.
pub fn explanations(layout: Layout, archive: &Path, dtask: &Path) -> Result<()> {
    let mut site = unpack(layout, archive)?;
    site.start_all(dtask, &[])?;
    site.converge()?;
    for (question, status, attempts) in [
        ("succeeded", "succeeded", 1),
        ("failed", "failed", 2),
        ("cancelled", "cancelled", 0),
        ("retried --run 1", "failed", 1),
        ("retried", "succeeded", 1),
        ("nightly", "succeeded", 1),
        ("pending", "ready", 0),
    ] {
        let answer: Value =
            serde_json::from_str(&site.cli(dtask, &format!("-o json why {question}"))?)?;
        let spans = answer["spans"].as_array().context("no spans")?;
        let running = spans.iter().filter(|span| span["code"] == "running").count();
        ensure!(answer["run"]["status"] == status && running == attempts, "{question}: {answer:#}");
    }
    Ok(())
}

/// Checks that `cluster backup --data` and `cluster recover` read each directory in `archive`
/// without changing its log or snapshot, and that such a backup can be restored.
pub fn offline_commands(archive: &Path, dtask: &Path) -> Result<()> {
    let cluster = unpack(Layout::ClusterSqlite, archive)?;
    for id in cluster.ids() {
        let before = files(&cluster.data(id))?;
        cluster.cli(dtask, &format!("cluster backup node{id}.dtask --data data/node{id}"))?;
        cluster.cli(dtask, &format!("cluster verify node{id}.dtask"))?;
        // Without `--lost` the command only takes a backup and reports where the log ends.
        let mut recover = cluster.command(dtask);
        let report =
            recover.args(["cluster", "recover", "--data"]).arg(cluster.data(id)).output()?;
        let report = String::from_utf8_lossy(&report.stderr);
        ensure!(report.contains(&format!("the log of node {id} ends with entry")), "{report}");
        fs::remove_file(cluster.data(id).join("before-recovery.dtask"))?;
        ensure!(files(&cluster.data(id))? == before, "the directory of node {id} was changed");
    }
    start_restored(&cluster.path("node1.dtask"), dtask)
}

/// Checks that the backup in `archive` can be verified and restored.
pub fn backup(layout: Layout, archive: &Path, dtask: &Path) -> Result<()> {
    let old = unpack(layout, archive)?;
    old.cli(dtask, &format!("cluster verify {BACKUP}"))?;
    start_restored(&old.path(BACKUP), dtask)
}

/// Restores the backup in an archive of level 3 or higher with its history database, and completes
/// its work.
pub fn restored_work(release: &str, layout: Layout, archive: &Path, dtask: &Path) -> Result<()> {
    let mut site = unpack(Layout::RESTORED, archive)?;
    let _postgres = layout.has_postgres().then(|| load_dump(&mut site)).transpose()?;
    site.restore(dtask, BACKUP)?;
    site.start_all(dtask, &[])?;
    site.until_level(LEVEL)?;
    site.converge()?;
    site.cli(dtask, "cluster resume")?;
    level_3::finish(&mut site, dtask)?;
    if level_of(release) >= LEVEL_4 {
        level_4::finish(&mut site, dtask)?;
    }
    Ok(())
}

/// Restores a backup below level 3 with a history database that got a durable task and a schedule
/// with a calendar after the upgrade. The restore must keep both as they are.
pub fn restored_with_newer_tasks(archive: &Path, dtask: &Path) -> Result<()> {
    let mut upgraded = unpack(Layout::ClusterSqlite, archive)?;
    upgraded.start_all(dtask, &[])?;
    upgraded.until_level(LEVEL)?;
    level_3::calendars::apply(&upgraded, dtask, "bank", "dates: []")?;
    upgraded.cli(dtask, "submit --id flow --durable --queue unserved -- true")?;
    upgraded.cli(dtask, "submit --id payroll --cron 0+0+9+3+4+*+2099 --calendar bank -- true")?;
    upgraded.converge()?;
    upgraded.ids().try_for_each(|id| upgraded.kill(id))?;

    let mut site = unpack(Layout::RESTORED, archive)?;
    site.history.clone_from(&upgraded.history);
    site.restore(dtask, BACKUP)?;
    site.start_all(dtask, &[])?;
    site.converge()?;
    let (flow, payroll) = (site.get("/v1/tasks/flow")?, site.get("/v1/tasks/payroll")?);
    ensure!(flow["durable"] == true && flow["status"] != "cancelled", "{flow}");
    ensure!(payroll["calendars"][0] == "bank" && payroll["status"] != "cancelled", "{payroll}");
    Ok(())
}

/// Starts the cluster in `archive` without its last leader, which has an uncommitted entry. The
/// other two nodes must serve all data. The absent node must then drop its entry and catch up.
pub fn absent_node(archive: &Path, dtask: &Path) -> Result<()> {
    let mut site = unpack(Layout::ClusterSqlite, archive)?;
    let mut has_entry = Vec::new();
    for id in site.ids() {
        let is_in = |bytes: &Vec<u8>| bytes.windows(11).any(|text| text == b"uncommitted");
        has_entry.extend(files(&site.data(id))?.values().any(is_in).then_some(id));
    }
    let [absent] = has_entry[..] else { bail!("the nodes {has_entry:?} have the entry") };
    site.ids().filter(|id| *id != absent).try_for_each(|id| site.start(id, dtask, &[]))?;
    site.converge()?;
    compare_answers(&site)?;
    site.cli(dtask, "submit --id meanwhile -- true")?;
    // Only the levels above the floor need every member.
    site.until_level(LEVEL_FLOOR)?;

    site.start(absent, dtask, &[])?;
    site.until_level(LEVEL)?;
    site.converge()?;
    for (task, expected) in [("last", 200), ("meanwhile", 200), ("uncommitted", 404)] {
        let (body, status) =
            site.request(absent, &format!("/v1/tasks/{task}?consistency=stale"))?;
        ensure!(status == expected, "node {absent} answers {status} for {task}: {body}");
    }
    Ok(())
}

/// Checks that a node does not convert a damaged snapshot, and leaves its directory unchanged.
pub fn damaged_snapshot(archive: &Path, dtask: &Path) -> Result<()> {
    let mut site = unpack(Layout::ClusterSqlite, archive)?;
    let mut before = files(&site.data(1))?;
    for (path, bytes) in &mut before {
        if path.extension().is_some_and(|suffix| suffix == "bin") {
            let payload = bytes.windows(10).position(|text| text == b"echo later");
            bytes[payload.context("the snapshot has no such payload")?] ^= 1;
            fs::write(path, bytes)?;
        }
    }
    site.start(1, dtask, &[])?;
    let (status, log) = (site.wait("node1")?, site.log("node1"));
    ensure!(status.code() == Some(4) && log.contains("cannot convert"), "{status}: {log}");
    ensure!(files(&site.data(1))? == before, "the directory was changed");
    Ok(())
}

/// Checks that a node finishes a conversion that was interrupted between its two renames.
pub fn interrupted_conversion(archive: &Path, dtask: &Path) -> Result<()> {
    let mut site = unpack(Layout::ClusterSqlite, archive)?;
    let old = files(&site.data(1))?;
    // Alone, the node cannot change its state. It answers once it has converted both files.
    site.start(1, dtask, &[])?;
    site.until("the node answers", || site.views())?;
    site.kill(1)?;
    for (path, bytes) in old {
        if path.extension().is_some_and(|suffix| suffix == "bin") && path.exists() {
            fs::write(path, bytes)?;
        }
    }
    site.start_all(dtask, &[])?;
    site.converge()?;
    ensure!(site.log("node1").contains(CONVERTED), "the snapshot was not converted");
    compare_answers(&site)
}

pub(super) fn unpack(layout: Layout, archive: &Path) -> Result<Deployment> {
    let site = Deployment::new(layout)?;
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(archive).arg("-C").arg(site.path(""));
    run(tar)?;
    Ok(site)
}

/// Starts PostgreSQL with the archive's history database, and makes the nodes use it.
fn load_dump(site: &mut Deployment) -> Result<Postgres> {
    let postgres = site.start_postgres()?;
    postgres.restore("dtask", &site.path(DUMP))?;
    Ok(postgres)
}

pub(super) fn files(directory: &Path) -> Result<BTreeMap<PathBuf, Vec<u8>>> {
    let mut found = BTreeMap::new();
    for file in fs::read_dir(directory)? {
        let path = file?.path();
        if path.is_dir() {
            found.extend(files(&path)?);
        } else {
            found.insert(path.clone(), fs::read(path)?);
        }
    }
    Ok(found)
}

fn start_restored(backup: &Path, dtask: &Path) -> Result<()> {
    let mut site = Deployment::new(Layout::RESTORED)?;
    site.history = "none".to_owned();
    fs::copy(backup, site.path("backup.dtask"))?;
    site.cli(dtask, "cluster restore backup.dtask --data data/node1 --history none")?;
    site.start(1, dtask, &[])?;
    let task = site.until("the restored node answers", || site.json(1, "/v1/tasks/nightly"))?;
    ensure!(task["timezone"] == "Europe/Paris" && task["runs_count"] == 1, "{task}");
    Ok(())
}

/// Every field that the old release answered must have the same value now.
fn compare_answers(site: &Deployment) -> Result<()> {
    let mut answers: Map<String, Value> = serde_json::from_slice(&fs::read(site.path(ANSWERS))?)?;
    ensure!(answers.len() > 50, "the archive records only {} answers", answers.len());
    // This task changes when its backoff of at least 1500 days ends.
    if seconds_until("2030-01-01T00:00:00Z")? < 0 {
        answers.retain(|path, _| !path.starts_with("/v1/tasks/backoff"));
    }
    let leader = site.leader()?;
    for (path, old) in &answers {
        if let Some(old) = old.as_str() {
            // The attempt may have ended only after the archive was made. Its log is then still open.
            if answers.get(path.trim_end_matches("/logs")).is_some_and(is_moving) {
                continue;
            }
            let (new, _) = site.request(leader, path)?;
            ensure!(new == old, "{path} was {old:?}, and is now {new:?}");
        } else if let Some(runs) = old["runs"].as_array() {
            let list = path.split('?').next().unwrap_or_default();
            for run in runs.iter().filter(|run| !is_moving(run)) {
                let path = format!("{list}/{}", run["run"]);
                compare(&path, &with_lost_attempt(run, &answers), &site.json(leader, &path)?)?;
            }
        } else if !is_moving(old) {
            let mut old = old.clone();
            if MOVING.iter().any(|id| old["id"] == *id)
                && let Some(fields) = old.as_object_mut()
            {
                fields.retain(|name, _| !PROGRESS.contains(&name.as_str()));
            }
            // Earlier releases omitted the end time of a one-off task's last run when they read the
            // task from history. The run ended with its task.
            let ended = old["finished_at"].clone();
            if old["cron_expr"].is_null()
                && old["every"].is_null()
                && let Some(run_ended @ Value::Null) = old.pointer_mut("/last_run/finished_at")
            {
                *run_ended = ended;
            }
            compare(path, &old, &site.json(leader, path)?)?;
        }
    }
    Ok(())
}

/// Releases up to 807a88ed forgot the attempt of a one-off task's first run when it got a second
/// one. The right values are those of the execution, which they still answered.
fn with_lost_attempt(run: &Value, answers: &Map<String, Value>) -> Value {
    let mut run = run.clone();
    let last = answers.values().find(|execution| {
        execution["task_id"] == run["task_id"]
            && execution["run"] == 1
            && execution["attempt"] == run["attempts"]
    });
    let is_lost = run["run"] == 1 && run["status"] == "failed" && run["execution_id"].is_null();
    if let Some(last) = last.filter(|_| is_lost) {
        run["execution_id"] = last["id"].clone();
        run["started_at"] = last["opened_at"].clone();
    }
    run
}

/// Returns whether this is a run or an execution that can change without a worker.
fn is_moving(row: &Value) -> bool {
    let is_final = ["succeeded", "failed", "interrupted"].iter().any(|it| row["status"] == *it);
    MOVING.iter().any(|id| row["task_id"] == *id) && !is_final
}

fn compare(path: &str, old: &Value, new: &Value) -> Result<()> {
    if let (Some(old), Some(new)) = (old.as_array(), new.as_array())
        && old.len() == new.len()
    {
        return old.iter().zip(new).try_for_each(|(old, new)| compare(path, old, new));
    }
    let Some(fields) = old.as_object() else {
        ensure!(old == new, "{path} was {old}, and is now {new}");
        return Ok(());
    };
    // `wait` is a diagnosis for people that depends on the time and on connected workers.
    // `retry_warnings` was never stored, and only the response to a retry had any.
    let mut stored =
        fields.iter().filter(|(name, _)| !["wait", "retry_warnings"].contains(&name.as_str()));
    stored.try_for_each(|(name, old)| compare(&format!("{path} {name}"), old, &new[name]))
}

fn run_pending_work(site: &mut Deployment, release: &str, dtask: &Path) -> Result<()> {
    site.start_worker("worker", dtask, "work,pending,team/reports")?;
    let newer: &[&str] = if release == A33E213 { &[] } else { &["tagged", "after", "steps"] };
    for task in ["pending", "report", "last", "exclusive"].iter().chain(newer) {
        site.until_run(task, 1, "succeeded")?;
    }
    site.until_run("exclusive", 2, "succeeded")?;
    // The hash of a stored spec still matches a repeated submit.
    site.cli(dtask, LATER)?;
    // This task exists only in the history database.
    site.cli(dtask, "task trigger binary")?;
    site.until_run("binary", 2, "succeeded")?;
    let last_success =
        || Ok(site.json(site.leader()?, "/v1/tasks/tick")?["last_success_at"].take());
    let before: Value = site.until("the schedule is readable", last_success)?;
    site.until("the schedule fires", || {
        ensure!(last_success()? != before, "its last success is still {before}");
        Ok(())
    })
}
