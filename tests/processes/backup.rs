//! Tests of backup, restore and recovery after the loss of nodes, following
//! docs/operations/backup-restore.md.

#[cfg(feature = "slow")]
mod slow;

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dtask_tests::cluster::Cluster;
use dtask_tests::effects::{self, never_two_at_once};
use dtask_tests::process::run_cli;

/// Waits until `runs` runs of a task have finished.
fn until_ran(cluster: &Cluster, task: &str, runs: usize) -> Result<()> {
    cluster.until(&format!("{task} has run"), Duration::from_secs(30), |cluster| {
        let effects = effects::read(&cluster.effects())?;
        let ended =
            effects.get(task).map_or(0, |all| all.iter().filter(|e| e.end.is_some()).count());
        Ok((ended >= runs).then_some(()))
    })
}

fn ok(cluster: &Cluster, words: &[&str]) -> Result<String> {
    let (code, text) = run_cli(&cluster.servers(), words)?;
    ensure!(code == 0, "{words:?}: {text}\n{}", cluster.logs());
    Ok(text)
}

fn refused(cluster: &Cluster, words: &[&str], why: &str) -> Result<()> {
    let (code, said) = run_cli(&cluster.servers(), words)?;
    ensure!(code != 0 && said.contains(why), "{words:?} ended with {code}: {said}");
    Ok(())
}

#[test]
fn cluster_is_restored_from_a_backup() -> Result<()> {
    let mut cluster = Cluster::new(3)?;
    cluster.start_all()?;
    cluster.start_worker("w1", 8)?;
    cluster.leader()?;
    ok(&cluster, &["submit", "effect", "--id", "tick", "--every", "1s", "--payload", "3"])?;
    until_ran(&cluster, "tick", 2)?;
    cluster.kill_worker(1)?;
    ok(&cluster, &["submit", "effect", "--id", "late", "--payload", "3"])?;

    let file = cluster.folder().join("all.dtask");
    let file = file.to_str().context("a path of letters")?.to_owned();
    let text = ok(&cluster, &["cluster", "backup", &file])?;
    ensure!(text.contains(" tasks and ") && text.contains("next fire time: tick"), "{text}");
    let mut spoilt = std::fs::read(&file)?;
    let middle = spoilt.len() / 2;
    spoilt[middle] ^= 1;
    let other = format!("{file}.spoilt");
    std::fs::write(&other, spoilt)?;
    let (code, text) = run_cli(&cluster.servers(), &["cluster", "verify", &other])?;
    ensure!(code != 0, "a spoilt file passes for a backup: {text}");

    let data = cluster.data(1);
    let data = data.to_str().context("a path of letters")?.to_owned();
    let restore = ["cluster", "restore", &file, "--data", &data, "--history", "none"];
    let (code, text) = run_cli(&cluster.servers(), &restore)?;
    ensure!(code != 0, "a directory in use is written over: {text}");
    cluster.kill_all();
    let (code, text) = run_cli(&cluster.servers(), &restore)?;
    ensure!(code != 0, "a directory with a log is written over: {text}");
    for id in cluster.ids() {
        std::fs::remove_dir_all(cluster.data(id))?;
    }
    let text = ok(&cluster, &restore)?;
    ensure!(text.contains("the recovery point is"), "{text}");
    cluster.set_history_url(format!("sqlite:{}", cluster.folder().join("new.db").display()));
    cluster.start_all()?;
    cluster.until("three nodes vote", Duration::from_secs(30), |cluster| {
        let Ok(view) = cluster.http(1, "/v1/cluster") else { return Ok(None) };
        let nodes = view["nodes"].as_array().cloned().unwrap_or_default();
        let votes = nodes.iter().filter(|node| node["role"] != "learner").count();
        Ok((votes == 3).then_some(()))
    })?;

    let before = effects::read(&cluster.effects())?;
    cluster.start_worker("w2", 8)?;
    let text = ok(&cluster, &["task", "list"])?;
    ensure!(text.contains("tick") && text.contains("late"), "{text}");
    std::thread::sleep(Duration::from_secs(2));
    let since = effects::read(&cluster.effects())?;
    ensure!(!since.contains_key("late"), "it runs before anybody has looked");
    ok(&cluster, &["cluster", "resume"])?;
    until_ran(&cluster, "late", 1)?;
    until_ran(&cluster, "tick", before["tick"].len() + 2)?;
    never_two_at_once(&effects::read(&cluster.effects())?)
}

fn line(cluster: &Cluster, line: &str) -> Result<String> {
    ok(cluster, &line.split(' ').collect::<Vec<_>>())
}

/// P14.6: the surviving node was behind, and history supplies what it missed.
#[test]
fn cluster_is_recovered_from_its_last_node() -> Result<()> {
    let mut cluster = Cluster::new(3)?;
    cluster.start_all()?;
    line(&cluster, "submit effect --id known --payload 3")?;
    cluster.until("all addresses are agreed", Duration::from_secs(30), |cluster| {
        let view = cluster.converged()?.to_string();
        Ok(cluster
            .ids()
            .all(|id| view.contains(&format!(":{}", cluster.http_port(id))))
            .then_some(()))
    })?;
    cluster.kill(1)?;
    line(&cluster, "submit effect --id missed --payload 3")?;
    cluster.until("history has it", Duration::from_secs(30), |cluster| {
        Ok((cluster.http(cluster.leader()?, "/v1/cluster")?["history_lag"] == 0).then_some(()))
    })?;
    let data = cluster.data(1).display().to_string();
    let url = format!("sqlite:{}", cluster.history().display());
    let recover = ["cluster", "recover", "--data", &data, "--history", &url, "--lost", "2,3"];
    refused(&cluster, &recover, "is still running at")?;
    cluster.kill_all();
    let silent = std::net::TcpListener::bind(cluster.address(2))?;
    refused(&cluster, &recover, "cannot identify the process")?;
    drop(silent);
    refused(&cluster, &recover[..6], "--lost 2,3")?;
    refused(&cluster, &[&recover[..7], &["2"]].concat(), "node 3 is a member and is not listed")?;
    let other = tempfile::tempdir()?;
    let wrong = ["cluster", "recover", "--data", &other.path().to_string_lossy()];
    refused(&cluster, &wrong, "is not the data directory")?;
    ensure!(other.path().read_dir()?.count() == 0, "a file is left in an unrelated directory");
    let text = ok(&cluster, &recover)?;
    ensure!(text.contains("the recovery point is"), "{text}");
    refused(&cluster, &recover, "left by an earlier recovery")?;
    cluster.start(1)?;
    cluster.start_worker("w1", 8)?;
    let text = line(&cluster, "audit --action restore")?;
    ensure!(text.contains("to the recovery point"), "{text}");
    line(&cluster, "cluster resume")?;
    until_ran(&cluster, "known", 1)?;
    until_ran(&cluster, "missed", 1)
}

#[cfg(feature = "services")]
mod services {
    use dtask_tests::postgres::{Postgres, ShutdownMode};
    use dtask_tests::process::dtask;
    use serde_json::{Value, json};

    use super::*;

    /// P14.4, P14.7: all disks are lost, and an older backup is restored with the current database. The
    /// old nodes then come back.
    #[test]
    fn restore_recovers_changes_after_the_backup_from_history() -> Result<()> {
        let postgres = Postgres::start()?;
        let url = postgres.create_database("survivor")?;
        let mut old = Cluster::new(3)?;
        old.set_history_url(url.clone());
        old.start_all()?;
        let file = old.folder().join("all.dtask").display().to_string();
        back_up_and_change_tasks(&mut old, &file)?;

        let mut new = Cluster::new(1)?;
        new.set_history_url(url.clone());
        let data = new.data(1).display().to_string();
        let restore = ["cluster", "restore", &file, "--data", &data, "--history", &url];
        refused(&new, &restore, "uses this database is still running")?;
        old.kill_all();
        // Rows from the database are validated like client requests.
        postgres.psql("survivor", "UPDATE tasks SET priority = 77 WHERE id = 'accepted'")?;
        refused(&new, &restore, "task accepted")?;
        postgres.psql("survivor", "UPDATE tasks SET priority = 5 WHERE id = 'accepted'")?;
        let text = ok(&new, &restore)?;
        ensure!(text.contains(&format!("4 tasks finished, {} new", MANY + 2)), "{text}");

        new.start_all()?;
        new.start_worker("w2", 8)?;
        // A repeated submit is recognized and does not run again.
        line(&new, "submit effect --id passing --payload 3")?;
        line(&new, "cluster resume")?;
        until_ran(&new, "accepted", 1)?;
        until_ran(&new, "tick", 2)?;
        let (before, since) = (effects::read(&old.effects())?, effects::read(&new.effects())?);
        ensure!(since.keys().eq(["accepted", "tick"]), "{since:?}");
        let last = before["tick"].iter().map(|it| it.run).max();
        ensure!(since["tick"].iter().all(|it| Some(it.run) > last), "{before:?} {since:?}");
        let text = line(&new, "task get resting")?;
        ensure!(text.contains("not-yet"), "its pause is over: {text}");
        let reported = "SELECT (SELECT status FROM tasks WHERE id = 'accepted') || ' ' || \
                (SELECT status FROM tasks WHERE id = 'ended') || ' ' || \
                (SELECT count(*) FROM execution_logs WHERE task_id = 'running') || ' ' || \
                (SELECT count(*) - count(DISTINCT scheduled_for) FROM runs) || ' ' || \
                (SELECT count(*) FROM dtask_gaps)";
        new.until("history goes on", Duration::from_secs(30), |_| {
            Ok((postgres.psql("survivor", reported)?.trim() == "succeeded succeeded 1 0 1")
                .then_some(()))
        })?;

        old.start_all()?;
        old.until("the old cluster gives place", Duration::from_secs(30), |old| {
            let (_, text) = run_cli(&old.servers(), &["cluster", "doctor"])?;
            Ok(text.contains("was restored from its backup and has replaced it").then_some(()))
        })?;
        ensure!(new.http(1, "/v1/cluster")?["paused"].is_null(), "the new one has paused");
        Ok(())
    }

    /// The database stops before the cluster is lost, so the restore cannot have the last changes.
    #[test]
    fn restore_from_a_lagging_database_reports_and_records_its_recovery_point() -> Result<()> {
        let mut postgres = Postgres::start()?;
        let url = postgres.create_database("lagging")?;
        let mut cluster = Cluster::new(1)?;
        let folder = cluster.folder().display().to_string();
        line(&cluster, &format!("cluster key {folder}/key"))?;
        cluster.options(1).args = vec!["--cluster-key".into(), format!("{folder}/key")];
        cluster.set_history_url(url.clone());
        cluster.start_all()?;
        let admin = |cluster: &Cluster, words: &str| {
            line(cluster, &format!("--cluster-key {folder}/key {words}"))
        };
        for name in ["early", "late"] {
            admin(&cluster, &format!("token create {name} --role read --out {folder}/{name}"))?;
        }
        for id in ["swept", "old", "tick --every 1d"] {
            admin(&cluster, &format!("submit effect --id {id}"))?;
        }
        admin(&cluster, &format!("cluster backup {folder}/backup"))?;
        for change in ["task cancel swept", "task cancel old", "token revoke early"] {
            admin(&cluster, change)?;
        }
        let revoked = "SELECT extract(epoch FROM at) FROM dtask_audit WHERE act = 'revoke_token'";
        let last_stored =
            cluster.until("history has the changes", Duration::from_secs(30), |_| {
                Ok(postgres.psql("lagging", revoked).ok().filter(|at| !at.trim().is_empty()))
            })?;
        // As a retention would that was added after the backup.
        postgres.psql("lagging", "DELETE FROM tasks WHERE id = 'swept'")?;
        postgres.stop(ShutdownMode::Fast)?;
        for change in ["submit effect --id lost", "task delete tick", "token revoke late"] {
            admin(&cluster, change)?;
        }
        cluster.kill_all();
        std::fs::remove_dir_all(cluster.data(1))?;
        postgres.start_again()?;

        let mut restore = dtask();
        restore.args(["--server", &cluster.servers(), "-o", "json", "cluster", "restore"]);
        restore
            .args([&format!("{folder}/backup"), "--history", &url, "--data"])
            .arg(cluster.data(1));
        let output = restore.output()?;
        let text = String::from_utf8(output.stderr)?;
        ensure!(output.status.success(), "{text}");
        let report: Value = serde_json::from_slice(&output.stdout)?;
        let point = report["recovery_point"].as_str().context("a recovery point")?;
        let as_epoch = format!("SELECT extract(epoch FROM '{point}'::timestamptz)");
        ensure!(postgres.psql("lagging", &as_epoch)? == last_stored, "{point} for {last_stored}");
        ensure!(report["valid_tokens"] == json!(["late"]), "{report}");
        for part in [point, "are gone", "runs again", "are back", "dtask token revoke late"] {
            ensure!(text.contains(part), "{part}: {text}");
        }
        ensure!(text.contains("task swept: paused by a restore"), "{text}");
        let saved = std::fs::read(cluster.data(1).join("restore.json"))?;
        ensure!(serde_json::from_slice::<Value>(&saved)? == report, "the saved report differs");
        let gaps = "SELECT detail FROM dtask_gaps JOIN dtask_audit ON change = first";
        ensure!(postgres.psql("lagging", gaps)?.contains(point), "the gap is not recorded");

        cluster.start(1)?;
        ensure!(admin(&cluster, "audit --action restore")?.contains(point), "it is not audited");
        ensure!(admin(&cluster, "task get swept")?.contains("paused by a restore"), "it would run");
        // The restore's gap does not prevent the retry of a task that only history remembers.
        postgres.psql("lagging", "UPDATE tasks SET id = 'forgotten' WHERE id = 'old'")?;
        admin(&cluster, "task retry forgotten").map(drop)
    }

    /// Takes a backup and then changes the tasks. Each is named after its final state, which history
    /// has.
    fn back_up_and_change_tasks(cluster: &mut Cluster, file: &str) -> Result<()> {
        for id in ["ended", "cancelled", "deleted", "resting", "tick --every 1s"] {
            line(cluster, &format!("submit effect --payload 3 --id {id}"))?;
        }
        ok(cluster, &["cluster", "backup", file])?;
        line(cluster, "task cancel cancelled")?;
        line(cluster, "task delete deleted")?;
        line(cluster, "task pause resting --note not-yet")?;
        line(cluster, "submit effect --id running --payload 600000")?;
        line(cluster, "submit effect --id passing --payload 3")?;
        cluster.start_worker("w1", 8)?;
        for _ in 0..MANY / 500 {
            let tasks = vec![json!({"type": "other"}); 500];
            dtask_tests::sample_data::post(cluster, "/v1/tasks/batch", &json!({"tasks": tasks}))?;
        }
        until_ran(cluster, "tick", 2)?;
        line(cluster, "cluster pause")?;
        line(cluster, "submit effect --id accepted --payload 3")?;
        cluster.until("one task alone runs", Duration::from_secs(30), |cluster| {
            let running = cluster.http(1, "/v1/tasks?status=running")?;
            Ok(running["tasks"].as_array().is_some_and(|tasks| tasks.len() == 1).then_some(()))
        })?;
        cluster.converged().map(drop)
    }

    /// The number of idle tasks: more than a restore reads in one query.
    const MANY: usize = 5_000;
}
