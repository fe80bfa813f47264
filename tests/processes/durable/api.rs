//! Tests of events, journals and retries through the CLI and the HTTP API.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dtask_tests::cluster::{Cluster, binary, dtask};
use dtask_tests::http;
use serde_json::{Value, json};

pub(super) const PATIENCE: Duration = Duration::from_secs(60);

pub(super) fn start(mut cluster: Cluster) -> Result<Cluster> {
    cluster.start_all()?;
    cluster.until("the newest level", PATIENCE, |cluster| {
        let status = json(cluster, "cluster status");
        Ok(status.is_ok_and(|status| status["level"] == dtask_tests::LEVEL).then_some(()))
    })?;
    Ok(cluster)
}

/// The output of a command that must exit with `code`, followed by its errors if that is not 0.
pub(super) fn run(cluster: &Cluster, line: &str, code: i32) -> Result<String> {
    let output = dtask().args(["--server", &cluster.servers()]).args(line.split(' ')).output()?;
    let [out, errors] = [output.stdout, output.stderr].map(String::from_utf8);
    let (out, errors) = (out?, errors?);
    ensure!(output.status.code() == Some(code), "dtask {line}: {}: {out}{errors}", output.status);
    Ok(if code == 0 { out } else { out + &errors })
}

pub(super) fn json(cluster: &Cluster, line: &str) -> Result<Value> {
    Ok(serde_json::from_str(&run(cluster, &format!("-o json {line}"), 0)?)?)
}

pub(super) fn prints(cluster: &Cluster, line: &str, code: i32, text: &str) -> Result<()> {
    let output = run(cluster, line, code)?;
    ensure!(output.contains(text), "dtask {line} does not print {text:?}: {output}");
    Ok(())
}

/// Submits a shell script in which `flow` stands for `dtask flow`.
pub(super) fn submit(cluster: &Cluster, id: &str, script: &str) -> Result<()> {
    let script = format!("set -e; flow() {{ \"$0\" flow \"$@\"; }}; {script}");
    let payload = json!({"argv": ["sh", "-c", script, binary("dtask")]});
    let task = json!({"id": id, "type": "exec", "durable": true, "payload": payload});
    let response = http::post(cluster, 1, "/v1/tasks", &task)?;
    ensure!(response.status == 201, "{response:?}");
    Ok(())
}

pub(super) fn until_event_wait(cluster: &Cluster, id: &str) -> Result<()> {
    cluster.until("the wait for an event", PATIENCE, |cluster| {
        let status = http::get(cluster, 1, &format!("/v1/tasks/{id}/status"))?.body;
        Ok((status["wait"]["code"] == "event").then_some(()))
    })
}

/// The values of each page of a journal.
fn pages(cluster: &Cluster, node: usize, path: &str) -> Result<Vec<Vec<Value>>> {
    let (mut pages, mut token) = (Vec::new(), String::new());
    loop {
        let page = http::get(cluster, node, &format!("{path}&page_token={token}"))?.body;
        let changes = page["changes"].as_array().with_context(|| page.to_string())?;
        pages.push(changes.iter().map(|change| change["value"].clone()).collect());
        token = page["next_page_token"].as_str().unwrap_or_default().to_owned();
        if token.is_empty() {
            return Ok(pages);
        }
    }
}

#[test]
fn script_is_resumed_shown_and_followed_and_its_waits_are_not_failures() -> Result<()> {
    let mut cluster = start(Cluster::new(1)?)?;
    let script = "flow step build -- echo image-7; flow event early; flow event go; echo resumed; \
                  flow event last; echo finished";
    submit(&cluster, "release", script)?;
    prints(&cluster, "task send release early -1 --key k1", 0, "buffered")?;
    prints(&cluster, "task send release early -1 --key k1", 0, "repeated")?;
    prints(&cluster, "task send release early 2 --key k1", 4, "different request")?;
    prints(&cluster, "task send release go --if-waiting", 4, "not waiting")?;
    prints(&cluster, "task send release spare text", 0, "buffered")?;
    cluster.start_worker("w1", 1)?;
    until_event_wait(&cluster, "release")?;

    let table = run(&cluster, "task steps release", 0)?;
    let lines = table.lines().skip(1).map(|line| Vec::from_iter(line.split_whitespace().skip(1)));
    let lines = Vec::from_iter(lines.map(|words| words.join(" ")));
    let expected = [
        "early event sent early -1",
        "spare event buffered text",
        "build step succeeded",
        "early event succeeded",
        "go event waiting",
    ];
    let is_expected = lines.iter().zip(expected).all(|(line, start)| line.starts_with(start));
    ensure!(is_expected && lines.len() == 5 && lines[2].contains("image-7"), "{table}");
    prints(&cluster, "task wait release --timeout 1ms", 7, "waiting for the event go")?;
    ensure!(json(&cluster, "errors")?["errors"] == json!([]));
    ensure!(json(&cluster, "troubles")?["troubles"] == json!([]));

    let follow = ["--server", &cluster.servers(), "task", "logs", "--follow", "release"];
    let follower = dtask().args(follow).stdout(std::process::Stdio::piped()).spawn()?;
    prints(&cluster, "task send release go --if-waiting", 0, "delivered")?;
    until_event_wait(&cluster, "release")?;
    prints(&cluster, "task send release last", 0, "delivered")?;
    let followed = String::from_utf8(follower.wait_with_output()?.stdout)?;
    ensure!(followed.ends_with("finished\n"), "{followed}");
    prints(&cluster, "task wait release", 0, "succeeded")?;
    let latest =
        dtask().args(["--server", &cluster.servers(), "task", "logs", "release"]).output()?;
    ensure!(String::from_utf8(latest.stderr)?.contains("--all-attempts"));
    let latest = String::from_utf8(latest.stdout)?;
    let all = run(&cluster, "task logs release --all-attempts", 0)?;
    ensure!(latest.matches("resumed").count() == 1, "{latest}");
    ensure!(all.matches("resumed").count() == 2 && all.ends_with(&latest), "{all}");
    ensure!(run(&cluster, "task logs release --all-attempts --follow", 0)? == all);
    let journal = json(&cluster, "task steps release")?;
    let last = journal["changes"].as_array().and_then(|all| all.last()).context("no changes")?;
    ensure!(last["name"] == "last" && last["action"] == "succeeded", "{journal}");
    let stats = json(&cluster, "stats")?.to_string();
    ensure!(stats.contains("interrupted") && !stats.contains("failed"), "{stats}");
    prints(&cluster, "task send release go", 4, "already finished")?;

    run(&cluster, "task erase release --yes", 0)?;
    submit(&cluster, "release", "true")?;
    ensure!(json(&cluster, "task steps release")?["changes"] == json!([]));
    Ok(())
}

#[test]
fn step_key_is_a_request_key_and_a_task_id_in_the_callers_namespace() -> Result<()> {
    let cluster = start(Cluster::new(1)?)?;
    let shop = |line: String, code| run(&cluster, &format!("--namespace shop {line}"), code);
    // In hexadecimal, the second key fits into an id only without the namespace.
    for name in ["a".to_owned(), "a".repeat(28), format!("l/2/{}%2F#2", "é".repeat(300))] {
        let key = format!("bank/a~child.7:1:{name}@1800000000000000");
        let submit = format!("submit --durable --id {key} --unique {key} -- true");
        let id = shop(submit.clone(), 0)?;
        ensure!(id.starts_with("key-hash-") && shop(submit, 0)? == id, "{id}");
        let id = id.trim();
        run(&cluster, &format!("task get shop/{id}"), 0)?;
        ensure!(shop(format!("task send {id} go --key {key}"), 0)?.contains("buffered"));
        ensure!(shop(format!("task send {key} go --key {key}"), 0)?.contains("repeated"));
        shop(format!("submit --after-task {key} -- true"), 0)?;

        let created = http::post(&cluster, 1, "/v1/tasks", &json!({"id": key, "type": "a"}))?;
        ensure!(created.status == 201 && created.body["id"] == id, "{created:?}");
    }
    let refused = http::post(&cluster, 1, "/v1/tasks", &json!({"id": "a@1", "type": "a"}))?;
    ensure!(refused.body["errors"][0]["field"] == "id", "{refused:?}");
    // A queue's name may have the form of a key.
    run(&cluster, "queue pause a:1:b@2", 0)?;
    prints(&cluster, "queue list", 0, "a:1:b@2")
}

#[test]
fn follower_accepts_events_and_lists_them_at_once_in_pages() -> Result<()> {
    let cluster = start(Cluster::new(3)?)?;
    let node = cluster.follower()?;
    submit(&cluster, "order", "true")?;
    let send =
        |path: &str, value: &Value| http::post(&cluster, node, &format!("/v1/tasks/{path}"), value);
    let small = [json!([1]), json!("yes"), json!({"by": "ann"}), Value::Null];
    for value in &small {
        ensure!(send("order/events/go", value)?.body == json!({"outcome": "buffered"}));
    }
    let listed = pages(&cluster, node, "/v1/tasks/order/journal?page_size=3")?;
    ensure!(listed == [&small[..3], &small[3..]], "{listed:?}");

    run(&cluster, "submit plain --id plain", 0)?;
    let forked = send("plain/retry?from_step=a", &json!({}))?.body;
    ensure!(forked["errors"][0]["field"] == "from_step", "{forked}");
    for (path, bytes, status, reason) in [
        ("order/events/go?if_waiting", 1, 409, "NOT_WAITING"),
        ("order/events/go?run=2", 1, 409, "NOT_WAITING"),
        ("order/events/go?value=1", 1, 400, "FIELD_INVALID"),
        ("order/events/go", 300_000, 400, "FIELD_INVALID"),
        ("plain/events/go", 1, 400, "FIELD_INVALID"),
        ("missing/events/go", 1, 404, "NOT_FOUND"),
    ] {
        let refused = send(path, &"x".repeat(bytes).into())?;
        ensure!(
            refused.status == status && refused.body["reason"] == reason,
            "{path}: {refused:?}"
        );
    }
    for (path, status) in [("plain/journal", 400), ("order/journal?run=2", 404)] {
        ensure!(
            http::get(&cluster, node, &format!("/v1/tasks/{path}"))?.status == status,
            "{path}"
        );
    }

    // The fifth large value takes a page above 1 MiB.
    for _ in 0..6 {
        ensure!(send("order/events/go", &"x".repeat(250_000).into())?.status == 200);
    }
    let listed = pages(&cluster, node, "/v1/tasks/order/journal?run=1")?;
    ensure!(Vec::from_iter(listed.iter().map(Vec::len)) == [9, 1]);

    run(&cluster, "task cancel order", 0)?;
    let retried = send("order/retry", &json!({}))?.body;
    ensure!(retried["runs_count"] == 2, "{retried}");
    Ok(())
}

#[test]
fn retry_repeats_an_abandoned_wait() -> Result<()> {
    let mut cluster = start(Cluster::new(1)?)?;
    cluster.start_worker("w1", 1)?;
    submit(&cluster, "pay", "flow event go")?;
    until_event_wait(&cluster, "pay")?;
    run(&cluster, "task cancel pay", 0)?;
    prints(&cluster, "task wait pay", 1, "`dtask task retry pay`")?;
    prints(&cluster, "task steps pay", 0, "abandoned")?;
    prints(&cluster, "task retry pay --run 2", 3, "has no run 2")?;
    prints(&cluster, "task retry pay", 0, "run 2")?;
    run(&cluster, "task send pay go", 0)?;
    run(&cluster, "task wait pay", 0)?;
    prints(&cluster, "task trigger pay", 0, "run 3")?;
    prints(&cluster, "task steps pay --run 1", 0, "abandoned")?;
    prints(&cluster, "run --durable -- true", 2, "dtask submit --durable")
}

#[test]
fn schedule_shows_the_run_that_it_waits_for_and_needs_a_run_number_if_it_has_several() -> Result<()>
{
    let cluster = start(Cluster::new(1)?)?;
    run(&cluster, "submit unserved --durable --id tick --every 1s", 0)?;
    cluster.until("a skipped run", PATIENCE, |cluster| {
        Ok((json(cluster, "task get tick")?["runs_count"].as_u64() > Some(1)).then_some(()))
    })?;
    run(&cluster, "task send tick go 1", 0)?;
    let journal = json(&cluster, "task steps tick")?;
    ensure!(journal["run"] == 1 && journal["changes"][0]["value"] == 1, "{journal}");
    run(&cluster, "task trigger tick --overlap allow", 0)?;
    prints(&cluster, "task send tick go", 2, "several unfinished runs")?;
    prints(&cluster, "task send tick go --run 1", 0, "buffered")
}

#[test]
fn events_work_without_a_history_database_but_the_journal_is_not_listed() -> Result<()> {
    let mut cluster = Cluster::new(1)?;
    cluster.set_history_url("none".into());
    let cluster = start(cluster)?;
    submit(&cluster, "order", "true")?;
    prints(&cluster, "task send order go", 0, "buffered")?;
    prints(&cluster, "task steps order", 4, "--history none")?;
    run(&cluster, "task cancel order", 0)?;
    prints(&cluster, "task retry order", 2, "--all-steps")?;
    prints(&cluster, "task retry order --all-steps", 0, "run 2")
}
