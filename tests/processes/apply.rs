//! Tests of `dtask apply` and `dtask export` with schedule files that are reapplied, changed,
//! invalid or pruned.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dtask_tests::cluster::{Cluster, dtask};
use serde_json::Value;

const NIGHTLY: &str = "\
# Somebody reads it at breakfast.
id: nightly
cron_expr: 0 2 * * *
timezone: Europe/Paris
type: exec
payload: {argv: [echo, report]}
";
const MAIL: &str = r#"[
  {"id": "mail", "every": "1h", "type": "exec", "payload": {"argv": ["true"]}, "priority": 7},
  {"id": "sweep", "cron_expr": "*/10 * * * *", "type": "exec", "payload": {"argv": ["true"]}}
]"#;

/// Runs a command in the cluster's directory, checks its exit status, and returns stdout and
/// stderr.
fn run(cluster: &Cluster, words: &str, code: i32) -> Result<(String, String)> {
    let output = dtask()
        .args(words.split(' '))
        .args(["--server", &cluster.servers()])
        .current_dir(cluster.folder())
        .output()?;
    let [out, error] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    println!("$ dtask {words}\n{out}{error}");
    ensure!(output.status.code() == Some(code), "`{words}` ended with {}: {error}", output.status);
    Ok((out.into_owned(), error.into_owned()))
}

fn task(cluster: &Cluster, id: &str) -> Result<Value> {
    cluster.http(1, &format!("/v1/tasks/{id}"))
}

#[test]
fn apply_makes_the_cluster_match_the_files() -> Result<()> {
    let mut cluster = Cluster::new(1)?;
    cluster.start_all()?;
    cluster.leader()?;
    let schedules = cluster.folder().join("schedules");
    let write = |name: &str, text: &str| fs::write(schedules.join(name), text);
    fs::create_dir_all(&schedules)?;
    write("nightly.yaml", NIGHTLY)?;
    write("mail.json", MAIL)?;

    let (out, _) = run(&cluster, "apply -f schedules --dry-run", 0)?;
    ensure!(out == "+ mail\n+ sweep\n+ nightly\n", "{out}");
    ensure!(cluster.http(1, "/v1/tasks")?["tasks"] == Value::Array(Vec::new()));
    run(&cluster, "apply -f schedules", 0)?;
    let (out, _) = run(&cluster, "apply -f schedules", 0)?;
    ensure!(out == "= 3 unchanged\n", "{out}");
    ensure!(task(&cluster, "nightly")?["revision"] == 1, "to say the same again is no change");

    // Change a schedule.
    write("nightly.yaml", &NIGHTLY.replace("0 2", "0 3"))?;
    let change = "~ nightly: cron_expr \"0 2 * * *\" -> \"0 3 * * *\"\n= 2 unchanged\n";
    let (out, _) = run(&cluster, "apply -f schedules --dry-run", 0)?;
    ensure!(out == change, "{out}");
    run(&cluster, "apply -f schedules --dry-run --exit-code", 1)?;
    ensure!(task(&cluster, "nightly")?["cron_expr"] == "0 2 * * *", "a dry run changes nothing");
    let (out, _) = run(&cluster, "apply -f schedules", 0)?;
    ensure!(out == change, "{out}");
    let nightly = task(&cluster, "nightly")?;
    ensure!(nightly["cron_expr"] == "0 3 * * *" && nightly["revision"] == 2, "{nightly}");
    run(&cluster, "apply -f schedules --dry-run --exit-code", 0)?;

    // With one invalid file, nothing is applied.
    write("broken.yaml", "id: broken\ntype: exec\nprioritty: 3\n")?;
    write("nightly.yaml", &NIGHTLY.replace("0 2", "0 4"))?;
    let (_, error) = run(&cluster, "apply -f schedules", 2)?;
    ensure!(error.contains("schedules/broken.yaml:3: prioritty"), "{error}");
    ensure!(error.contains("did you mean `priority`?"), "{error}");
    ensure!(task(&cluster, "nightly")?["cron_expr"] == "0 3 * * *", "a file was broken");
    fs::remove_file(schedules.join("broken.yaml"))?;

    // A cancelled schedule is reported, and does not block the others.
    run(&cluster, "task cancel mail", 0)?;
    let (out, error) = run(&cluster, "apply -f schedules", 1)?;
    ensure!(out.contains("! mail: the schedule has ended") && out.contains("~ nightly"), "{out}");
    ensure!(error.contains("1 of 3 tasks failed: mail"), "{error}");
    run(&cluster, "task delete mail", 0)?;
    let (out, _) = run(&cluster, "apply -f schedules", 0)?;
    ensure!(out == "+ mail\n= 2 unchanged\n", "{out}");

    // Pruning keeps a task of the same owner that never came from a file.
    run(&cluster, "submit --id invoice --owner reports --in 1h x", 0)?;
    run(&cluster, "apply -f schedules --owner reports", 0)?;
    fs::remove_file(schedules.join("nightly.yaml"))?;
    let (out, _) = run(&cluster, "apply -f schedules --owner reports --prune", 0)?;
    ensure!(out == "- nightly\n= 2 unchanged\n", "{out}");
    ensure!(task(&cluster, "invoice")?["status"] == "waiting");
    Ok(())
}

#[test]
fn queue_limits_survive_an_export_and_an_apply_to_an_empty_cluster() -> Result<()> {
    let (mut old, mut new) = (Cluster::new(1)?, Cluster::new(1)?);
    for cluster in [&mut old, &mut new] {
        cluster.start_all()?;
        cluster.leader()?;
    }
    for line in [
        "queue limit api --concurrency 9 --rate 5/s --per-key none --key-rate 2/1m --burst 3",
        "queue limit .idle --ordered",
        "queue limit shop/api --per-key 2",
        "queue pause unlimited",
        "submit x --id sync --queue api --cron @yearly",
    ] {
        run(&old, line, 0)?;
    }
    let (exported, _) = run(&old, "export", 0)?;
    ensure!(exported.contains("key_rate: 2/1m") && !exported.contains("unlimited"), "{exported}");
    ensure!(run(&old, "export --namespace shop", 0)?.0 == "queue: api\nper_key: 2\n");
    let (out, error) = run(&old, "export sync", 0)?;
    ensure!(out.starts_with("id: sync") && error.ends_with("limits of queue api\n"), "{error}");

    run(&old, &format!("export --dir {}/all", new.folder().display()), 0)?;
    let (planned, _) = run(&new, "apply -f all --dry-run --exit-code", 1)?;
    ensure!(planned.ends_with("~ queue shop/api: per_key 1 -> 2\n+ sync\n"), "{planned}");
    ensure!(run(&new, "export", 0)?.0.is_empty(), "a dry run changes nothing");
    ensure!(run(&new, "apply -f all", 0)?.0 == planned);
    ensure!(run(&new, "export", 0)?.0 == exported);
    ensure!(run(&new, "apply -f all", 0)?.0 == "= 4 unchanged\n");

    // Pruning keeps the limits of a queue that the files lack, while an omitted field is reset.
    run(&new, "apply -f all/sync.yaml --owner ops --prune", 0)?;
    ensure!(run(&new, "apply -f all/queues", 0)?.0 == "= 3 unchanged\n");
    fs::write(new.folder().join("api.yaml"), "queue: api")?;
    run(&new, "apply -f api.yaml --owner ops --prune", 2)?;
    let report: Value = serde_json::from_str(&run(&new, "apply -f api.yaml -o json", 0)?.0)?;
    ensure!(report["queues"][0]["changes"].as_array().map(Vec::len) == Some(5), "{report}");
    ensure!(!run(&new, "export", 0)?.0.contains("concurrency"));
    Ok(())
}

#[test]
fn task_is_not_applied_without_the_limits_of_its_queue() -> Result<()> {
    let mut cluster = Cluster::new(1)?;
    run(&cluster, "cluster key cluster.key", 0)?;
    let key = cluster.folder().join("cluster.key").display().to_string();
    cluster.options(1).args.extend(["--cluster-key".to_owned(), key]);
    cluster.start_all()?;
    let create =
        "--cluster-key cluster.key token create ci --role submit --namespace shop --out ci.access";
    cluster.until(
        "a token",
        Duration::from_secs(30),
        |cluster| Ok(run(cluster, create, 0).ok()),
    )?;
    let file = "- {id: sync, type: x, every: 1h, queue: api}\n- {id: other, type: x, every: 1h}\n\
                - {queue: shop/api, rate: 5/s}";
    fs::write(cluster.folder().join("a.yaml"), file)?;

    let (out, error) = run(&cluster, "--access ci.access apply -f a.yaml", 1)?;
    ensure!(out.starts_with("! queue shop/api: ") && out.contains("operate"), "{out}");
    ensure!(out.ends_with("! sync: the limits of queue shop/api were not applied\n+ other\n"));
    ensure!(error.contains("2 of 3 tasks and queues failed"), "{error}");

    // Limits that already match need no permission.
    run(&cluster, "--cluster-key cluster.key queue limit shop/api --rate 5/1s", 0)?;
    ensure!(run(&cluster, "--access ci.access apply -f a.yaml", 0)?.0 == "+ sync\n= 2 unchanged\n");
    ensure!(run(&cluster, "--access ci.access export", 0)?.0.starts_with("queue: api\nrate: 5/1s"));
    Ok(())
}

#[test]
fn exported_tasks_apply_as_unchanged() -> Result<()> {
    let mut cluster = Cluster::new(1)?;
    cluster.start_all()?;
    cluster.start_worker("w1", 2)?;
    cluster.leader()?;
    let submits = [
        "submit --id a:b --cron 30,45_2_*_*_1-5 --timezone Europe/Paris --misfire skip x",
        "submit --id every --every 90s --starts-at 2026-01-05T09:00:00.5Z --overlap allow x",
        "submit --id slow --every 1h --backoff-base 1h --no-retry-exit 2,-9 --timeout 90m x",
        "submit --id nasty --every 1h --payload {\"n\":18446744073709551616,\"t\":\"é\\n#\"} x",
        "submit --id text --every 1h --payload no_JSON x",
        "submit --id later --at 2099-01-05T09:00:00Z --priority 9 x",
    ];
    for submit in submits {
        let words: Vec<_> = submit.split(' ').map(|word| word.replace('_', " ")).collect();
        let output = dtask().args(words).args(["--server", &cluster.servers()]).output()?;
        let message = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "`{submit}` ended with {}: {message}", output.status);
    }

    let (text, _) = run(&cluster, "export", 0)?;
    ensure!(!text.contains("id: later"), "it runs once: {text}");
    run(&cluster, "export --all --dir schedules", 0)?;
    let files = fs::read_dir(cluster.folder().join("schedules"))?.count();
    ensure!(files == submits.len(), "{files} files");
    let (out, _) = run(&cluster, "apply -f schedules", 0)?;
    ensure!(out == format!("= {} unchanged\n", submits.len()), "{out}");
    ensure!(run(&cluster, "export", 0)?.0 == text, "the same tasks are the same text");

    // A one-off task is not changed once it has started.
    let once = cluster.folder().join("once.yaml");
    let migrate = "id: migrate\ntype: exec\npayload: {argv: [\"true\"]}\n";
    fs::write(&once, migrate)?;
    run(&cluster, "apply -f once.yaml", 0)?;
    run(&cluster, "task wait migrate", 0)?;
    ensure!(run(&cluster, "apply -f once.yaml", 0)?.0 == "= 1 unchanged\n");
    fs::write(&once, format!("{migrate}priority: 7\n"))?;
    let (out, _) = run(&cluster, "apply -f once.yaml", 0)?;
    ensure!(out.starts_with("! migrate: the task has finished (succeeded)"), "{out}");
    let runs = task(&cluster, "migrate")?["runs_count"].as_u64().context("a number")?;
    ensure!(runs == 1, "it ran {runs} times");
    Ok(())
}

#[test]
fn ended_schedules_are_not_reported_as_healthy_or_left_half_made() -> Result<()> {
    let mut cluster = Cluster::new(1)?;
    cluster.start_all()?;
    cluster.leader()?;
    let file = cluster.folder().join("tasks.yaml");
    fs::write(&file, "id: tick\ntype: x\nevery: 1h\nqueue_timeout: 1s\n")?;
    run(&cluster, "apply -f tasks.yaml", 0)?;
    run(&cluster, "task cancel tick", 0)?;
    // No worker takes the run, so it fails, and the task has that status instead of `cancelled`.
    run(&cluster, "task trigger tick", 0)?;
    run(&cluster, "task wait tick", 1)?;
    let (out, _) = run(&cluster, "apply -f tasks.yaml", 1)?;
    ensure!(out.contains("dtask task resume tick"), "{out}");
    run(&cluster, "task resume tick", 0)?;
    run(&cluster, "task cancel tick", 0)?;
    run(&cluster, "task resume --status cancelled --yes", 0)?;
    ensure!(run(&cluster, "apply -f tasks.yaml", 0)?.0 == "= 1 unchanged\n");

    let archived = "id: over\ntype: x\nevery: 1h\nends_at: 2020-01-01T00:00:00Z\npaused: true\n";
    fs::write(&file, archived)?;
    for words in ["apply -f tasks.yaml", "apply -f tasks.yaml --dry-run --exit-code"] {
        ensure!(run(&cluster, words, 0)?.0.starts_with("! over: not created"));
    }
    fs::write(&file, "id: over\ntype: x\ncron_expr: 0 0 25 12 *\nexcept: ['12-25']\n")?;
    ensure!(run(&cluster, "apply -f tasks.yaml --dry-run", 1)?.0.contains("never fire"));
    run(&cluster, "task get over", 3)?;
    Ok(())
}

#[test]
fn paused_in_a_file_is_applied_and_exported() -> Result<()> {
    let mut cluster = Cluster::new(1)?;
    cluster.start_all()?;
    cluster.leader()?;
    let apply = |line: &str| {
        let text = format!(
            "id: tick\ntype: x\ncron_expr: '* * * * * *'\n{line}\n---\nid: once\ntype: x\n{line}\n"
        );
        fs::write(cluster.folder().join("tasks.yaml"), text)?;
        run(&cluster, "apply -f tasks.yaml", 0).map(|(out, _)| out)
    };
    // The state that remains when `apply` is killed after its first call.
    run(&cluster, "submit --id tick --every 1d --starts-at 9000-01-01T00:00:00Z x", 0)?;
    let out = apply("paused: true")?;
    ensure!(out.contains("~ tick: paused false -> true") && out.contains("+ once"), "{out}");
    run(&cluster, "task delete tick", 0)?;
    ensure!(apply("paused: true")? == "+ tick\n= 1 unchanged\n");
    let (tick, once) = (task(&cluster, "tick")?, task(&cluster, "once")?);
    ensure!(tick["paused"].is_object() && tick["runs_count"] == 0, "{tick}");
    ensure!(tick["cron_expr"] == "* * * * * *" && tick["starts_at"].is_null(), "{tick}");
    ensure!(once["paused"].is_object() && once["at"].is_null(), "{once}");
    ensure!(once["status"] == "waiting", "{once}");

    ensure!(apply("")? == "= 2 unchanged\n");
    ensure!(run(&cluster, "export", 0)?.0.starts_with("id: tick\npaused: true\n"));
    ensure!(apply("paused: false")?.contains("~ tick: paused true -> false"));
    ensure!(task(&cluster, "tick")?["paused"].is_null());
    ensure!(task(&cluster, "once")?["status"] == "ready");
    ensure!(!run(&cluster, "export", 0)?.0.contains("paused"));
    Ok(())
}

#[test]
fn new_and_changed_schedules_are_described_on_stderr() -> Result<()> {
    let mut cluster = Cluster::new(1)?;
    cluster.start_all()?;
    cluster.leader()?;
    let write = |text: &str| fs::write(cluster.folder().join("task.yaml"), text);
    let stderr = |words: &str| run(&cluster, words, 0).map(|(_, error)| error);
    let later = format!("{NIGHTLY}starts_at: 2081-01-01\n");
    write(&later)?;
    let words = "at 02:00 (Europe/Paris), from 2081-01-01T00:00:00+01:00; \
                 next fire time 2081-01-01T02:00:00+01:00";
    ensure!(stderr("apply -f task.yaml --dry-run")?.contains(words));
    let (out, error) = run(&cluster, "apply -f task.yaml", 0)?;
    ensure!(out == "+ nightly\n" && error.contains(words));
    write(&format!("{later}priority: 7\n"))?;
    ensure!(stderr("apply -f task.yaml")?.is_empty());
    write(&later.replace("0 2 * * *", "0 0 9 ? * 2-6"))?;
    let (out, error) = run(&cluster, "apply -f task.yaml --dry-run", 1)?;
    ensure!(format!("{out}{error}").contains("0 0 9 ? * MON-FRI"), "{out}{error}");
    let error = stderr("task update nightly --cron @daily")?;
    ensure!(error.contains("next fire time 2081-01-01T00:00:00+01:00"));

    write(&format!("{later}paused: true\n"))?;
    ensure!(stderr("apply -f task.yaml")?.contains("+01:00; paused until it is resumed"));
    write(&format!("{}paused: false\n", later.replace("0 2", "0 3")))?;
    ensure!(stderr("apply -f task.yaml")?.contains("next fire time 2081-01-01T03:00:00+01:00"));

    let ends = "--ends-at 2081-12-31 --timezone Europe/Paris";
    let (out, error) = run(&cluster, &format!("submit --id daily --cron @daily {ends} x"), 0)?;
    ensure!(out == "daily\n" && error.contains("until 2081-12-31T23:59:59+01:00; next fire time"));
    let (_, error) = run(&cluster, "submit --every 14d --timezone Europe/Paris x", 2)?;
    ensure!(error.contains("counts elapsed time"), "{error}");
    run(&cluster, &format!("submit --id fortnight --every 14d {ends} x"), 0)?;
    run(&cluster, &format!("task update fortnight {}", ends.replace("81", "82")), 0)?;
    run(&cluster, "task update fortnight --timezone Europe/Paris", 2)?;
    write("id: hourly\ntype: x\nevery: 1h\ntimezone: Europe/Paris\nends_at: 2081-12-31\n")?;
    run(&cluster, "apply -f task.yaml", 0)?;
    let (_, error) = run(&cluster, "submit --unique u --key k --overlap buffer-latest x", 2)?;
    ensure!(error.contains("keeps the first payload"), "{error}");
    ensure!(stderr("submit --at 2020-01-05T09:00:00Z x")?.contains("is in the past"));
    run(&cluster, "task update daily --queue=", 2)?;
    run(&cluster, "task update daily --key=", 0)?;
    write("id: a\ntype: exec\npayload: {argv: [env], env: {TOKEN: 'secret:token'}}\n")?;
    for line in [["apply", "-f"], ["submit", "-f"]] {
        let file = cluster.folder().join("task.yaml").display().to_string();
        let (code, text) =
            dtask_tests::process::run_cli(&cluster.servers(), &[line[0], line[1], &file])?;
        ensure!(code != 0 && text.contains("env.TOKEN of task a"), "{line:?}: {text}");
    }
    Ok(())
}
