//! Tests that emptying a queue spares its schedules, that bulk operations name the schedules that
//! they change, and that a deleted schedule can be brought back.

use std::io::Write as _;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use dtask_tests::cluster::Cluster;
use dtask_tests::http::{get, post};
use dtask_tests::process::binary;
use serde_json::{Value, json};

use super::{PATIENCE, cluster, task};

/// Runs a shell line in which `dtask` is a client of the cluster, with `input` as standard input.
/// Checks the exit status, and returns both output streams.
fn shell_with(cluster: &Cluster, line: &str, input: &str, status: i32) -> Result<String> {
    let binaries = binary("dtask").parent().context("a folder")?.display().to_string();
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("PATH={binaries}:$PATH; {{ {line}\n}} 2>&1")]);
    shell.current_dir(cluster.folder()).env("DTASK_SERVER", cluster.servers()).env("SHELL", "sh");
    let mut child = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    child.stdin.take().context("a pipe")?.write_all(input.as_bytes())?;
    let output = child.wait_with_output()?;
    let text = String::from_utf8(output.stdout)?;
    ensure!(output.status.code() == Some(status), "{line}: {}\n{text}", output.status);
    Ok(text)
}

fn shell(cluster: &Cluster, line: &str) -> Result<String> {
    shell_with(cluster, line, "", 0)
}

/// Runs a line on a pseudo-terminal, on which `answers` are typed.
fn on_terminal(cluster: &Cluster, line: &str, answers: &str, status: i32) -> Result<String> {
    shell_with(cluster, &format!("script -qec '{line}' /dev/null"), answers, status)
}

fn contains(text: &str, parts: &[&str]) -> Result<()> {
    parts.iter().try_for_each(|part| {
        ensure!(text.contains(part), "no {part:?} in:\n{text}");
        Ok(())
    })
}

/// Runs the last command that a text suggests.
fn undo(cluster: &Cluster, text: &str) -> Result<String> {
    shell(cluster, text.rsplit('`').nth(1).context("a command")?)
}

fn submit(cluster: &Cluster, tasks: Value) -> Result<()> {
    let reply = post(cluster, 1, "/v1/tasks/batch", &json!({ "tasks": tasks }))?;
    let results = reply.body["results"].as_array().with_context(|| format!("{reply:?}"))?;
    let refused = results.iter().find(|result| !result["error"].is_null());
    ensure!(refused.is_none(), "{refused:?}");
    Ok(())
}

fn check_status(cluster: &Cluster, ids: &str, status: &str) -> Result<()> {
    ids.split(' ').try_for_each(|id| {
        let task = task(cluster, id)?;
        ensure!(task["status"] == status, "{id} is not {status}: {task}");
        Ok(())
    })
}

fn listed(cluster: &Cluster, query: &str) -> Result<Vec<String>> {
    let reply = get(cluster, 1, &format!("/v1/tasks?{query}"))?;
    let tasks = reply.body["tasks"].as_array().with_context(|| format!("{reply:?}"))?;
    Ok(tasks.iter().filter_map(|task| Some(task["id"].as_str()?.to_owned())).collect())
}

fn await_count(cluster: &Cluster, query: &str, count: usize) -> Result<()> {
    cluster.until(query, PATIENCE, |_| Ok((listed(cluster, query)?.len() == count).then_some(())))
}

fn schedule(id: &str, queue: &str) -> Value {
    json!({"id": id, "type": "digest", "queue": queue, "cron_expr": "0 6 29 2 *"})
}

fn one_off(id: &str, queue: &str) -> Value {
    json!({"id": id, "type": "welcome", "queue": queue})
}

#[test]
fn purge_cancels_only_the_waiting_one_off_tasks_of_its_queue() -> Result<()> {
    let cluster = &cluster(1)?;
    let steps = json!([{"name": "send", "type": "welcome", "queue": "mail"}]);
    let sleep = json!({"argv": ["sleep", "600"]});
    submit(
        cluster,
        json!([
            schedule("idle", "mail"),
            schedule("due", "mail"),
            {"id": "nightly", "cron_expr": "0 6 29 2 *", "steps": steps},
            {"id": "flow", "max_retries": 0, "steps": steps},
            {"id": "busy", "queue": "mail", "type": "exec", "payload": sleep},
            {"id": "later", "queue": "mail", "type": "welcome", "at": "2099-01-01T00:00:00Z"},
            {"id": "keyed", "queue": "mail", "type": "welcome", "key": "k", "overlap": "buffer-one"},
            one_off("held", "mail"),
            one_off("other", "mail2"),
        ]),
    )?;
    shell(
        cluster,
        "dtask task trigger due && dtask task trigger nightly && dtask task pause held",
    )?;
    await_count(cluster, "status=running", 3)?;
    contains(&shell(cluster, "dtask queue list")?, &["w (cannot run the waiting tasks)"])?;

    let kept = "not changed: 2 schedules and 1 step of scheduled runs";
    contains(&shell(cluster, "dtask queue purge mail --dry-run")?, &["4 tasks (", kept])?;
    shell_with(cluster, "dtask queue purge mail", "", 2)?;
    shell_with(cluster, "dtask queue purge '' --yes", "", 2)?;
    shell_with(cluster, "dtask queue purge 'shop/*' --yes", "", 2)?;
    contains(&shell(cluster, "dtask queue purge mail --yes")?, &["4 cancelled", kept])?;
    check_status(cluster, "later keyed held", "cancelled")?;
    check_status(cluster, "idle", "waiting")?;
    check_status(cluster, "due other", "ready")?;
    check_status(cluster, "busy nightly", "running")?;
    // A workflow whose step was purged ends, and a purged task does not keep its key.
    shell_with(cluster, "dtask task wait flow --timeout 60s", "", 1)?;
    shell(cluster, "dtask submit welcome --id again --queue mail --key k --overlap buffer-one")?;
    check_status(cluster, "again", "ready")?;

    contains(&shell(cluster, "dtask task cancel busy")?, &["busy is being cancelled"])?;
    let hint = shell_with(cluster, "dtask submit 'a;b c' --wait --wait-timeout 1ms", "", 7)?;
    contains(&hint, &["--handler 'a;b c=COMMAND'`", "submit -- 'a;b c'`"])
}

#[test]
fn unset_variable_does_not_widen_an_action_or_spoil_a_task() -> Result<()> {
    let cluster = &cluster(1)?;
    submit(cluster, json!([one_off("a", "q"), schedule("b", "q")]))?;
    std::fs::write(cluster.folder().join("deep"), "[".repeat(5_000) + &"]".repeat(5_000))?;
    for (line, error) in [
        ("dtask task cancel --namespace '' --queue q --yes", "DTASK_NAMESPACE is empty"),
        ("DTASK_NAMESPACE= dtask task delete --all --yes", "DTASK_NAMESPACE is empty"),
        ("DTASK_NAMESPACE= dtask queue purge q --yes", "DTASK_NAMESPACE is empty"),
        ("DTASK_NAMESPACE= dtask apply -f . --owner o --prune", "DTASK_NAMESPACE is empty"),
        ("dtask submit --cwd '' -- true", "cwd is empty"),
        ("dtask submit --env DTASK_TASK_ID=x -- true", "cannot set DTASK_TASK_ID"),
        ("dtask submit greet --payload @deep", "127 levels"),
        ("dtask task update a --payload @deep", "127 levels"),
        ("dtask task trigger b --payload @deep", "127 levels"),
        ("dtask task send a go @deep", "127 levels"),
    ] {
        contains(&shell_with(cluster, line, "", 2)?, &[error])?;
    }
    // An empty namespace still overrides the environment for a request to the whole cluster.
    shell(cluster, "DTASK_NAMESPACE=shop dtask troubles --namespace ''")?;
    ensure!(listed(cluster, "status=pending")?.len() == 2);
    Ok(())
}

#[test]
fn recurring_false_selects_one_off_tasks() -> Result<()> {
    let cluster = &cluster(1)?;
    submit(cluster, json!([schedule("a1", "q"), schedule("a2", "q"), one_off("a3", "q")]))?;
    shell(cluster, "dtask task cancel a2")?;
    for query in ["recurring=false", "one_off=true&queue=q", "recurring=0&prefix=a"] {
        ensure!(listed(cluster, query)? == ["a3"], "{query}");
    }
    ensure!(listed(cluster, "recurring=false&failing=true")?.is_empty());
    ensure!(listed(cluster, "queue=q")?.len() == 3);
    ensure!(get(cluster, 1, "/v1/tasks?recurring=true&one_off=true")?.status == 400);
    // Without `all`, a client that sends every default value would select every one-off task.
    let defaults = json!({"filter": {"failing": false, "recurring": false}});
    ensure!(post(cluster, 1, "/v1/tasks/delete", &defaults)?.status == 400);
    for selection in [json!({"all": true}), json!({"ids": ["a1", "a3"]})] {
        let mut body = selection;
        (body["filter"], body["dry_run"]) = (json!({"recurring": false}), json!(true));
        let seen = post(cluster, 1, "/v1/tasks/delete", &body)?.body;
        ensure!(seen["first"] == json!(["a3"]) && seen["schedule_count"] == 0, "{body}: {seen}");
    }
    contains(&shell(cluster, "dtask task delete --one-off --yes")?, &["1 deleted"])?;
    ensure!(listed(cluster, "")? == ["a2", "a1"]);
    Ok(())
}

#[test]
fn cancel_delete_and_erase_select_schedules_only_on_request() -> Result<()> {
    let cluster = &cluster(1)?;
    let steps = json!([{"name": "send", "type": "welcome", "queue": "mail"}]);
    let nightly = json!({"id": "nightly", "cron_expr": "0 6 29 2 *", "steps": steps});
    let [idle, ended, over] = ["idle", "ended", "over"].map(|id| schedule(id, "mail"));
    submit(cluster, json!([idle, ended, over, nightly]))?;
    shell(cluster, "dtask task cancel ended over && dtask task trigger nightly")?;
    await_count(cluster, "status=ready", 1)?;
    let selections = [
        json!({"filter": {"queue": "mail"}}),
        json!({"search": {"queue": "mail"}, "rate": 100}),
        json!({"all": true}),
        json!({"all": true, "rate": 100}),
    ];
    for (number, mut body) in selections.into_iter().enumerate() {
        let (first, second) = (format!("a{number}"), format!("b{number}"));
        for (act, id) in [("cancel", &first), ("erase", &first), ("delete", &second)] {
            if act != "erase" {
                submit(cluster, json!([one_off(id, "mail")]))?;
            }
            for (dry_run, count) in [(true, "count"), (false, "done")] {
                body["dry_run"] = dry_run.into();
                let reply = post(cluster, 1, &format!("/v1/tasks/{act}"), &body)?.body;
                ensure!(
                    reply["first"] == json!([id]) && reply[count] == 1,
                    "{act} {body}: {reply}"
                );
                let refused = if act == "erase" { &reply["kept_schedules"] } else { &json!(0) };
                ensure!(
                    reply["refused"] == *refused && reply["kept_steps"] == 1,
                    "{act} {body}: {reply}"
                );
            }
        }
    }
    check_status(cluster, "idle", "waiting")?;
    check_status(cluster, "nightly", "running")?;
    check_status(cluster, "ended over", "cancelled")?;
    let spared = shell(cluster, "dtask task delete --status cancelled --yes")?;
    contains(&spared, &["not changed: 2 schedules", "use --recurring"])?;
    let spared = shell(cluster, "dtask task delete --all --dry-run")?;
    contains(&spared, &["replace --all with --recurring", "deletes active schedules", "--status"])?;
    let refused = shell_with(cluster, "dtask task erase --name over --yes", "", 4)?;
    contains(&refused, &["0 erased, 1 refused", "over: ", "with the filter `recurring`"])?;
    shell(cluster, "dtask task erase --name over --one-off --yes")?;

    submit(cluster, json!([one_off("once", "mail")]))?;
    shell(cluster, "dtask task cancel once")?;
    let erased = shell(cluster, "dtask task erase --recurring --name over --yes")?;
    contains(&erased, &["schedules erased: over"])?;
    let deleted = shell(cluster, "dtask task delete --recurring --status cancelled --yes")?;
    contains(&deleted, &["1 deleted", "schedules deleted: ended"])?;
    shell(cluster, "dtask task cancel --recurring --queue mail --yes")?;
    check_status(cluster, "idle once", "cancelled")
}

#[test]
fn bulk_operations_name_schedules_and_their_undo_commands_work() -> Result<()> {
    let cluster = &cluster(1)?;
    let mut tasks = Vec::from_iter((0..8).map(|n| one_off(&format!("m{n}"), "mail")));
    let mut limited = schedule("twice", "limited");
    limited["max_runs"] = json!(2);
    tasks.extend([schedule("weekly", "mail"), limited]);
    submit(cluster, tasks.into())?;
    let preview = shell(cluster, "dtask task pause --status pending --queue mail --dry-run")?;
    contains(&preview, &["8 one-off tasks (m0, ", "1 schedule (weekly)", "task resume weekly`"])?;

    contains(&on_terminal(cluster, "dtask task pause --queue mail", "no\n", 2)?, &["pause them?"])?;
    let asked = on_terminal(cluster, "dtask task cancel --queue mail", "yes\n", 0)?;
    contains(&asked, &["8 cancelled", "not changed: 1 schedule"])?;
    on_terminal(cluster, "dtask task delete weekly", "no\n", 2)?;
    on_terminal(cluster, "dtask task delete weekly m0", "no\n", 2)?;
    check_status(cluster, "weekly", "waiting")?;

    for line in ["cancel --recurring", "pause --all", "delete --recurring"] {
        let done = shell(cluster, &format!("dtask task {line} --yes"))?;
        contains(done.lines().rev().nth(1).unwrap_or_default(), &["schedules "])?;
        undo(cluster, &done)?;
        for id in ["weekly", "twice"] {
            let task = task(cluster, id)?;
            ensure!(task["next_run_at"].is_string() && task["paused"].is_null(), "{line}: {task}");
        }
    }
    Ok(())
}

#[test]
fn deleted_schedule_comes_back_with_all_its_settings() -> Result<()> {
    let cluster = &cluster(1)?;
    submit(
        cluster,
        json!([
            {
                "id": "cron", "name": "Daily: 'digest'", "type": "digest", "queue": "a b",
                "cron_expr": "0 6 29 2 *", "timezone": "Europe/Paris", "tags": {"team": "no"},
                "payload": {"to": ["a", 1.5, null]}, "priority": 9, "notify": {"failure": "secret:ops"},
            },
            {"id": "shop/flow", "queue": "shop/default", "every": "24h", "steps": [
                {"name": "a", "type": "x", "payload": "12:30"},
                {"name": "b", "type": "y", "after": ["a"], "queue": "q"},
            ]},
            {"id": "bytes", "type": "x", "every": "24h", "payload": {"base64": "/wA="}},
            one_off("once", "q"),
        ]),
    )?;
    let (ids, export) = ("cron shop/flow bytes", "dtask export");
    let before = shell(cluster, export)?;
    contains(&shell_with(cluster, "dtask task undelete cron", "", 4)?, &["id exists"])?;
    let deleted = shell(cluster, "dtask task delete cron")?;
    undo(cluster, &deleted)?;
    shell(cluster, &format!("dtask task delete {ids} once"))?;
    contains(&shell_with(cluster, "dtask task undelete once", "", 4)?, &["not a schedule"])?;
    shell_with(cluster, &format!("dtask task undelete nobody {ids}"), "", 3)?;
    ensure!(shell(cluster, export)? == before);

    shell(cluster, "dtask task pause cron")?;
    let before = shell(cluster, export)?;
    let index = cluster.http(1, "/v1/cluster")?["applied_index"].take();
    shell(cluster, &format!("dtask task delete {ids} && dtask cluster backup b.dtask"))?;
    for (id, format) in ids.split(' ').zip(["yaml", "yaml", "json"]) {
        let replay = format!("dtask replay node1 --at {index} --task {id} -o {format}");
        shell(cluster, &format!("{replay} | dtask apply -f -"))?;
    }
    ensure!(shell(cluster, export)? == before);
    shell(cluster, "dtask task get cron -o yaml | dtask apply -f - --dry-run --exit-code").map(drop)
}
