//! Tests of retries that reuse a journal, and of the commands that act on a run with children.

use anyhow::{Context as _, Result, ensure};
use dtask_tests::cluster::Cluster;
use dtask_tests::http;
use serde_json::json;

use super::api::{PATIENCE, json, prints, run, start, submit, until_event_wait};

/// Shell code after which `$note NAME` is a command that appends NAME to the file of [`effects`].
fn prelude(cluster: &Cluster) -> Result<String> {
    let folder = cluster.folder().display();
    std::fs::write(cluster.folder().join("note"), format!("echo $1 >> {folder}/effects; echo $1"))?;
    Ok(format!("cd {folder}; note='sh {folder}/note'"))
}

/// The names that were noted since the last call.
fn effects(cluster: &Cluster) -> Result<String> {
    let file = cluster.folder().join("effects");
    let text = std::fs::read_to_string(&file).unwrap_or_default();
    std::fs::write(file, "")?;
    Ok(Vec::from_iter(text.lines()).join(" "))
}

/// The task of the entry `name` in the latest run.
fn child(cluster: &Cluster, id: &str, name: &str) -> Result<String> {
    let journal = json(cluster, &format!("task steps {id}"))?;
    let changes = journal["changes"].as_array().into_iter().flatten();
    let mut ids = changes.filter(|it| it["name"] == name).filter_map(|it| it["child_id"].as_str());
    Ok(ids.find(|id| !id.is_empty()).with_context(|| journal.to_string())?.to_owned())
}

fn retry_fork_and_erase(cluster: &mut Cluster) -> Result<()> {
    cluster.start_worker("w1", 2)?;
    let script = "flow step charge -- $note charge; \
                  printf 'a\\nb\\n' | flow map ship --max-retries 0 -- \
                  sh -c \"[ \\$0 = a -o -e $PWD/fixed ] && $note \\$0\"; \
                  flow step mail -- $note mail";
    submit(cluster, "order", &format!("{}; {script}", prelude(cluster)?))?;
    run(cluster, "task wait order", 1)?;
    ensure!(effects(cluster)? == "charge a");
    let (shipped, failed) =
        (child(cluster, "order", "ship/0")?, child(cluster, "order", "ship/1")?);
    let table = run(cluster, "task steps order", 0)?;
    ensure!(table.contains("1 failed, 1 succeeded") && table.contains(&failed), "{table}");
    ensure!(!table.contains(&shipped), "{table}");
    prints(cluster, "task steps order --expand", 0, &shipped)?;
    prints(cluster, &format!("task logs {shipped}"), 0, "a\n")?;
    prints(cluster, &format!("task retry {failed}"), 2, "child")?;
    prints(cluster, "task retry order --payload {\"argv\":[\"true\"]}", 2, "another payload")?;
    prints(cluster, "task retry order --from mail", 2, "no call named `mail`")?;

    std::fs::write(cluster.folder().join("fixed"), "")?;
    prints(cluster, "task retry --status failed --yes", 4, "the child `ship/1`")?;
    run(cluster, "task retry order --from /failed", 0)?;
    run(cluster, "task wait order", 0)?;
    ensure!(effects(cluster)? == "b mail");
    prints(cluster, "task steps order", 0, "copied")?;
    prints(cluster, "task retry order", 2, "has succeeded")?;

    // The second request is a repeat, although its journal could no longer be reused.
    let path = "/v1/tasks/order/retry";
    let refused = http::post(cluster, 1, path, &json!({"run": 1}))?;
    ensure!(refused.body.to_string().contains("a later run already repeats"), "{refused:?}");
    ensure!(refused.body["errors"][0]["field"] == "from_step", "{refused:?}");
    for _ in 0..2 {
        let again = json!({"run": 1, "from_step": "/failed", "request_id": "once"});
        let retried = http::post(cluster, 1, path, &again)?;
        ensure!(retried.body["runs_count"] == 3, "{retried:?}");
    }
    run(cluster, "task wait order", 0)?;
    ensure!(effects(cluster)? == "b mail");
    let both = http::post(cluster, 1, &format!("{path}?from_step=mail&all_steps"), &json!({}))?;
    ensure!(both.body["errors"][0]["field"] == "from_step", "{both:?}");
    ensure!(http::post(cluster, 1, &format!("{path}?from_step=mail"), &json!({}))?.status == 200);
    run(cluster, "task wait order", 0)?;
    ensure!(effects(cluster)? == "mail");

    prints(cluster, &format!("task erase {shipped} --yes"), 4, "erase order instead")?;
    let erased = json(cluster, "task erase --type exec --yes")?;
    ensure!(erased["refused"] == 0, "{erased}");
    cluster.until("the children are erased", PATIENCE, |cluster| {
        let left = http::get(cluster, 1, "/v1/executions")?.body;
        Ok((left["executions"] == json!([])).then_some(()))
    })?;
    run(cluster, &format!("task get {shipped}"), 3).map(drop)
}

#[test]
fn retry_and_fork_reuse_results_and_erase_covers_children() -> Result<()> {
    retry_fork_and_erase(&mut start(Cluster::new(1)?)?)
}

#[test]
fn cancelled_run_compensates_and_its_retry_starts_again() -> Result<()> {
    let mut cluster = start(Cluster::new(1)?)?;
    cluster.start_worker("w1", 2)?;
    let script = "flow step plan -- $note plan; flow undo refund --max-retries 0 -- false; \
                  flow step charge -- $note charge; \
                  flow call approve --durable -- \"$0\" flow event go";
    submit(&cluster, "order", &format!("{}; {script}", prelude(&cluster)?))?;
    let until_child_waits = |cluster: &Cluster| {
        cluster.until("the parent waits", PATIENCE, |cluster| {
            Ok((json(cluster, "task get order")?["wait"]["code"] == "children").then_some(()))
        })?;
        let id = child(cluster, "order", "approve")?;
        until_event_wait(cluster, &id).map(|()| id)
    };
    let approve = until_child_waits(&cluster)?;
    prints(&cluster, &format!("task steps {approve}"), 0, "waiting")?;
    prints(&cluster, "task retry order", 4, "unfinished run; wait for")?;
    run(&cluster, "queue pause default", 0)?;
    prints(&cluster, "task cancel order", 0, "has not finished yet: the run was cancelled")?;
    run(&cluster, &format!("task wait {approve}"), 1)?;
    let refund = cluster.until("the compensation", PATIENCE, |cluster| {
        Ok(child(cluster, "order", "refund").ok())
    })?;
    prints(&cluster, "task get order", 0, &format!("compensating in task {refund}"))?;
    run(&cluster, "queue purge default --yes", 0)?;
    run(&cluster, "queue resume default", 0)?;
    prints(&cluster, "task wait order", 1, "compensation failed: refund")?;
    ensure!(json(&cluster, &format!("task get {refund}"))?["status"] == "failed");
    ensure!(json(&cluster, "task retry --status failed --dry-run")?["count"] == 0);
    let undo = &json(&cluster, "task steps order")?["changes"][1];
    ensure!(undo["type"] == "exec" && undo["value"]["argv"] == json!(["false"]), "{undo}");
    ensure!(effects(&cluster)? == "plan charge");

    prints(&cluster, "task retry order --from charge", 2, "`refund` has run")?;
    prints(&cluster, "task retry order", 2, "`refund` has failed")?;
    run(&cluster, "queue pause default", 0)?;
    run(&cluster, &format!("task retry {refund}"), 0)?;
    for line in
        ["retry order", "retry order --all-steps", "retry order --from refund", "trigger order"]
    {
        prints(&cluster, &format!("task {line}"), 4, &format!("{refund} has not finished"))?;
    }
    run(&cluster, "queue resume default", 0)?;
    run(&cluster, &format!("task wait {refund}"), 1)?;
    for (line, note, repeated) in [
        ("task retry order --all-steps", "", "plan charge"),
        ("task retry order --from refund", "reuses 1 recorded call, up to `plan`", "charge"),
    ] {
        let (_, output) =
            dtask_tests::process::run_cli(&cluster.servers(), &Vec::from_iter(line.split(' ')))?;
        ensure!(output.contains(note) && output.contains("new idempotency keys"), "{output}");
        let approve = until_child_waits(&cluster)?;
        prints(&cluster, &format!("task send {approve} go"), 0, "delivered")?;
        run(&cluster, "task wait order", 0)?;
        ensure!(effects(&cluster)? == repeated);
    }
    prints(&cluster, &format!("task retry {refund}"), 2, "may have run again")?;
    prints(&cluster, "task retry --type exec --status failed --yes", 4, "may have run again")?;
    Ok(())
}

#[test]
fn failed_compensation_of_a_second_run_can_be_retried() -> Result<()> {
    let mut cluster = start(Cluster::new(1)?)?;
    cluster.start_worker("w1", 2)?;
    submit(&cluster, "order", "flow undo refund --max-retries 0 -- false; flow event go")?;
    for retry in [Some("task retry order --all-steps"), None] {
        until_event_wait(&cluster, "order")?;
        run(&cluster, "task cancel order", 0)?;
        prints(&cluster, "task wait order", 1, "compensation failed")?;
        retry.map(|line| run(&cluster, line, 0)).transpose()?;
    }
    // Only the row in history has no start time for the latest run.
    let last = cluster.until("the task has left memory", PATIENCE, |cluster| {
        let last = json(cluster, "task get order")?["last_run"].take();
        Ok(Some(last).filter(|it| it["started_at"].is_null()))
    })?;
    ensure!(last["run"] == 2 && last["finished_at"].is_string(), "{last}");
    run(&cluster, &format!("task retry {}", child(&cluster, "order", "refund")?), 0).map(drop)
}

#[test]
fn only_one_of_simultaneous_retries_of_a_run_and_its_compensation_is_accepted() -> Result<()> {
    let mut cluster = start(Cluster::new(3)?)?;
    cluster.start_worker("w1", 2)?;
    let mut pairs = Vec::new();
    for id in ["a", "b", "c"] {
        submit(&cluster, id, "flow undo refund --max-retries 0 -- false; flow event go")?;
        until_event_wait(&cluster, id)?;
        run(&cluster, &format!("task cancel {id}"), 0)?;
        prints(&cluster, &format!("task wait {id}"), 1, "compensation failed")?;
        pairs.push([format!("{id}/retry?all_steps"), child(&cluster, id, "refund")? + "/retry"]);
    }
    run(&cluster, "queue pause default", 0)?;
    for (first, paths) in pairs.iter().enumerate() {
        let post = |which: usize| {
            let (node, path) = ((first + which) % 3 + 1, format!("/v1/tasks/{}", paths[which]));
            http::post(&cluster, node, &path, &json!({})).map(|it| it.status)
        };
        let statuses = std::thread::scope(|scope| {
            let other = scope.spawn(|| post(1));
            anyhow::Ok([post(0)?, other.join().expect("no panic")?])
        })?;
        ensure!(matches!(statuses, [200, 400] | [409, 200]), "{paths:?}: {statuses:?}");
    }
    Ok(())
}

#[test]
fn retry_keeps_keys_and_events_and_asks_about_another_payload() -> Result<()> {
    let mut cluster = start(Cluster::new(1)?)?;
    cluster.start_worker("w1", 2)?;
    let script = "flow event go; flow step charge --record-failure -- \
                  sh -c \"$note \\$DTASK_IDEMPOTENCY_KEY; test -e fixed\"; flow event ok/1";
    let file = cluster.folder().join("job");
    std::fs::write(
        &file,
        format!("set -e; flow() {{ dtask flow \"$@\"; }}; {}; {script}", prelude(&cluster)?),
    )?;
    let command = format!("-- sh {}", file.display());
    run(&cluster, &format!("submit --durable --id bill --cron @yearly {command}"), 0)?;
    run(&cluster, "task trigger bill", 0)?;
    prints(&cluster, "task send bill ok/1", 0, "buffered")?;
    run(&cluster, "task send bill go", 0)?;
    run(&cluster, "task wait bill --run 1", 1)?;
    let key = effects(&cluster)?;
    ensure!(key.starts_with("bill:1:charge@"), "{key}");
    let (_, output) =
        dtask_tests::process::run_cli(&cluster.servers(), &["task", "retry", "bill"])?;
    ensure!(output.contains("run again: `charge`"), "{output}");
    ensure!(output.contains("steps keep their idempotency keys"), "{output}");
    run(&cluster, "task wait bill --run 2", 1)?;

    std::fs::write(cluster.folder().join("fixed"), "")?;
    run(&cluster, &format!("task update bill {command} south"), 0)?;
    prints(&cluster, "task retry bill", 2, "another payload")?;
    run(&cluster, "task retry bill --from /failed", 0)?;
    run(&cluster, "task wait bill --run 3", 0)?;
    ensure!(effects(&cluster)? == format!("{key} {key}"));
    // A second retry of the same run is new work.
    run(&cluster, "queue pause default", 0)?;
    run(&cluster, "task retry bill --run 1 --from /failed", 0)?;
    // It keeps its payload while it is queued.
    run(&cluster, "task update bill -- true", 0)?;
    run(&cluster, "queue resume default", 0)?;
    run(&cluster, "task wait bill --run 4", 0)?;
    ensure!(effects(&cluster)?.starts_with("bill:4:charge@"));
    Ok(())
}

#[cfg(feature = "services")]
mod services {
    use dtask_tests::postgres::Postgres;

    use super::*;

    #[test]
    fn retry_works_on_postgres_and_is_refused_if_rows_may_be_missing() -> Result<()> {
        let (postgres, mut cluster) = (Postgres::start()?, Cluster::new(1)?);
        cluster.set_history_url(postgres.create_database("history")?);
        let mut cluster = start(cluster)?;
        retry_fork_and_erase(&mut cluster)?;
        let left =
            "SELECT (SELECT count(*) FROM dtask_journal) + count(*) FROM tasks WHERE payload <> ''";
        cluster.until("nothing is left", PATIENCE, |_| {
            Ok((postgres.psql("history", left)? == "0").then_some(()))
        })?;

        run(&cluster, "submit unserved --durable --id old --cron @yearly --retain 1h", 0)?;
        for number in 1..=2 {
            run(&cluster, "task trigger old", 0)?;
            run(&cluster, &format!("task cancel old --run {number}"), 0)?;
        }
        let age = "UPDATE runs SET finished_at = finished_at - interval '2h' \
               WHERE task_id = 'old' AND run = 1 AND status = 'cancelled' RETURNING run";
        cluster.until("the run is stored", PATIENCE, |_| {
            Ok((postgres.psql("history", age)? == "1").then_some(()))
        })?;
        prints(&cluster, "task retry old --run 1", 2, "older than its retention")?;

        submit(&cluster, "pay", "flow event go")?;
        until_event_wait(&cluster, "pay")?;
        run(&cluster, "task cancel pay", 0)?;
        let gap = "INSERT INTO dtask_gaps VALUES (1, 1, 0, 0, 0, now())";
        postgres.psql("history", gap)?;
        prints(&cluster, "task retry pay", 2, "history has lost changes")?;
        prints(&cluster, "task retry pay --all-steps", 0, "run 2")
    }
}
