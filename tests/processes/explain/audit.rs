//! `dtask audit` on real processes, with and without a cluster key.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dtask_tests::cluster::{Cluster, ProcessOptions, dtask};
use dtask_tests::http;
use serde_json::{Value, json};

const PATIENCE: Duration = Duration::from_secs(30);

/// Returns whether a command succeeded, and its standard output, or else its standard error. `line`
/// is split at spaces, and `+` is a space.
fn run(cluster: &Cluster, line: &str) -> Result<(bool, String)> {
    let words = line.split_whitespace().map(|word| word.replace('+', " "));
    let output = dtask().args(["--server", &cluster.servers()]).args(words).output()?;
    let is_ok = output.status.success();
    Ok((is_ok, String::from_utf8(if is_ok { output.stdout } else { output.stderr })?))
}

fn ok(cluster: &Cluster, line: &str) -> Result<String> {
    let (is_ok, text) = run(cluster, line)?;
    ensure!(is_ok, "`dtask {line}` failed: {text}");
    Ok(text)
}

fn json(cluster: &Cluster, line: &str) -> Result<Value> {
    Ok(serde_json::from_str(&ok(cluster, &format!("-o json {line}"))?)?)
}

/// Starts the nodes and waits for the newest feature level. `options` authenticate the command line.
fn start(cluster: &mut Cluster, options: &str) -> Result<()> {
    cluster.start_all()?;
    cluster.until("the newest level", PATIENCE, |cluster| {
        let status = json(cluster, &format!("{options} cluster status"));
        Ok(status.is_ok_and(|status| status["level"] == dtask_tests::LEVEL).then_some(()))
    })
}

/// One field of each entry of an audit page.
fn column(page: &Value, field: &str) -> Value {
    page["entries"].as_array().into_iter().flatten().map(|entry| entry[field].clone()).collect()
}

#[test]
fn cluster_without_a_key_shows_what_changed() -> Result<()> {
    let mut cluster = Cluster::new(1)?;
    start(&mut cluster, "")?;
    cluster.start_worker_at("w1", 1, ProcessOptions::default())?;
    for line in [
        "submit --id report --cron 30+2+*+*+1-5 --timezone Europe/Paris --tag team=SECRET \
         --notify failure=http://127.0.0.1:9/SECRET -- echo SECRET",
        "task update report --cron 0+4+*+*+1-5",
        "task delete report",
        "queue limit reports --concurrency 4",
        "submit --id once -- true",
        "submit --id broken --every 1s --max-retries 0 --pause-after-failures 1 -- false",
    ] {
        ok(&cluster, line)?;
    }
    let table = ok(&cluster, "audit")?;
    for detail in [
        r#"revision 2: cron_expr "30 2 * * 1-5" -> "0 4 * * 1-5""#,
        r#"revision 2 had cron_expr "0 4 * * 1-5"; timezone "Europe/Paris"; queue "default""#,
        "concurrency none -> 4",
    ] {
        ensure!(table.contains(detail), "{detail} is not in:\n{table}");
    }
    ensure!(!table.contains("once"), "a one-off task's submit is listed:\n{table}");

    let page = json(&cluster, "audit report --actor -")?;
    ensure!(column(&page, "act") == json!(["delete", "update", "submit"]), "{page:#}");
    let [delete, update, submit] = [0, 1, 2].map(|index| &page["entries"][index]);
    ensure!(update["before"]["cron_expr"] == "30 2 * * 1-5", "{update:#}");
    ensure!(update["before"]["timezone"] == "Europe/Paris", "{update:#}");
    ensure!(update["after"]["cron_expr"] == "0 4 * * 1-5", "{update:#}");
    ensure!(delete["before"] == update["after"] && delete["after"].is_null(), "{delete:#}");
    ensure!(submit["before"].is_null() && !page.to_string().contains("SECRET"), "{page:#}");
    ensure!(http::get(&cluster, 1, "/v1/audit?target=report")?.body == page);

    let (is_ok, error) = run(&cluster, "audit --action edit")?;
    ensure!(!is_ok && error.contains(r#"--action: "edit" is not an action"#), "{error}");
    for list in ["audit", "executions", "runs", "task runs broken"] {
        let reversed = ["--server", &cluster.servers(), "--from", "-1h", "--to", "-2h"];
        let output = dtask().args(list.split(' ')).args(reversed).output()?;
        let error = String::from_utf8(output.stderr)?;
        ensure!(error.contains("--from is later than --to"), "{list}: {error}");
        assert_eq!(output.status.code(), Some(2), "{list}");
    }

    let pause = cluster.until("the automatic pause", PATIENCE, |cluster| {
        Ok(json(cluster, "audit broken --action pause")?["entries"].get(0).cloned())
    })?;
    ensure!(pause["actor"] == "-", "{pause}");
    ensure!(pause["detail"].as_str().context("a detail")?.contains("fail"), "{pause}");
    Ok(())
}

#[test]
fn restore_without_a_key_reapplies_a_queue_pause() -> Result<()> {
    let mut old = Cluster::new(1)?;
    start(&mut old, "")?;
    let backup = old.folder().join("old.dtask").display().to_string();
    ok(&old, "submit --id later --in 1h -- true")?;
    // A list waits until history is up to date, so the backup knows its database.
    ok(&old, "task list")?;
    ok(&old, &format!("cluster backup {backup}"))?;
    ok(&old, "queue pause mail --note relay+down")?;
    ensure!(ok(&old, "audit mail")?.contains("relay down"));
    old.kill_all();

    let mut new = Cluster::new(1)?;
    let (url, data) = (format!("sqlite:{}", old.history().display()), new.data(1));
    ok(&new, &format!("cluster restore {backup} --data {} --history {url}", data.display()))?;
    new.set_history_url(url);
    new.start_all()?;
    let queues = json(&new, "queue list")?;
    ensure!(queues.to_string().contains("relay down"), "{queues:#}");
    Ok(())
}

#[test]
fn only_unrestricted_tokens_read_the_audit_log() -> Result<()> {
    let mut cluster = Cluster::new(1)?;
    let folder = cluster.folder().display().to_string();
    ok(&cluster, &format!("cluster key {folder}/key"))?;
    let admin = format!("--cluster-key {folder}/key");
    cluster.options(1).args = admin.split(' ').map(str::to_owned).collect();
    start(&mut cluster, &admin)?;
    let token = |name: &str, options: &str| {
        ok(&cluster, &format!("{admin} token create {name} {options} --out {folder}/{name}"))?;
        anyhow::Ok(format!("--access {folder}/{name}"))
    };
    let ci = token("ci", "--role submit --type *")?;
    ok(&cluster, &format!("{ci} submit mail.send --id digest --every 1d --queue mail"))?;
    ok(&cluster, &format!("{ci} task update digest --every 12h"))?;

    let reader = token("reader", "--role read")?;
    let page = json(&cluster, &format!("{reader} audit digest --action update"))?;
    ensure!(column(&page, "actor") == json!(["ci"]), "{page:#}");
    ensure!(page["entries"][0]["after"]["every"] == "12h", "{page:#}");
    for (name, scope) in
        [("queue", "--queue mail"), ("type", "--type mail.send"), ("team", "--namespace shop")]
    {
        let scoped = token(name, &format!("--role read {scope}"))?;
        let (is_ok, text) = run(&cluster, &format!("{scoped} audit digest"))?;
        ensure!(!is_ok && text.contains("limited to"), "{scope}: {text}");
    }
    let error = token("-", "--role read").err().context("a token can pose as no actor")?;
    ensure!(error.to_string().contains("reserved"), "{error}");
    Ok(())
}
