//! Tests of `why`, `troubles`, `forecast` and restores with durable scripts.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dtask_tests::cluster::{Cluster, ProcessOptions};
use dtask_tests::process::{binary, run_cli};
use dtask_tests::webhook;
use serde_json::Value;

const PATIENCE: Duration = Duration::from_secs(60);

/// A node, and a worker that runs commands.
fn start(mut cluster: Cluster) -> Result<Cluster> {
    cluster.start_all()?;
    cluster.start_worker("w1", 2)?;
    cluster.until("a leader is at the newest level", PATIENCE, |cluster| {
        let view = cluster.http(1, "/v1/cluster").unwrap_or_default();
        Ok((view["leader"].is_u64() && view["level"].as_u64() >= Some(3)).then_some(()))
    })?;
    Ok(cluster)
}

fn ok(cluster: &Cluster, line: &str) -> Result<String> {
    let (code, text) = run_cli(&cluster.servers(), &Vec::from_iter(line.split(' ')))?;
    ensure!(code == 0, "{line}: {text}\n{}", cluster.logs());
    Ok(text)
}

/// Writes the script of a task. `step NAME` appends its name to the file `steps`.
fn deploy(cluster: &Cluster, id: &str, body: &str) -> Result<PathBuf> {
    let (dtask, folder) = (binary("dtask"), cluster.folder());
    let script = format!(
        "set -e\nflow() {{ '{}' flow \"$@\"; }}\n\
         step() {{ flow step $1 -- sh -c \"echo $1 >> '{}/steps'\"; }}\n{body}\n",
        dtask.display(),
        folder.display()
    );
    let path = folder.join(format!("{id}.sh"));
    std::fs::write(&path, script)?;
    Ok(path)
}

fn submit(cluster: &Cluster, id: &str, body: &str) -> Result<()> {
    let script = deploy(cluster, id, body)?;
    ok(cluster, &format!("submit --durable --id {id} -- sh {}", script.display())).map(drop)
}

/// Waits until the text at `pointer` in a task's JSON contains `expected`.
fn until(cluster: &Cluster, id: &str, pointer: &str, expected: &str) -> Result<()> {
    cluster.until(&format!("{pointer} of {id} has {expected}"), PATIENCE, |cluster| {
        let task = cluster.http(1, &format!("/v1/tasks/{id}"))?;
        let text = task.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
        Ok(text.contains(expected).then_some(()))
    })
}

fn why(cluster: &Cluster, id: &str) -> Result<(String, Vec<String>)> {
    let answer: Value = serde_json::from_str(&ok(cluster, &format!("why {id} -o json"))?)?;
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let spans = answer["spans"].as_array().context("no spans")?.iter();
    let spans = spans.map(|span| format!("{}: {}", text(&span["code"]), text(&span["message"])));
    Ok((text(&answer["summary"]), spans.collect()))
}

#[test]
fn why_and_troubles_follow_a_run_through_its_waits_and_a_divergence() -> Result<()> {
    let cluster = start(Cluster::new(1)?)?;
    let original = "step build; flow event approval; flow sleep soak 2s; step ship";
    submit(&cluster, "release", original)?;
    until(&cluster, "release", "/wait/message", "the event approval")?;
    let (summary, _) = why(&cluster, "release")?;
    ensure!(summary.ends_with("is waiting for the event approval"), "{summary}");
    ok(&cluster, "troubles")?;

    deploy(&cluster, "release", &original.replace("build", "compile"))?;
    ok(&cluster, "task send release approval")?;
    until(&cluster, "release", "/wait/code", "diverged")?;
    let (code, text) = run_cli(&cluster.servers(), &["troubles"])?;
    let expected = ["journal_diverged", "compile", "deploy the earlier code", "task steps release"];
    ensure!(code == 4 && expected.iter().all(|it| text.contains(it)), "{text}");

    deploy(&cluster, "release", original)?;
    until(&cluster, "release", "/status", "succeeded")?;
    ok(&cluster, "troubles")?;
    let (summary, spans) = why(&cluster, "release")?;
    ensure!(summary.contains("succeeded; it ") && summary.ends_with(" for events"), "{summary}");
    let mut rest = spans.iter();
    for expected in [
        "running: attempt 1 on w1 was suspended",
        "event: it waited for the event approval",
        "running: attempt 2 on w1 diverged from the journal",
        "diverged: it waited for code that matches its journal: DIVERGED: ",
        "sleep: it slept in soak",
    ] {
        ensure!(rest.any(|span| span.starts_with(expected)), "{expected}: {spans:#?}");
    }
    Ok(())
}

#[test]
fn failed_compensation_is_notified_and_listed_until_it_is_deleted() -> Result<()> {
    let mut cluster = start(Cluster::new(1)?)?;
    let (url, bodies) = webhook::start()?;
    let args = vec!["--queue=notify".to_owned(), format!("--allow-http={url}")];
    cluster.start_worker_at("notifier", 1, ProcessOptions { args, ..Default::default() })?;
    cluster.until("the cluster is at level 4", PATIENCE, |cluster| {
        Ok((cluster.http(1, "/v1/cluster")?["level"].as_u64() >= Some(4)).then_some(()))
    })?;
    ok(&cluster, &format!("cluster settings --notify failure={url}"))?;
    submit(&cluster, "order", "flow undo refund --no-retry-exit 1 -- false; flow event packed")?;
    until(&cluster, "order", "/wait/code", "event")?;
    ok(&cluster, "task cancel order")?;

    let body = bodies.recv_timeout(PATIENCE)??;
    ensure!(body["event"] == "failure" && body["name"] == "order~refund", "{body}");
    let id = body["task"].as_str().context("no task")?;
    let task = cluster.http(1, &format!("/v1/tasks/{id}"))?;
    ensure!(task["max_retries"] == 10, "{task}");
    let (code, text) = run_cli(&cluster.servers(), &["troubles"])?;
    ensure!(code == 4 && text.contains("compensation_failed") && text.contains(id), "{text}");
    ok(&cluster, &format!("task delete {id}"))?;
    ok(&cluster, "troubles").map(drop)
}

#[test]
fn restore_pauses_the_runs_that_would_repeat_steps_with_sqlite() -> Result<()> {
    let old = Cluster::new(1)?;
    let url = format!("sqlite:{}", old.history().display());
    restore_pauses_the_runs_that_would_repeat_steps(old, &url)
}

fn restore_pauses_the_runs_that_would_repeat_steps(mut old: Cluster, url: &str) -> Result<()> {
    old.set_history_url(url.into());
    let mut old = start(old)?;
    submit(&old, "idle", "step first; flow event go; step last")?;
    submit(&old, "moved", "flow event go; step charge; flow event done")?;
    for id in ["idle", "moved"] {
        until(&old, id, "/wait/code", "event")?;
    }
    let backup = old.folder().join("all.dtask").display().to_string();
    ok(&old, &format!("cluster backup {backup}"))?;
    ok(&old, "task send moved go")?;
    until(&old, "moved", "/wait/message", "the event done")?;
    submit(&old, "newer", "step reserve; flow event go")?;
    until(&old, "newer", "/wait/code", "event")?;
    // This read waits until history has stored all changes.
    ok(&old, "task steps newer")?;
    old.kill_all();

    let mut new = Cluster::new(1)?;
    let restore = |data: PathBuf, history: &str| {
        ok(&new, &format!("cluster restore {backup} --data {} --history {history}", data.display()))
    };
    let text = restore(new.folder().join("trial"), "none")?;
    ensure!(text.matches("will run again, and the events").count() == 1, "{text}");
    let text = restore(new.data(1), url)?;
    let warnings = Vec::from_iter(text.lines().filter(|it| it.contains("check before resuming")));
    let [moved, newer] = warnings[..] else { anyhow::bail!("{text}") };
    ensure!(moved.contains("run again: charge; events that were lost: go;"), "{moved}");
    ensure!(newer.contains("task newer") && newer.contains("run again: reserve;"), "{newer}");

    new.set_history_url(url.into());
    let new = start(new)?;
    ok(&new, "cluster resume")?;
    ok(&new, "task send moved go")?;
    ok(&new, "task send idle go")?;
    until(&new, "idle", "/status", "succeeded")?;
    let steps = || std::fs::read_to_string(old.folder().join("steps"));
    ensure!(steps()? == "first\ncharge\nreserve\nlast\n", "{:?}", steps());
    ok(&new, "task resume moved")?;
    until(&new, "moved", "/wait/message", "the event done")?;
    ensure!(steps()?.ends_with("last\ncharge\n"), "{:?}", steps());
    // The repeated step has a change number of its own, so history keeps both rows.
    let text = ok(&new, "task steps moved")?;
    ensure!(text.matches("charge").count() == 2, "{text}");
    Ok(())
}

#[test]
fn saga_is_explained_and_restored_with_sqlite() -> Result<()> {
    let old = Cluster::new(1)?;
    let url = format!("sqlite:{}", old.history().display());
    saga_is_explained_and_restored(old, &url)
}

/// Waits until one of a task's spans starts with `expected`, and returns all of them.
fn until_span(cluster: &Cluster, id: &str, expected: &str) -> Result<Vec<String>> {
    cluster.until(&format!("why {id} has {expected}"), PATIENCE, |cluster| {
        let (_, spans) = why(cluster, id)?;
        Ok(spans.iter().any(|span| span.starts_with(expected)).then_some(spans))
    })
}

fn saga_is_explained_and_restored(mut old: Cluster, url: &str) -> Result<()> {
    old.set_history_url(url.into());
    let mut old = start(old)?;
    ok(&old, "queue pause held")?;
    let inner = deploy(&old, "inner", "printf 'a\\nb\\n' | flow map ship --queue held -- echo")?;
    let saga = format!(
        "flow undo refund --queue held --max-retries 0 -- false\n\
         flow call inner --durable -- sh {}\nflow call late -- true\nflow event go",
        inner.display()
    );
    submit(&old, "saga", &saga)?;
    until_span(&old, "saga", "paused_queue: child inner: child ship/1: queue held was paused")?;
    let backup = old.folder().join("all.dtask").display().to_string();
    ok(&old, &format!("cluster backup {backup}"))?;
    let forecast = ok(&old, &format!("forecast --backup {backup} --for 1h --trials 1"))?;
    ensure!(forecast.contains("*exec"), "{forecast}");
    ok(&old, "queue resume held")?;
    until(&old, "saga", "/wait/code", "event")?;
    let spans = until_span(&old, "saga", "children: it waited for the child inner")?;
    ensure!(spans.iter().any(|span| span.starts_with("paused_queue: child inner: ")), "{spans:#?}");
    let tasks = old.http(1, "/v1/tasks")?;
    let tasks = tasks["tasks"].as_array().context("no tasks")?;
    let id =
        |name: &str| tasks.iter().find(|it| it["name"] == name).and_then(|it| it["id"].as_str());
    let (inner, item) = id("saga~inner").zip(id("saga~ship/0")).context("no children")?;
    let (summary, _) = why(&old, item)?;
    ensure!(summary.contains(&format!("the child ship/0 of run 1 of task {inner}")), "{summary}");
    let (summary, _) = why(&old, inner)?;
    ensure!(summary.contains("it is the child inner of run 1 of task saga"), "{summary}");
    let week = ok(&old, "forecast --from 2047-01-01T00:00:00Z --trials 1 -o json")?;
    ensure!(week.replace([' ', '\n'], "").contains(r#""*exec":{"runs":{"median":5,"#), "{week}");
    old.kill_all();
    ok(&old, &format!("replay {}", old.data(1).display()))?;

    let mut new = Cluster::new(1)?;
    let data = new.data(1);
    let text =
        ok(&new, &format!("cluster restore {backup} --data {} --history {url}", data.display()))?;
    let warnings = Vec::from_iter(text.lines().filter(|it| it.contains("check before resuming")));
    ensure!(warnings.len() == 1 && text.contains("children that would run again: late;"), "{text}");
    new.set_history_url(url.into());
    let new = start(new)?;
    for line in ["cluster resume", "task resume saga", "queue pause held"] {
        ok(&new, line)?;
    }
    // The run gets here only with the result of `inner`, which cannot run again in a paused queue.
    until(&new, "saga", "/wait/code", "event")?;
    ok(&new, "task cancel saga")?;
    until(&new, "saga", "/wait/code", "compensating")?;
    until_span(&new, "saga", "paused_queue: compensation refund: queue held was paused")?;
    ok(&new, "queue resume held")?;
    until(&new, "saga", "/last_run/reason", "compensation failed: refund")?;
    let (code, text) = run_cli(&new.servers(), &["troubles"])?;
    ensure!(code == 4 && text.contains("saga~undo."), "{text}");
    Ok(())
}

#[test]
fn retry_that_a_restore_drops_continues_from_history_when_it_is_retried_again() -> Result<()> {
    let mut old = start(Cluster::new(1)?)?;
    submit(&old, "order", "step charge; flow event paid; step pack; flow event sent")?;
    until(&old, "order", "/wait/code", "event")?;
    ok(&old, "task cancel order")?;
    let backup = old.folder().join("all.dtask").display().to_string();
    for line in [&format!("cluster backup {backup}"), "task retry order", "task send order paid"] {
        ok(&old, line)?;
    }
    until(&old, "order", "/wait/message", "the event sent")?;
    // This read waits until history has stored all changes.
    ok(&old, "task steps order")?;
    old.kill_all();

    let mut new = Cluster::new(1)?;
    let (data, url) = (new.data(1), format!("sqlite:{}", old.history().display()));
    let text =
        ok(&new, &format!("cluster restore {backup} --data {} --history {url}", data.display()))?;
    ensure!(text.contains("run 2 cannot be continued"), "{text}");
    new.set_history_url(url);
    let new = start(new)?;
    ok(&new, "cluster resume")?;
    let payload = serde_json::json!({"argv": ["sh", old.folder().join("order.sh")]});
    ok(&new, &format!("task retry order --from sent --payload {payload}"))?;
    until(&new, "order", "/wait/message", "the event sent")?;
    let steps = std::fs::read_to_string(old.folder().join("steps"))?;
    ensure!(steps == "charge\npack\n", "{steps}");
    Ok(())
}

#[cfg(feature = "services")]
mod services {
    use dtask_tests::postgres::Postgres;

    use super::*;

    #[test]
    fn restore_pauses_the_runs_that_would_repeat_steps_with_postgres() -> Result<()> {
        let postgres = Postgres::start()?;
        let url = postgres.create_database("survivor")?;
        restore_pauses_the_runs_that_would_repeat_steps(Cluster::new(1)?, &url)
    }

    #[test]
    fn saga_is_explained_and_restored_with_postgres() -> Result<()> {
        let postgres = Postgres::start()?;
        let url = postgres.create_database("survivor")?;
        saga_is_explained_and_restored(Cluster::new(1)?, &url)
    }
}
