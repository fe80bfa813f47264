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
