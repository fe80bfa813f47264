//! What an operator of queues sees: named attempts, error groups, statistics, workers and the audit log.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dtask_tests::cluster::Place;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::Closed;

const PATIENCE: Duration = Duration::from_secs(60);

const WORKFLOW: &str = "\
id: flow
max_retries: 0
steps:
  - {name: first, type: greet}
  - {name: second, type: fail, payload: broken, after: [first]}
";

impl Closed {
    fn admin(&self, line: &str) -> Result<Value> {
        self.json(&self.with_key(), line)
    }

    /// Runs a command that ends with a failed run or a problem, and returns its standard output.
    fn failing(&self, line: &str) -> Result<String> {
        let output = self.say(&self.with_key(), &Vec::from_iter(line.split(' ')))?;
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
    let mut closed = Closed::start()?;
    for (name, handlers) in [
        ("mailer", &["greet=echo hello >&2", "fail=cat >&2; exit 1", "hold=sleep 600"][..]),
        ("other", &["unrelated=true"]),
    ] {
        let mut words = closed.token(name, &["--role", "worker", "--type", "*"])?;
        words.extend(handlers.iter().flat_map(|it| ["--handler".to_owned(), (*it).to_owned()]));
        closed.cluster.start_worker_at(name, 4, Place { words, ..Place::default() })?;
    }
    closed.workers(|list| list.contains("mailer") && list.contains("other"))?;
    closed.cluster.until("level 2", PATIENCE, |_| {
        Ok((closed.admin("cluster status")?["level"] == 2).then_some(()))
    })?;
    closed.cluster.signal_worker(2, Signal::STOP)?;
    for (name, story) in [
        ("attempts and errors", attempts_and_errors as fn(&Closed) -> Result<()>),
        ("schedule", schedule),
        ("moved task", moved_task),
        ("workflow log", workflow_log),
        ("rare type", rare_type),
        ("workers", workers),
    ] {
        story(&closed).context(name)?;
    }
    closed.cluster.kill_worker(2)?;
    dead_node(closed)
}

fn attempts_and_errors(closed: &Closed) -> Result<()> {
    closed.admin("submit greet --id hi --name receipt --queue mail")?;
    closed.admin("task wait hi")?;
    for (id, line) in [
        ("a", "/tmp/a/17.csv: No space left on device"),
        ("b", "/var/spool/report.pdf: No space left on device"),
        ("c", "the key has expired"),
    ] {
        let words = ["submit", "fail", "--id", id, "--name", "export", "--queue", "files"];
        let rest =
            ["--max-retries", "0", "--notify", "failure=http://hook.example", "--payload", line];
        closed.done(&closed.with_key(), &[&words[..], &rest].concat())?;
        closed.failing(&format!("task wait {id}"))?;
    }
    let found = &closed.admin("executions --type greet")?["executions"];
    let labels = ["task_id", "task_name", "type", "queue"].map(|field| column(found, field));
    ensure!(json!(labels) == json!([["hi"], ["receipt"], ["greet"], ["mail"]]), "{found}");
    let reader = closed.bearer("reader", &["--role", "read"])?;
    let (_, one) = closed.http(2, &[&reader], &format!("GET /v1/executions/{}", found[0]["id"]))?;
    ensure!(serde_json::from_str::<Value>(&one)? == found[0], "{one}");
    let table = closed.line(&closed.with_key(), "executions --queue mail --worker mailer")?;
    ensure!(table.contains("receipt") && !table.contains("export"), "{table}");

    let groups = &closed.admin("errors --type fail --queue files --worker mailer")?["errors"];
    ensure!(column(groups, "task_ids") == json!([["b", "a"], ["c"]]), "{groups}");
    ensure!(column(&groups[0]["tasks"], "name") == json!(["export", "export"]), "{groups}");
    let sources = ["types", "queues", "workers"].map(|field| &groups[0][field]);
    ensure!(json!(sources) == json!([["fail"], ["files"], ["mailer"]]), "{groups}");
    for filter in ["--type greet", "--worker other"] {
        ensure!(closed.admin(&format!("errors {filter}"))?["errors"] == json!([]), "{filter}");
    }
    let notices = closed.admin("task list --queue notify")?.to_string();
    ensure!(notices.contains("c: run 1 failed: exit code 1: the key has expired"), "{notices}");

    let stats = &closed.admin("stats --from -1h --step 1m --queue files")?["rows"];
    let total = |field| {
        column(stats, field).as_array().into_iter().flatten().filter_map(Value::as_u64).sum::<u64>()
    };
    ensure!((total("count"), total("first_attempts")) == (3, 3), "{stats}");
    ensure!(stats[0]["status"] == "failed" && stats[0]["wait_mean_s"].is_number(), "{stats}");
    Ok(())
}

fn schedule(closed: &Closed) -> Result<()> {
    closed.admin("submit fail --id nightly --name billing --every 24h --max-retries 0")?;
    closed.admin("task update nightly --every 12h")?;
    let edited = closed.admin("task get nightly")?;
    for _ in 0..3 {
        closed.admin("task trigger nightly")?;
        closed.failing("task wait nightly")?;
    }
    let runs = &closed.admin("task runs nightly --oldest-first")?["runs"];
    let task = closed.admin("task get nightly")?;
    ensure!(task["failing_since"] == runs[0]["finished_at"], "{task} {runs}");
    ensure!(task["spec_changed_at"] == edited["updated_at"], "{task} {edited}");
    let troubles: Value = serde_json::from_str(&closed.failing("-o json troubles")?)?;
    let own = json!([{"id": "nightly", "name": "billing", "type": "fail", "queue": "default",
        "since": task["failing_since"]}]);
    let examples = column(&troubles["troubles"], "tasks");
    ensure!(examples.as_array().is_some_and(|all| all.contains(&own)), "{troubles}");

    let second = runs[1]["scheduled_for"].as_str().context("a time")?;
    for (flag, expected) in [("--from", json!([3, 2])), ("--to", json!([1]))] {
        let runs = &closed.admin(&format!("task runs nightly {flag} {second}"))?["runs"];
        ensure!(column(runs, "run") == expected, "{flag}: {runs}");
    }
    ensure!(closed.admin("runs")?["runs"][0]["task_name"] == "billing");

    closed.admin("queue limit mail --rate 20/1m")?;
    for (action, detail) in
        [("update", "revision 2: every 1d -> 12h"), ("limit_queue", "rate none -> 20/1m")]
    {
        let entries = &closed.admin(&format!("audit --action {action}"))?["entries"];
        ensure!(column(entries, "detail") == json!([detail]), "{entries}");
    }
    let unknown = closed.refused(&closed.with_key(), &["audit", "--action", "edit"])?;
    ensure!(unknown.contains("limit_queue"), "{unknown}");
    Ok(())
}

/// An attempt keeps its queue, and a token of that queue does not learn the task's new name.
fn moved_task(closed: &Closed) -> Result<()> {
    closed.admin("submit greet --id moves --queue public --every 24h")?;
    closed.admin("task trigger moves")?;
    closed.admin("task wait moves")?;
    let token = closed.token("public", &["--role", "read", "--queue", "public"])?;
    ensure!(closed.json(&token, "executions")?["executions"][0]["type"] == "greet");
    closed.admin("task update moves --queue private --name confidential")?;
    let seen = &closed.json(&token, "executions")?["executions"][0];
    ensure!(seen["task_id"] == "moves" && seen["task_name"] == "", "{seen}");
    let own = &closed.admin("task executions moves")?["executions"][0];
    ensure!(own["queue"] == "public" && own["task_name"] == "confidential", "{own}");
    Ok(())
}

fn workflow_log(closed: &Closed) -> Result<()> {
    let file = closed.cluster.folder().join("flow.yaml");
    std::fs::write(&file, WORKFLOW)?;
    closed.line(&closed.with_key(), &format!("apply -f {}", file.display()))?;
    closed.failing("task wait flow")?;
    let log = closed.line(&closed.with_key(), "task logs flow")?;
    ensure!(log.contains("~first (succeeded) <==\nhello\n"), "{log}");
    ensure!(
        log.split_once("~second (failed) <==").is_some_and(|it| it.1.contains("broken")),
        "{log}"
    );
    Ok(())
}

/// A search by type stops after 100,000 attempts, and its page token continues there.
fn rare_type(closed: &Closed) -> Result<()> {
    let execute = |sql: &'static str| {
        tokio::runtime::Runtime::new()?.block_on(async {
            let url = format!("sqlite:{}", closed.cluster.history().display());
            sqlx::query(sql).execute(&sqlx::SqlitePool::connect(&url).await?).await?;
            anyhow::Ok(())
        })
    };
    // Attempts of an earlier task with a reused id, with ids above those of the real ones.
    execute(
        "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 100000) \
         INSERT INTO execution_logs SELECT 1000000 + i, 0, 'hi', 0, 1, 1, 'bulk', 'w', \
         'succeeded', 0, '', 0, 0, 0, 0, 0, x'', x'' FROM n",
    )?;
    let first = closed.admin("executions --type greet")?;
    ensure!(first["executions"] == json!([]) && first["partial"] == false, "{first}");
    let token = first["next_page_token"].as_str().context("a token")?;
    let next = closed.admin(&format!("executions --type greet --page-token {token}"))?;
    ensure!(column(&next["executions"], "queue") == json!(["default", "public", "mail"]), "{next}");
    ensure!(next["next_page_token"] == "", "{next}");
    Ok(())
}

fn workers(closed: &Closed) -> Result<()> {
    closed.admin("submit hold --id large --queue video --slots 3")?;
    closed.admin("submit hold --id waits --queue video --slots 2")?;
    closed.admin("submit hold --id gpu --queue render --require gpu=yes")?;
    closed.workers(|list| list.contains("3/4 (1 running)") && list.contains("unresponsive"))?;
    let list = closed.admin("queue list")?;
    let queue = |name: &str| list["queues"].as_array()?.iter().find(|it| it["name"] == name);
    let (video, render) = queue("video").zip(queue("render")).context("both queues")?;
    ensure!(
        video["workers"] == json!(["mailer"]) && video["types"][0]["free_slots"] == 1,
        "{video}"
    );
    ensure!(render["worker_count"] == 0 && render["types"][0]["workers"] == 0, "{render}");
    closed.admin("task cancel waits")?;
    closed.admin("task cancel large").map(drop)
}

fn dead_node(mut closed: Closed) -> Result<()> {
    let leader = closed.admin("cluster status")?["leader"].as_u64().context("a leader")?;
    let follower = leader as usize % 3 + 1;
    closed.cluster.kill(follower)?;
    let (at, troubles) = closed.cluster.until("the node is reported", PATIENCE, |_| {
        let list: Value = serde_json::from_str(&closed.failing("-o json troubles")?)?;
        let all = list["troubles"].as_array().into_iter().flatten();
        let nodes: Vec<Value> = all.filter(|it| it["kind"] == "node").cloned().collect();
        let is_dead = json!(nodes).to_string().contains(&format!("node {follower} at"))
            && json!(nodes).to_string().contains("is not responding");
        Ok(is_dead.then(|| (list["at"].clone(), nodes)))
    })?;
    ensure!(troubles.len() == 1 && troubles[0]["since"] != at, "at {at}: {troubles:?}");
    Ok(())
}
