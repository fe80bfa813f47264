//! A deployment scenario: apply schedule files, restart all schedulers, replace a worker and retry
//! failed tasks.

use super::*;

#[test]
fn a_team_deploys_on_friday() -> Result<()> {
    let mut cluster = cluster()?;
    let files = cluster.folder().join("schedules");
    fs::create_dir(&files)?;
    for (id, every) in [("orders", "1s"), ("stock", "1h"), ("fax", "1h")] {
        let mut task = exec(id, &command(id, "true"));
        task["every"] = every.into();
        fs::write(files.join(format!("{id}.json")), task.to_string())?;
    }
    run_cli(&cluster, "apply -f schedules --owner shop", &[])?;
    run_cli(&cluster, "submit --id theirs --owner press --every 1h -- true", &[])?;
    all_schedulers_are_restarted(&mut cluster)?;
    a_worker_is_replaced(&mut cluster)?;
    failed_tasks_are_retried(&cluster)?;

    fs::remove_file(files.join("fax.json"))?;
    let prune = "apply -f schedules --owner shop --prune";
    for words in [&format!("{prune} --dry-run"), prune] {
        let out = run_cli(&cluster, words, &[])?;
        ensure!(out == "- fax\n= 2 unchanged\n", "{out}");
    }
    let fax = any_node(&cluster, |id| get(&cluster, id, "/v1/tasks/fax"))?;
    ensure!(fax.status == 404, "{fax:?}");
    get_json(&cluster, "/v1/tasks/theirs").map(drop)
}

/// Restarts the schedulers one by one while the cluster is paused. The leader is last, and is
/// killed.
fn all_schedulers_are_restarted(cluster: &mut Cluster) -> Result<()> {
    run_cli(cluster, "cluster pause --note", &["we deploy"])?;
    run_cli(cluster, "submit --id late -- true", &[])?;
    cluster.until("nothing runs", PATIENCE, |cluster| {
        let rests = |view: &Value| !view["paused"].is_null() && view["executions_running"] == 0;
        Ok(cluster.views()?.iter().all(rests).then_some(()))
    })?;
    let before = command_log::read(&cluster.effects())?.len();
    let leader = cluster.leader()?;
    for id in cluster.ids().filter(|id| *id != leader) {
        cluster.signal(id, Signal::TERM)?;
        let status = cluster.wait_for_exit(id, PATIENCE)?;
        ensure!(status.success(), "node {id} ended with {status}");
        cluster.start(id)?;
        cluster.converged()?;
    }
    restart_leader(cluster)?;
    let view = cluster.converged()?;
    ensure!(view["paused"]["note"] == "we deploy", "{view}");
    let late = get_json(cluster, "/v1/tasks/late")?;
    ensure!(late["wait"]["code"] == "paused_cluster", "{late}");
    let book = command_log::read(&cluster.effects())?;
    ensure!(book.len() == before, "something began under the pause: {book:?}");
    run_cli(cluster, "cluster resume", &[])?;
    run_cli(cluster, "task wait late", &[])?;
    until(cluster, "orders come again", |book| book.len() > before).map(drop)
}

/// The draining worker finishes its running attempt.
fn a_worker_is_replaced(cluster: &mut Cluster) -> Result<()> {
    let line = command("stocktaking", "sleep 1");
    run_cli(cluster, "submit --id stocktaking --", &["sh", "-c", &line])?;
    let of = |book: &[CommandRecord]| book.iter().find(|note| note.task == "stocktaking").cloned();
    until(cluster, "the long one runs", |book| of(book).is_some())?;
    cluster.start_worker("w2", 8)?;
    let drained = run_cli(cluster, "worker drain w1 --wait", &[])?;
    ensure!(drained == "worker w1 has exited\n", "{drained}");
    let long = of(&command_log::read(&cluster.effects())?).context("it was there")?;
    ensure!(long.end.is_some() && long.attempt == 1, "{long:?}");
    Ok(())
}

fn failed_tasks_are_retried(cluster: &Cluster) -> Result<()> {
    const LETTERS: usize = 5;
    let relay = cluster.folder().join("relay");
    let letter = |number| {
        let line = format!("{}; [ -e {} ]", command("letter", "true"), relay.display());
        let mut task = exec(&format!("letter-{number}"), &line);
        task["queue"] = "mail".into();
        task
    };
    let letters: Vec<_> = (1..=LETTERS).map(letter).collect();
    post(cluster, "/v1/tasks/batch", &json!({ "tasks": letters }))?;
    let all = |status: &str| {
        cluster.until(status, PATIENCE, |cluster| {
            let path = format!("/v1/tasks?queue=mail&status={status}");
            Ok((rows(cluster, &path, "tasks")?.len() == LETTERS).then_some(()))
        })
    };
    all("failed")?;
    let retry = "task retry --status failed --queue mail";
    let shown = run_cli(cluster, &format!("{retry} --dry-run"), &[])?;
    ensure!(shown.starts_with("5 tasks (") && shown.contains("would be retried"), "{shown}");
    fs::write(&relay, "up")?;
    let done = run_cli(cluster, &format!("{retry} --yes"), &[])?;
    ensure!(done == "5 retried\n", "{done}");
    all("succeeded")?;
    let book = command_log::read(&cluster.effects())?;
    let sent = book.iter().filter(|note| note.label == "letter").count();
    ensure!(sent == 2 * LETTERS, "{sent} tries for {LETTERS} letters");
    Ok(())
}
