//! Tests of how a replay treats the names, arguments and standard input of a script's calls.

use anyhow::{Result, ensure};

use crate::durable::script_cluster::Scripts;

/// Ends the first attempt, so that the script is replayed once.
const REPLAY: &str = r#"[ "$DTASK_TASK_ATTEMPT" != 1 ] || exit 1"#;

#[test]
fn other_input_diverges_only_if_calls_share_a_name() -> Result<()> {
    let scripts = Scripts::start(4)?;
    let submit = |id: &str, call: &str, rows: &str| {
        let script = format!("for row in {rows}; do dtask flow {call}; done; {REPLAY}");
        scripts.submit(id, "--timeout 1h --secret-env PASSWORD=PASSWORD", &script)
    };
    let varying = "$DTASK_TASK_ATTEMPT last";
    submit("step", "step pay -- true $row", varying)?;
    submit("child", "start pay -- true $row", varying)?;
    submit("loop", "loop pay --from $row -- dtask flow done", varying)?;
    submit("any-step", "step pay --any-input -- true $row", varying)?;
    submit("any-undo", "undo pay --any-input -- true $row", varying)?;
    submit("single", "step pay -- true $row", "$DTASK_TASK_ATTEMPT")?;
    submit("own", "step pay -- true $row", "$DTASK_TASK_REPORT $DTASK_TASK_DEADLINE $PASSWORD")?;
    submit("alike", "step pay -- true", varying)?;
    let deploy = "mkdir v$DTASK_TASK_ATTEMPT; cd v$DTASK_TASK_ATTEMPT";
    scripts.submit("moved", "", &format!("{deploy}; seq 2 | dtask flow map each -- echo"))?;
    for id in ["step", "child", "loop"] {
        scripts.until(id, "diverged")?;
    }
    for id in ["any-step", "any-undo", "single", "own", "alike", "moved"] {
        scripts.until(id, "succeeded")?;
        let log = scripts.cli(&format!("task logs {id}"))?;
        ensure!(log.contains("has another input") == (id == "single"), "{id}: {log}");
        ensure!(log.contains("only by their order") == (id == "alike"), "{id}: {log}");
        ensure!(!log.contains("***"), "{id}: {log}");
    }
    Ok(())
}

#[test]
fn list_that_shrinks_to_one_item_warns_however_the_item_is_passed() -> Result<()> {
    let scripts = Scripts::start(4)?;
    let calls = [
        ("variable", "ROW=$row dtask flow step pay -- printenv ROW"),
        ("position", "n=$((n + 1)); ROW=$row dtask flow step pay-$n -- printenv ROW"),
        ("directory", "mkdir -p $row; (cd $row; dtask flow step pay -- pwd)"),
        ("pipe", "pay() { dtask flow step pay -- cat; }; echo $row | pay"),
        ("slow-pipe", "(sleep 1; echo $row) | dtask flow step pay -- cat"),
        ("file", r#"echo $row > "$TRACE.row"; dtask flow step pay -- cat < "$TRACE.row""#),
        ("descriptor", r#"bash -c 'dtask flow step pay -- cat <(echo $0)' $row"#),
        ("loop", "dtask flow loop pay -- sh -c 'dtask flow done' $row"),
        ("hidden", r#"echo $row > "$TRACE.row"; dtask flow step pay -- cat "$TRACE.row""#),
        // The step has its effect, and the replay would give its key to the next item.
        ("started", r#"ROW=$row dtask flow step pay -- sh -c '[ $ROW = b ]'"#),
    ];
    for (id, call) in calls {
        // The second list makes the same call as the first.
        for (suffix, later) in [("", "b"), ("-same", "a")] {
            let rows = format!(r#"$([ "$DTASK_TASK_ATTEMPT" = 1 ] && echo a b || echo {later})"#);
            let script = format!("for row in {rows}; do {call}; {REPLAY}; done");
            scripts.submit(&format!("{id}{suffix}"), "--max-retries 1", &script)?;
        }
    }
    let warns = |id: &str, status| -> Result<bool> {
        scripts.until(id, status)?;
        Ok(scripts.cli(&format!("task logs {id}"))?.contains("may get another call's result"))
    };
    for (id, _) in calls {
        ensure!(warns(id, "succeeded")?, "{id}");
    }
    // Whether the writer of a pipe finishes in time depends on the load.
    for id in ["variable", "position", "directory", "file", "loop"] {
        ensure!(!warns(&format!("{id}-same"), "succeeded")?, "{id}");
    }
    ensure!(!warns("started-same", "failed")?);
    Ok(())
}

#[test]
fn loop_warns_about_a_list_that_each_replay_writes_again() -> Result<()> {
    let scripts = Scripts::start(2)?;
    for (id, writer) in [("plain", "date"), ("recorded", "dtask flow step list -- date")] {
        let pay = r#"dtask flow loop pay -- sh -c 'dtask flow done' "$TRACE.rows""#;
        scripts.submit(id, "", &format!(r#"{writer} > "$TRACE.rows"; {pay}; true"#))?;
        scripts.until(id, "succeeded")?;
        let log = scripts.cli(&format!("task logs {id}"))?;
        ensure!(log.contains("may skip or repeat items") == (id == "plain"), "{id}: {log}");
    }
    Ok(())
}

#[test]
fn values_that_come_from_the_worker_cause_no_warning() -> Result<()> {
    let scripts = Scripts::start(1)?;
    let script = format!(
        r#"export PATH="$PATH:$PWD/bin" REPORT="$DTASK_TASK_REPORT" HEADER="Bearer $PASSWORD"
        export SOCKET="$DTASK_TASK_FLOW" SAVED="$DTASK_TASK_SAVED"
        dtask flow step read -- cat >> "$TRACE"; step next; {REPLAY}"#
    );
    scripts.deploy("own", &script)?;
    let payload = serde_json::json!({
        "argv": ["sh", "own.sh"],
        "cwd": scripts.0.folder(),
        "stdin": "payload\n",
        "secret_env": {"PASSWORD": "PASSWORD"},
    });
    scripts
        .cli(&format!("submit exec --id own --durable --backoff-base 10ms --payload {payload}"))?;
    scripts.succeeds("own", &["payload", "next", "payload"])?;
    let log = scripts.cli("task logs own")?;
    ensure!(!log.contains("[dtask:"), "{log}");
    Ok(())
}

#[test]
fn child_with_text_keeps_the_quotes_of_its_output() -> Result<()> {
    let scripts = Scripts::start(2)?;
    let script = r#"set -e
        one=$(dtask flow call one --text -- echo '"x"')
        each=$(echo '"x"' | dtask flow map each --text -- echo)
        printf '%s\n' "$one" "$each" >> "$TRACE""#;
    scripts.submit("text", "", script)?;
    scripts.succeeds("text", &[r#""x""#, r#""\"x\"""#])
}

#[test]
fn replay_drains_a_pipe_unless_the_script_still_reads_it() -> Result<()> {
    let scripts = Scripts::start(2)?;
    let pipefail = |line: &str| format!("bash -o pipefail -c 'seq 100000 | {line}' || exit");
    let script = [
        &*pipefail("dtask flow step direct -- wc -l"),
        &*pipefail("(dtask flow step nested --stdin -- wc -l; true)"),
        "yes | dtask flow step endless -- head -1",
        "seq 3 | while read row; do step row-$row; done",
        REPLAY,
    ];
    scripts.submit("pipes", "", &script.join("\n"))?;
    let unread = pipefail("(dtask flow step nested -- wc -l; true)");
    scripts.submit("unread", "--max-retries 1", &format!("{unread}; {REPLAY}"))?;
    scripts.succeeds("pipes", &["row-1", "row-2", "row-3"])?;
    scripts.fails("unread", "give that step --stdin").map(drop)
}

#[test]
fn names_can_be_paths_and_queries_give_the_same_child_in_a_replay() -> Result<()> {
    let scripts = Scripts::start(2)?;
    let script = r#"set -e
        dtask flow replaying || note fresh
        dtask flow undo a/b -- sh -c 'echo kept >> "$0"' "$TRACE"
        dtask flow undo a/b -- sh -c 'echo released >> "$0"' "$TRACE"
        dtask flow release a/b
        child=$(dtask flow start in/put -- printenv DTASK_TASK_ID)
        id=$(dtask flow step id -- dtask flow id "$child")
        [ "$(dtask flow join "$child") $(dtask flow id "$child")" = "$id $id" ]
        note $(dtask flow first race 'eu/#1' -- echo won)
        exit 9"#;
    scripts.submit("paths", "--max-retries 0", script)?;
    scripts.fails("paths", "exit code 9")?;
    let trace = scripts.trace("paths");
    ensure!(trace == ["fresh", "eu/#1 won", "kept"], "{trace:?}");
    Ok(())
}
