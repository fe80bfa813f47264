//! Tests of how a replay treats the names, arguments and standard input of a script's calls.

use anyhow::{Result, ensure};

use crate::durable::script_cluster::Scripts;

/// Ends the first attempt, so that the script is replayed once.
const REPLAY: &str = r#"[ "$DTASK_TASK_ATTEMPT" != 1 ] || exit 1"#;

/// Waits for a divergence whose error contains `error`, and compares the trace.
fn diverges(scripts: &Scripts, id: &str, error: &str, trace: &[&str]) -> Result<()> {
    scripts.diverges(id, error)?;
    ensure!(scripts.trace(id) == trace, "{id}: {:?}", scripts.trace(id));
    Ok(())
}

#[test]
fn list_that_shrinks_diverges_however_the_row_is_passed() -> Result<()> {
    let scripts = Scripts::start(4)?;
    std::fs::write(scripts.0.folder().join("pay.sh"), r#"echo paid >> "${0%/*}/$TRACE""#)?;
    let other = "another input";
    let cases = [
        ("argument", "dtask flow step pay -- $pay $row", other),
        ("position", "n=$((n + 1)); dtask flow step pay-$n -- $pay $row", other),
        ("named", "dtask flow step pay-$row -- $pay", "without reaching the recorded step `pay-a`"),
        ("variable", "ROW=$row dtask flow step pay -- $pay", "exported variables (ROW, TRACE)"),
        ("key", "DTASK_IDEMPOTENCY_KEY=$row dtask flow step pay -- $pay", other),
        ("directory", "mkdir -p $row; (cd $row; dtask flow step pay -- $pay)", other),
        ("pipe", "echo $row | dtask flow step pay --stdin -- $pay", "is standard input, and"),
        ("long", "(seq 20000; echo $row) | dtask flow step pay --stdin -- $pay", other),
        ("given", "dtask flow step pay --input $row -- $pay", "the value of --input"),
        ("loop", r#"dtask flow loop pay -- sh -c "$pay; dtask flow done" $row"#, other),
        (
            "state",
            r#"dtask flow loop pay --input 1 --from $row -- sh -c "$pay; dtask flow done""#,
            other,
        ),
        ("child", "dtask flow start pay -- true $row; $pay", other),
    ];
    let script = |call: &str, later: &str| {
        let rows = format!(r#"$([ "$DTASK_TASK_ATTEMPT" = 1 ] && echo a b || echo {later})"#);
        format!(r#"pay="sh $PWD/pay.sh"; for row in {rows}; do {call}; {REPLAY}; done"#)
    };
    for (id, call, _) in cases {
        scripts.submit(id, "", &script(call, "b"))?;
    }
    scripts.submit("none", "", &script(cases[0].1, ""))?;
    for (id, _, error) in cases {
        diverges(&scripts, id, error, &["paid"])?;
    }
    diverges(&scripts, "none", "returned without reaching", &["paid"])
}

#[test]
fn wrong_call_diverges_before_it_runs_until_a_deploy_repairs_it() -> Result<()> {
    let scripts = Scripts::start(4)?;
    let cases = [
        ("rows", "seq 2 | while read row; do step $row; done", "add </dev/null"),
        ("file", "step pay < file.sh", "--stdin"),
        ("loop", "echo | dtask flow loop pay --input 1 -- dtask flow done", "add </dev/null"),
        ("descriptor", "bash -c 'dtask flow step pay -- cat <(echo a)'", "reads /dev/fd/"),
        ("option", "dtask flow step pay --retrys 3 -- true", "'--retrys'"),
        ("duration", "dtask flow event go --timeout 5", "without a unit"),
        ("race", "dtask flow first a key --event go", "unexpected argument '--event'"),
        ("child", "dtask flow call a --type t --env A=b", "--env: applies only to a command"),
        ("timer", "timeout 600 dtask flow event go", "--timeout 5s"),
        ("key", r#"dtask flow step pay -- echo "Key: $DTASK_IDEMPOTENCY_KEY""#, "outside a step"),
        ("exported", "(export KEY=$DTASK_IDEMPOTENCY_KEY; step pay)", "outside a step"),
    ];
    for (id, script, _) in cases {
        let undo = r#"dtask flow undo undo -- sh -c 'echo undone >> "$0"' "$TRACE""#;
        scripts.submit(id, "--max-retries 0", &format!("{undo}; {script}; note continued"))?;
    }
    // The step is still running when the call after it is refused.
    let piped = r#"dtask flow step list -- sh -c 'touch in; sleep 0.3; echo list >> "$TRACE"' |
        { until [ -e in ]; do sleep 0.02; done; dtask flow map each --tpye t; }"#;
    scripts.submit("piped", "--max-retries 0", piped)?;
    for (id, _, error) in cases {
        diverges(&scripts, id, error, &[])?;
        scripts.deploy(id, "dtask flow undo undo --any-input -- true; step pay")?;
    }
    diverges(&scripts, "piped", "'--tpye'", &["list"])?;
    scripts.succeeds("option", &["pay"])
}

#[test]
fn replay_accepts_edits_in_a_step_and_values_that_come_from_the_attempt() -> Result<()> {
    let scripts = Scripts::start(1)?;
    let script = format!(
        r#"export PATH="$PATH:$PWD/bin" REPORT="$DTASK_TASK_REPORT" HEADER="Bearer $PASSWORD"
        dtask flow step read -- cat >> "$TRACE"
        echo "echo edit-$DTASK_TASK_ATTEMPT" > body.sh
        note "$(dtask flow step edited -- sh body.sh "$DTASK_TASK_DEADLINE")"
        mkdir v$DTASK_TASK_ATTEMPT; rm -f current; ln -s v$DTASK_TASK_ATTEMPT current
        (cd current; dtask flow step linked -- true; dtask flow start each -- true)
        seq 2 | while read row; do step row-$row < /dev/null; done
        lines=$(bash -o pipefail -c 'seq 100000 | dtask flow step count --stdin -- wc -l')
        dtask flow step list -- echo $lines | dtask flow step copy --stdin -- cat >> "$TRACE"
        export NOW=$DTASK_TASK_ATTEMPT
        dtask flow step given --input 7 -- echo $NOW >> "$TRACE"
        echo $NOW | dtask flow step any --any-input -- cat >> "$TRACE"
        {REPLAY}"#
    );
    scripts.deploy("own", &format!("set -e; {script}"))?;
    let payload = serde_json::json!({
        "argv": ["sh", "own.sh"],
        "cwd": scripts.0.folder(),
        "stdin": "payload\n",
        "secret_env": {"PASSWORD": "PASSWORD"},
    });
    let options = "--durable --backoff-base 10ms --timeout 1h";
    scripts.cli(&format!("submit exec --id own {options} --payload {payload}"))?;
    let (before, after) = (["payload", "edit-1"], ["100000", "1", "1"]);
    scripts.succeeds("own", &[&before[..], &["row-1", "row-2"], &after, &before, &after].concat())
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
