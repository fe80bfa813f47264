//! Tests that by default no work is repeated, dropped, moved or run against its dependencies.

use dtask_tests::http::post;

use super::*;

fn line(cluster: &Cluster, words: &str) -> Result<String> {
    ok(cluster, &Vec::from_iter(words.split(' ')))
}

/// Runs a command that the cluster must refuse, and returns the error.
fn refused(cluster: &Cluster, words: &str) -> Result<String> {
    let output = run_cli(cluster, &Vec::from_iter(words.split(' ')))?;
    let error = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(matches!(output.status.code(), Some(2..=4)), "{words}: {}: {error}", output.status);
    Ok(error)
}

/// The last run of a task, once that has the number `run` and has finished.
fn finished(cluster: &Cluster, id: &str, run: u32) -> Result<Value> {
    cluster.until("the run has finished", PATIENCE, |cluster| {
        let last = task(cluster, id)?["last_run"].take();
        Ok(Some(last).filter(|it| it["run"] == run && it["finished_at"].is_string()))
    })
}

#[test]
fn at_most_once_task_is_not_retried_after_a_timeout_or_a_signal() -> Result<()> {
    let cluster = &cluster(1)?;
    for (id, script) in [("slow", "sleep 60"), ("killed", "kill -9 $$")] {
        let options = ["--cron", "@yearly", "--timeout", "300ms", "--", "sh", "-c", script];
        ok(cluster, &[&["submit", "--id", id][..], &options].concat())?;
        line(cluster, &format!("task update {id} --delivery at-most-once"))?;
        line(cluster, &format!("task trigger {id}"))?;
        let run = finished(cluster, id, 1)?;
        ensure!(run["status"] == "failed" && run["attempts"] == 1, "{run}");
    }
    Ok(())
}

#[test]
fn retry_obeys_the_failure_of_its_dependency_and_a_trigger_does_not() -> Result<()> {
    let cluster = &cluster(1)?;
    let ready = cluster.folder().join("ready");
    line(cluster, &format!("submit --id export --max-retries 0 -- test -e {}", ready.display()))?;
    line(cluster, "submit --id mail --after-task export -- true")?;
    line(cluster, "submit --id bill --after-task export --on-upstream-failure fail -- true")?;
    line(cluster, "submit --id orphan --after-task mail -- true")?;
    finished(cluster, "orphan", 1)?;
    line(cluster, "task retry export")?;
    line(cluster, "task retry mail")?;
    let run = finished(cluster, "mail", 2)?;
    ensure!(run["status"] == "skipped" && run["reason"] == "upstream", "{run}");
    line(cluster, "task trigger mail")?;
    ensure!(finished(cluster, "mail", 3)?["status"] == "succeeded");

    // A bulk retry starts with the tasks that others depend on.
    std::fs::write(ready, "")?;
    line(cluster, "task retry bill export")?;
    ensure!(finished(cluster, "bill", 2)?["status"] == "succeeded");

    line(cluster, "task delete mail")?;
    let error = refused(cluster, "task retry orphan")?;
    ensure!(error.contains("was deleted") && error.contains("dtask task trigger"), "{error}");
    Ok(())
}

#[test]
fn every_node_refuses_an_id_whose_namespace_the_request_does_not_name() -> Result<()> {
    let cluster = &cluster(3)?;
    for node in [cluster.leader()?, cluster.follower()?] {
        let spec = |id, queue| json!({"id": format!("{id}{node}"), "type": "t", "queue": queue});
        let tasks = [spec("order/", "mail"), spec("plain", "mail"), spec("shop/", "shop/mail")];
        let batch = post(cluster, node, "/v1/tasks/batch", &json!({ "tasks": tasks }))?.body;
        let is_refused = |at: usize| batch["results"][at]["error"].is_object();
        ensure!([0, 1, 2].map(is_refused) == [true, false, false], "{batch}");
        let single = post(cluster, node, "/v1/tasks", &tasks[0])?;
        ensure!(single.status == 400, "{single:?}");

        let keyed = json!({"request_id": format!("order/{node}"), "tasks": [{"type": "t"}]});
        let keyed = post(cluster, node, "/v1/tasks/batch", &keyed)?.body;
        ensure!(keyed["results"][0]["error"].is_object(), "{keyed}");

        let url = format!("http://127.0.0.1:{}/v1/tasks", cluster.http_port(node));
        ureq::post(&url).header("DTask-Namespace", "order").send_json(&tasks[0])?;
    }
    let error = refused(cluster, "submit t --id order/18 --queue mail")?;
    ensure!(error.contains(r#""order/mail""#) && error.contains(r#""order:18""#), "{error}");
    line(cluster, "submit t --id nightly --every 1h --namespace shop")?;
    ensure!(line(cluster, "export")?.contains("queue: shop/default"));
    Ok(())
}

#[test]
fn keys_merge_only_the_same_work() -> Result<()> {
    let cluster = &cluster(1)?;
    let works = ["invoice", "reindex", "-- sh a.sh 1", "-- sh b.sh", "-- sh a.sh 2"];
    for (id, work) in works.iter().enumerate() {
        line(cluster, &format!("submit --id {id} --key 7 --overlap buffer-latest --in 1h {work}"))?;
    }
    for (id, status) in ["waiting", "waiting", "skipped", "waiting", "waiting"].iter().enumerate() {
        ensure!(task(cluster, &id.to_string())?["status"] == *status, "{}", works[id]);
    }
    let holder = line(cluster, "submit --unique 7 --in 1h -- echo a")?;
    ensure!(line(cluster, "run --detach --unique 7 -- echo a")? == holder);
    let error = refused(cluster, "submit --unique 7 -- echo b")?;
    ensure!(error.contains("another command") && error.contains("into the key"), "{error}");
    Ok(())
}

#[test]
fn schedule_has_no_age_limit_unless_it_was_stored_with_one() -> Result<()> {
    let cluster = &cluster(1)?;
    let submit = |id, more| line(cluster, &format!("submit t --id {id} --cron @monthly{more}"));
    let limit = |id| anyhow::Ok(task(cluster, id)?["catch_up"].take());
    submit("new", "")?;
    submit("all", " --misfire fire-all")?;
    ensure!(limit("new")?.is_null() && limit("all")?.is_string());
    ensure!(!line(cluster, "export")?.contains("catch_up"));

    // Release 0.4.0 stored this limit for the submit without the option.
    submit("old", " --catch-up 24h")?;
    submit("old", "")?;
    refused(cluster, "submit t --id old --cron @daily")?;
    line(cluster, "task update old --priority 7")?;
    ensure!(limit("old")? == limit("all")? && line(cluster, "export")?.contains("catch_up"));
    line(cluster, "task update old --reset catch-up")?;
    ensure!(limit("old")?.is_null());
    Ok(())
}
