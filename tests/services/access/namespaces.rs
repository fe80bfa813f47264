//! Tests that two namespaces can use the same ids, queues and idempotency keys in isolation
//! (P12.10).

use anyhow::{Context as _, Result, ensure};
use dtask_tests::cluster::ProcessOptions;
use serde_json::{Value, json};

use super::{SecuredCluster, file_option};

const TEAMS: [&str; 2] = ["shop", "shop2"];

const FILE: &str = "\
id: nightly
name: Night/day
cron_expr: 0 2 1 1 *
steps:
  - {name: first, type: whose}
  - {name: second, type: whose, queue: mail, after: [first]}
";

impl SecuredCluster {
    /// Runs a command line that is split at spaces, and returns its output.
    pub(super) fn line(&self, credentials: &[String], line: &str) -> Result<String> {
        self.run_ok(credentials, &Vec::from_iter(line.split(' ')))
    }

    pub(super) fn json(&self, credentials: &[String], line: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.line(credentials, &format!("-o json {line}"))?)?)
    }

    fn team(&self, name: &str) -> Vec<String> {
        file_option("--access", &self.cluster.folder().join(name))
    }

    /// Sends `METHOD /path [BODY]` to a node.
    pub(super) fn http(&self, node: usize, headers: &[&str], line: &str) -> Result<(u16, String)> {
        let (method, rest) = line.split_once(' ').context("a path")?;
        let (port, rest) = (self.cluster.http_port(node), rest.replacen(' ', " --json ", 1));
        let ask = format!("--http1.1 -X {method} https://127.0.0.1:{port}{rest}");
        let answer = self.curl(headers, &[ask])?.remove(0);
        Ok((answer.status, answer.body))
    }
}

#[test]
fn two_teams_use_the_same_names() -> Result<()> {
    let mut secured = SecuredCluster::start()?;
    let mut bearers = Vec::new();
    for team in TEAMS {
        let scope = |role| ["--role", role, "--type", "*", "--namespace", team];
        bearers.push(secured.bearer(team, &scope("operate"))?);
        let name = format!("of-{team}-worker");
        let mut args = secured.token(&name, &scope("worker"))?;
        args.extend(["--handler".to_owned(), format!("whose=echo at-{team}-alone")]);
        secured.cluster.start_worker_at(
            &name,
            2,
            ProcessOptions { args, ..ProcessOptions::default() },
        )?;
    }
    secured.workers(|list| list.contains("shop/*") && list.contains("shop2/*"))?;
    for (team, bearer) in TEAMS.iter().zip(&bearers) {
        over_cli(&secured, team).with_context(|| format!("a day of {team}"))?;
        over_http(&secured, team, bearer).with_context(|| format!("{team} over HTTP"))?;
    }
    submitter_of_another_namespace(&secured, &bearers[0])?;
    administrator(&secured)
}

/// A team uses the CLI as if it had the cluster to itself.
fn over_cli(secured: &SecuredCluster, team: &str) -> Result<()> {
    let say = |line: &str| secured.line(&secured.team(team), line);
    ensure!(say(&format!("submit whose --id a --queue mail --payload {team}"))? == "a\n", "its id");
    let text = say("run --after-task a -- sh -c cat<$DTASK_TASK_UPSTREAMS")?;
    ensure!(text.starts_with(r#"{"a":"#) && text.contains(&format!("at-{team}-alone")), "{text}");

    let file = secured.cluster.folder().join("nightly.yaml");
    std::fs::write(&file, FILE)?;
    let apply = format!("apply -f {} --owner git --prune", file.display());
    say("submit whose --id old --every 1h --owner git")?;
    let text = say(&apply)?;
    ensure!(text == "+ nightly\n- old\n", "{text}");
    say(&format!("{apply} --dry-run --exit-code"))?;
    say("task trigger nightly")?;
    say("task wait nightly")?;

    say("submit --id bad --max-retries 0 --notify failure=http://hook.example -- false")?;
    secured.refused(&secured.team(team), &["task", "wait", "bad"])?;
    // The second team's task would replace the first one's, if they shared a key.
    say("submit whose --id later --in 1h --key k --overlap buffer-latest")?;
    for (line, word) in [
        ("export", "Night/day"),
        ("task get a", "mail"),
        ("task steps nightly", "~second"),
        ("task list --queue notify", "bad~failure"),
        ("task list --name Night/day", "nightly"),
        ("task list", "later"),
        ("executions", "bad"),
        ("queue limit mail --concurrency 3", "mail"),
        ("queue list", "notify"),
        ("worker list", "-worker"),
    ] {
        let output = say(&format!("-o json {line}"))?;
        // Payloads and outputs are returned as stored, so a notification's payload and the output
        // of a run with steps name tasks with the team's own namespace.
        let output = output
            .replace(&format!(r#""task":"{team}/bad""#), "")
            .replace(&format!(r#""name":"{team}/bad","type":"exec","queue":"{team}/default""#), "")
            .replace(&format!(r#""text":"{team}/bad:"#), "")
            .replace(&format!(r#""task_id":"{team}/nightly~"#), "");
        ensure!(output.contains(word) && has_only_local_names(team, &output), "{line}: {output}");
    }
    Ok(())
}

/// Whether the output has no qualified name and nothing of the other team.
fn has_only_local_names(team: &str, text: &str) -> bool {
    let is_foreign = |it: &&str| *it != team && text.contains(&format!("-{it}-"));
    !TEAMS.iter().any(|it| text.contains(&format!("\"{it}/")) || is_foreign(it))
}

/// Uses every node, so that requests are also forwarded. Both teams use the same idempotency keys.
fn over_http(secured: &SecuredCluster, team: &str, bearer: &str) -> Result<()> {
    for node in secured.cluster.ids() {
        let task = json!({"type": "idle", "every": "1h", "payload": team, "durable": true});
        // The first key is the task's id.
        let at = format!("/v1/tasks/k{node}-0");
        let lines = [
            format!("POST /v1/tasks {task}"),
            format!("POST /v1/tasks/batch {}", json!({"tasks": [task]})),
            format!("PATCH {at} {}", json!({"queue": "slow", "name": "n"})),
            format!("PUT {at} {task}"),
            format!("POST {at}/trigger {}", json!({"payload": team})),
            format!("GET {at}/status"),
            format!("GET {at}/runs"),
            format!("GET {at}/runs/1"),
            format!("POST {at}/events/go {}", json!(team)),
            format!("GET {at}/journal"),
            format!("POST {at}/runs/1/cancel"),
            format!("POST {at}/runs/1/retry {}", json!({"all_steps": true})),
            format!("POST {at}/backfill {}", json!({"stop": true})),
            format!("POST {at}/pause"),
            format!("POST {at}/resume"),
            format!("POST /v1/tasks/cancel {}", json!({"ids": [format!("k{node}-0")]})),
            format!("DELETE {at}"),
            "GET /v1/tasks/a/wait".to_owned(),
            "GET /v1/tasks/a/executions".to_owned(),
            "GET /v1/tasks/a/logs".to_owned(),
            "GET /v1/tasks?prefix=Night".to_owned(),
            "GET /v1/queues/slow?count_finished=true".to_owned(),
            "POST /v1/queues/slow/pause".to_owned(),
            "POST /v1/queues/slow/resume".to_owned(),
        ];
        for (number, line) in lines.iter().enumerate() {
            let key = format!("idempotency-key: k{node}-{number}");
            let (status, body) = secured.http(node, &[bearer, &key], line)?;
            let is_bad = [r#""detail":"#, r#""tasks":[]"#].iter().any(|word| body.contains(word));
            ensure!(
                status < 300 && !is_bad && has_only_local_names(team, &body),
                "{line}: {status} {body}"
            );
        }
    }
    Ok(())
}

/// A token of one namespace cannot read, name or cancel the tasks of another.
fn submitter_of_another_namespace(secured: &SecuredCluster, bearer: &str) -> Result<()> {
    let theirs = || secured.json(&secured.team("shop2"), "task list --status waiting");
    let before = theirs()?;
    let execution = &secured.json(&secured.team("shop2"), "executions")?["executions"][0]["id"];
    let submit = |field: &str| format!(r#"POST /v1/tasks {{"type":"whose",{field}}}"#);
    for (line, expected) in [
        ("GET /v1/tasks/shop2%2Fa".to_owned(), 404),
        ("DELETE /v1/tasks/shop2%2Flater".to_owned(), 404),
        (format!("GET /v1/executions/{execution}"), 404),
        (format!("GET /v1/executions/{execution}/logs"), 404),
        (submit(r#""id":"shop2/b""#), 400),
        (submit(r#""queue":"shop2/mail""#), 400),
        (submit(r#""after_task":["shop2/a"]"#), 400),
        (r#"POST /v1/tasks {"steps":[{"name":"s","type":"t","queue":"shop2/q"}]}"#.to_owned(), 400),
        (r#"PATCH /v1/tasks/later {"queue":"shop2/mail"}"#.to_owned(), 400),
        (r#"POST /v1/tasks/batch {"request_id":"shop2/r"}"#.to_owned(), 400),
    ] {
        for node in secured.cluster.ids() {
            let (status, body) = secured.http(node, &[bearer, "dtask-forwarded: 1"], &line)?;
            ensure!(status == expected, "{line}: {status} {body}");
        }
    }
    for list in
        ["tasks?queue=shop2/*", "tasks?prefix=shop2/&page_size=1", "executions?queue=shop2/*"]
    {
        let (_, body) = secured.http(1, &[bearer], &format!("GET /v1/{list}"))?;
        ensure!(body.contains(r#"s":[],"next_page_token":"""#), "{list}: {body}");
    }
    let text = secured.refused(&secured.team("shop"), &["--namespace", "shop2", "task", "list"])?;
    ensure!(text.contains("cannot access namespace shop2"), "{text}");
    // A token for queues outside all namespaces uses qualified names, and `apply` refuses these.
    let mailer = secured.bearer("mailer", &["--role", "submit", "--queue", "mail"])?;
    let claim = r#"POST /v1/tasks/batch {"request_id":"shop2/r"}"#.to_owned();
    let events = ["GET /v1/events", "GET /v1/events?queue=shop2/mail"].map(str::to_owned);
    for line in [submit(r#""id":"shop2/b","queue":"mail""#), claim].into_iter().chain(events) {
        let (status, body) = secured.http(2, &[&mailer], &line)?;
        ensure!(status == 403, "{line}: {status} {body}");
    }
    let (_, body) = secured.http(1, &[&mailer], "GET /v1/tasks?prefix=shop2/&page_size=1")?;
    ensure!(!body.contains("shop2"), "the token of a page names a task: {body}");
    let status = || {
        Ok::<_, anyhow::Error>(
            secured.json(&secured.team("shop"), "task get later")?["status"].take(),
        )
    };
    ensure!(status()? == "waiting", "the others' task of that key has taken its place");
    secured.line(&secured.team("shop"), "task cancel --status pending --yes")?;
    ensure!(status()? == "cancelled", "the team's own task was not cancelled");
    ensure!(theirs()? == before, "the others' tasks have changed");
    Ok(())
}

/// An administrator sees qualified names or selects a namespace. Pruning outside it removes nothing
/// in it.
fn administrator(secured: &SecuredCluster) -> Result<()> {
    let key = secured.with_key();
    let text = secured.line(&key, "task list")?;
    ensure!(text.contains("shop/later") && text.contains("shop2/later"), "{text}");
    let own = secured.json(&secured.team("shop2"), "executions")?;
    ensure!(
        secured.json(&key, "--namespace shop2 executions")? == own,
        "the administrator sees different executions"
    );
    let folder = secured.cluster.folder().display();
    let text =
        secured.line(&key, &format!("apply -f {folder}/nightly.yaml --owner git --prune"))?;
    ensure!(text == "+ nightly\n", "{text}");
    secured.line(&key, &format!("export --dir {folder}/all"))?;
    secured
        .line(&key, &format!("apply -f {folder}/all/shop2%2Fnightly.yaml --dry-run --exit-code"))?;
    // A qualified id names a different task outside the namespace, and the same task inside it.
    let moved = "{id: shop/moved, queue: shop/default, type: whose, every: 1h}";
    std::fs::write(format!("{folder}/moved.yaml"), moved)?;
    secured.line(&key, "submit whose --id moved --every 1h --owner mover")?;
    let apply = format!("apply -f {folder}/moved.yaml --owner mover --prune");
    for (who, expected) in
        [(&key, "+ shop/moved\n- moved\n"), (&secured.team("shop"), "= 1 unchanged\n")]
    {
        let text = secured.line(who, &apply)?;
        ensure!(text == expected, "{text}");
    }
    let text = secured.refused(&key, &["--namespace", "shop", "cluster", "pause"])?;
    ensure!(text.contains("whole cluster"), "{text}");
    let both =
        ["token", "create", "both", "--role", "read", "--queue", "shop/*", "--queue", "mail"];
    ensure!(secured.refused(&key, &both)?.contains("another namespace"), "it has two");
    Ok(())
}
