//! Tests of the views for queue operators: named attempts, error groups, statistics, workers and
//! the audit log.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dtask_tests::cluster::ProcessOptions;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::SecuredCluster;

const PATIENCE: Duration = Duration::from_secs(60);

const WORKFLOW: &str = "\
id: flow
max_retries: 0
steps:
  - {name: first, type: greet}
  - {name: second, type: fail, payload: broken, after: [first]}
";

impl SecuredCluster {
    fn admin(&self, line: &str) -> Result<Value> {
        self.json(&self.with_key(), line)
    }

    /// Runs a command that ends with a failed run or a problem, and returns its standard output.
    fn failing(&self, line: &str) -> Result<String> {
        let output = self.run_cli(&self.with_key(), &Vec::from_iter(line.split(' ')))?;
        ensure!(!output.status.success(), "`{line}` succeeded");
        Ok(String::from_utf8(output.stdout)?)
    }
}

/// One field of each item of a list.
fn column(list: &Value, field: &str) -> Value {
    list.as_array().into_iter().flatten().map(|item| item[field].clone()).collect()
}

#[test]
fn queue_work_is_named_grouped_and_counted() -> Result<()> {
    let mut secured = SecuredCluster::start()?;
    for (name, handlers) in [
        ("mailer", &["greet=echo hello >&2", "fail=cat >&2; exit 1", "hold=sleep 600"][..]),
        ("other", &["unrelated=true"]),
    ] {
        let mut args = secured.token(name, &["--role", "worker", "--type", "*"])?;
        args.extend(handlers.iter().flat_map(|it| ["--handler".to_owned(), (*it).to_owned()]));
        secured.cluster.start_worker_at(
            name,
            4,
            ProcessOptions { args, ..ProcessOptions::default() },
        )?;
    }
    secured.workers(|list| list.contains("mailer") && list.contains("other"))?;
    secured.cluster.until("the newest level", PATIENCE, |_| {
        Ok((secured.admin("cluster status")?["level"] == dtask_tests::LEVEL).then_some(()))
    })?;
    for (name, story) in [
        ("attempts and errors", attempts_and_errors as fn(&SecuredCluster) -> Result<()>),
        ("schedule", schedule),
        ("moved task", moved_task),
        ("workflow log", workflow_log),
        ("rare type", rare_type),
    ] {
        story(&secured).context(name)?;
    }
    // A stopped worker is listed only for a limited time, so nothing else may come in between.
    secured.cluster.signal_worker(2, Signal::STOP)?;
    workers(&secured).context("workers")?;
    secured.cluster.kill_worker(2)?;
    dead_node(secured)
}

fn attempts_and_errors(secured: &SecuredCluster) -> Result<()> {
    secured.admin("submit greet --id hi --name receipt --queue mail")?;
    secured.admin("task wait hi")?;
    for (id, line) in [
        ("a", "/tmp/a/17.csv: No space left on device"),
        ("b", "/var/spool/report.pdf: No space left on device"),
        ("c", "the key has expired"),
    ] {
        let words = ["submit", "fail", "--id", id, "--name", "export", "--queue", "files"];
        let rest =
            ["--max-retries", "0", "--notify", "failure=http://hook.example", "--payload", line];
        secured.run_ok(&secured.with_key(), &[&words[..], &rest].concat())?;
        secured.failing(&format!("task wait {id}"))?;
    }
    let found = &secured.admin("executions --type greet")?["executions"];
    let labels = ["task_id", "task_name", "type", "queue"].map(|field| column(found, field));
    ensure!(json!(labels) == json!([["hi"], ["receipt"], ["greet"], ["mail"]]), "{found}");
    let reader = secured.bearer("reader", &["--role", "read"])?;
    let (_, one) =
        secured.http(2, &[&reader], &format!("GET /v1/executions/{}", found[0]["id"]))?;
    ensure!(serde_json::from_str::<Value>(&one)? == found[0], "{one}");
    let table = secured.line(&secured.with_key(), "executions --queue mail --worker mailer")?;
    ensure!(table.contains("receipt") && !table.contains("export"), "{table}");

    let groups = &secured.admin("errors --type fail --queue files --worker mailer")?["errors"];
    ensure!(column(groups, "task_ids") == json!([["b", "a"], ["c"]]), "{groups}");
    ensure!(column(&groups[0]["tasks"], "name") == json!(["export", "export"]), "{groups}");
    let sources = ["types", "queues", "workers"].map(|field| &groups[0][field]);
    ensure!(json!(sources) == json!([["fail"], ["files"], ["mailer"]]), "{groups}");
    for filter in ["--type greet", "--worker other"] {
        ensure!(secured.admin(&format!("errors {filter}"))?["errors"] == json!([]), "{filter}");
    }
    let notices = secured.admin("task list --queue notify")?.to_string();
    ensure!(notices.contains("c: run 1 failed: exit code 1: the key has expired"), "{notices}");

    let stats = &secured.admin("stats --from -1h --step 1m --queue files")?["rows"];
    let total = |field| {
        column(stats, field).as_array().into_iter().flatten().filter_map(Value::as_u64).sum::<u64>()
    };
    ensure!((total("count"), total("first_attempts")) == (3, 3), "{stats}");
    ensure!(stats[0]["status"] == "failed" && stats[0]["wait_mean_s"].is_number(), "{stats}");
    Ok(())
}

fn schedule(secured: &SecuredCluster) -> Result<()> {
    secured.admin("submit fail --id nightly --name billing --every 24h --max-retries 0")?;
    secured.admin("task update nightly --every 12h")?;
    let edited = secured.admin("task get nightly")?;
    for _ in 0..3 {
        secured.admin("task trigger nightly")?;
        secured.failing("task wait nightly")?;
    }
    let runs = &secured.admin("task runs nightly --oldest-first")?["runs"];
    let task = secured.admin("task get nightly")?;
    ensure!(task["failing_since"] == runs[0]["finished_at"], "{task} {runs}");
    ensure!(task["spec_changed_at"] == edited["updated_at"], "{task} {edited}");
    let troubles: Value = serde_json::from_str(&secured.failing("-o json troubles")?)?;
    let own = json!([{"id": "nightly", "name": "billing", "type": "fail", "queue": "default",
        "since": task["failing_since"]}]);
    let examples = column(&troubles["troubles"], "tasks");
    ensure!(examples.as_array().is_some_and(|all| all.contains(&own)), "{troubles}");

    let second = runs[1]["scheduled_for"].as_str().context("a time")?;
    for (flag, expected) in [("--from", json!([3, 2])), ("--to", json!([1]))] {
        let runs = &secured.admin(&format!("task runs nightly {flag} {second}"))?["runs"];
        ensure!(column(runs, "run") == expected, "{flag}: {runs}");
    }
    ensure!(secured.admin("runs")?["runs"][0]["task_name"] == "billing");

    secured.admin("queue limit mail --rate 20/1m")?;
    for (action, detail) in
        [("update", "revision 2: every 1d -> 12h"), ("limit_queue", "rate none -> 20/1m")]
    {
        let entries = &secured.admin(&format!("audit --action {action}"))?["entries"];
        ensure!(column(entries, "detail") == json!([detail]), "{entries}");
    }
    let unknown = secured.refused(&secured.with_key(), &["audit", "--action", "edit"])?;
    ensure!(unknown.contains("limit_queue"), "{unknown}");
    Ok(())
}

/// An attempt keeps its queue, and a token of that queue does not learn the task's new name.
fn moved_task(secured: &SecuredCluster) -> Result<()> {
    secured.admin("submit greet --id moves --queue public --every 24h")?;
    secured.admin("task trigger moves")?;
    secured.admin("task wait moves")?;
    let token = secured.token("public", &["--role", "read", "--queue", "public"])?;
    ensure!(secured.json(&token, "executions")?["executions"][0]["type"] == "greet");
    secured.admin("task update moves --queue private --name confidential")?;
    let seen = &secured.json(&token, "executions")?["executions"][0];
    ensure!(seen["task_id"] == "moves" && seen["task_name"] == "", "{seen}");
    let own = &secured.admin("task executions moves")?["executions"][0];
    ensure!(own["queue"] == "public" && own["task_name"] == "confidential", "{own}");
    Ok(())
}

fn workflow_log(secured: &SecuredCluster) -> Result<()> {
    let file = secured.cluster.folder().join("flow.yaml");
    std::fs::write(&file, WORKFLOW)?;
    secured.line(&secured.with_key(), &format!("apply -f {}", file.display()))?;
    secured.failing("task wait flow")?;
    let log = secured.line(&secured.with_key(), "task logs flow")?;
    ensure!(log.contains("~first (succeeded) <==\nhello\n"), "{log}");
    ensure!(
        log.split_once("~second (failed) <==").is_some_and(|it| it.1.contains("broken")),
        "{log}"
    );
    Ok(())
}

/// A search by type stops after 100,000 attempts, and its page token continues there.
fn rare_type(secured: &SecuredCluster) -> Result<()> {
    let execute = |sql: &'static str| {
        tokio::runtime::Runtime::new()?.block_on(async {
            let url = format!("sqlite:{}", secured.cluster.history().display());
            sqlx::query(sql).execute(&sqlx::SqlitePool::connect(&url).await?).await?;
            anyhow::Ok(())
        })
    };
    // Attempts of an earlier task with a reused id, with ids above those of the real ones.
    execute(
        "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 100000) \
         INSERT INTO execution_logs SELECT 1000000 + i, 0, 'hi', 0, 1, 1, 'bulk', 'w', \
         'succeeded', 0, '', 0, 0, 0, 0, 0, x'', x'', NULL, NULL FROM n",
    )?;
    let first = secured.admin("executions --type greet")?;
    ensure!(first["executions"] == json!([]) && first["partial"] == false, "{first}");
    let token = first["next_page_token"].as_str().context("a token")?;
    let next = secured.admin(&format!("executions --type greet --page-token {token}"))?;
    ensure!(column(&next["executions"], "queue") == json!(["default", "public", "mail"]), "{next}");
    ensure!(next["next_page_token"] == "", "{next}");
    Ok(())
}

fn workers(secured: &SecuredCluster) -> Result<()> {
    secured.admin("submit hold --id large --queue video --slots 3")?;
    secured.admin("submit hold --id waits --queue video --slots 2")?;
    secured.admin("submit hold --id gpu --queue render --require gpu=yes")?;
    secured.workers(|list| list.contains("3/4 (1 running)") && list.contains("unresponsive"))?;
    let list = secured.admin("queue list")?;
    let queue = |name: &str| list["queues"].as_array()?.iter().find(|it| it["name"] == name);
    let (video, render) = queue("video").zip(queue("render")).context("both queues")?;
    ensure!(
        video["workers"] == json!(["mailer"]) && video["types"][0]["free_slots"] == 1,
        "{video}"
    );
    ensure!(render["worker_count"] == 0 && render["types"][0]["workers"] == 0, "{render}");
    secured.admin("task cancel waits")?;
    secured.admin("task cancel large").map(drop)
}

fn dead_node(mut secured: SecuredCluster) -> Result<()> {
    let leader = secured.admin("cluster status")?["leader"].as_u64().context("a leader")?;
    let follower = leader as usize % 3 + 1;
    secured.cluster.kill(follower)?;
    let (at, troubles) = secured.cluster.until("the node is reported", PATIENCE, |_| {
        let list: Value = serde_json::from_str(&secured.failing("-o json troubles")?)?;
        let all = list["troubles"].as_array().into_iter().flatten();
        let nodes: Vec<Value> = all.filter(|it| it["kind"] == "node").cloned().collect();
        let is_dead = json!(nodes).to_string().contains(&format!("node {follower} at"))
            && json!(nodes).to_string().contains("is not responding");
        Ok(is_dead.then(|| (list["at"].clone(), nodes)))
    })?;
    ensure!(troubles.len() == 1 && troubles[0]["since"] != at, "at {at}: {troubles:?}");
    Ok(())
}
