//! The result of a command is whole and unchanged, or reading it is an error.

use std::process::Output;

use anyhow::{Result, ensure};
use dtask_tests::cluster::dtask;

use crate::durable::script_cluster::{SECRET, Scripts};

/// Runs the CLI with a shell script as the task's command.
fn call(scripts: &Scripts, line: &str, script: &str) -> Result<Output> {
    let mut command = dtask();
    command.env("DTASK_SERVER", scripts.0.servers()).args(line.split(' '));
    Ok(command.args(["--", "sh", "-c", script]).output()?)
}

fn fails(ended: &Output, status: i32, reason: &str) -> Result<()> {
    let error = String::from_utf8_lossy(&ended.stderr);
    let is_refused = ended.status.code() == Some(status) && error.contains(reason);
    ensure!(is_refused && !error.contains(SECRET), "{}: {error:.300}", ended.status);
    Ok(())
}

#[test]
fn cli_and_dependents_get_all_of_the_output_or_an_error() -> Result<()> {
    let scripts = Scripts::start_with(2, "--handler hook=cat")?;
    for script in ["seq 20000", "echo 1.10", r#"echo '"Ada"'"#, "echo a; echo", r"printf '\377'"] {
        let local = std::process::Command::new("sh").args(["-c", script]).output()?;
        let ended = call(&scripts, "submit --wait", script)?;
        ensure!(ended.status.success() && ended.stdout == local.stdout, "{script}");
    }

    let chatty = call(&scripts, "submit --wait --id chatty --on-finish hook", "seq 200000")?;
    fails(&chatty, 4, "OUTPUT_TOO_LARGE")?;
    ensure!(chatty.stdout.is_empty() && scripts.cli("task wait chatty")?.contains("succeeded"));
    let upstreams = call(&scripts, "run --after-task chatty", r#"cat "$DTASK_TASK_UPSTREAMS""#)?;
    let upstreams: serde_json::Value = serde_json::from_slice(&upstreams.stdout)?;
    let hooks: serde_json::Value =
        serde_json::from_str(&scripts.cli("task list --type hook -o json")?)?;
    let outcome = scripts.result(hooks["tasks"][0]["id"].as_str().unwrap_or("none"))?;
    for (given, field) in [(&upstreams["chatty"], "output"), (&outcome, "result")] {
        let error = given[format!("{field}_error")].to_string();
        ensure!(given.get(field).is_none() && error.contains("OUTPUT_TOO_LARGE"), "{given}");
    }
    let failed = call(&scripts, "submit --wait --max-retries 0", "seq 200000; exit 3")?;
    fails(&failed, 1, "\n200000\n")?;

    let streamed = call(&scripts, "run", "seq 200000")?;
    ensure!(streamed.status.success() && streamed.stderr.is_empty(), "{}", streamed.status);
    let run = "run --secret-env PASSWORD";
    fails(&call(&scripts, run, "seq 200000; echo $PASSWORD")?, 123, "OUTPUT_MASKED")?;
    let logged = call(&scripts, run, "echo $PASSWORD >&2; echo ok")?;
    ensure!(logged.status.success() && logged.stdout == b"ok\n", "{logged:?}");
    let masked = call(&scripts, "submit --wait --secret-env PASSWORD", "echo $PASSWORD")?;
    fails(&masked, 4, "OUTPUT_MASKED")
}

#[test]
fn durable_script_fails_only_if_it_reads_an_incomplete_value() -> Result<()> {
    let scripts = Scripts::start(4)?;
    let step = "dtask flow step login -- sh -c 'echo ran >> $TRACE; echo is $PASSWORD'";
    let child = "dtask flow call many -- seq 200000";
    let options = "--secret-env PASSWORD";
    let reading = [
        ("captured", format!("token=$({step})"), "OUTPUT_MASKED"),
        ("file", format!("{step} > dump"), "OUTPUT_MASKED"),
        ("state", "dtask flow loop l -- sh -c 'echo $PASSWORD'".into(), "state of a loop"),
        (
            "loop",
            "dtask flow loop l -- sh -c 'dtask flow done; echo $PASSWORD' | cat".into(),
            "`l`",
        ),
        ("child", format!("rows=$({child}) || exit"), "OUTPUT_TOO_LARGE"),
        ("map", r"printf '%s\n' '\377\n' | dtask flow map m -- printf > m || exit".into(), "UTF-8"),
    ];
    for (id, script, _) in &reading {
        scripts.submit(id, options, &format!("{script}; note continued"))?;
    }
    let unread = format!("set -e; {step} >&2; {child} > /dev/null; echo whole");
    scripts.submit("unread", options, &unread)?;
    scripts.submit("printed", options, &format!("set -e; {step}; dtask flow sleep nap 1ms"))?;

    for (id, _, error) in reading {
        scripts.fails(id, error)?;
        ensure!(scripts.trace(id).iter().all(|it| it == "ran"), "{id}: {:?}", scripts.trace(id));
    }
    ensure!(scripts.attempts("captured")?.len() == 1);
    ensure!(scripts.result("unread")? == "whole");
    scripts.succeeds("printed", &["ran"])?;
    let shown = scripts.cli("task executions printed")? + &scripts.cli("task logs printed")?;
    ensure!(shown.contains("the result is incomplete") && shown.contains("is ***"), "{shown}");
    Ok(())
}
