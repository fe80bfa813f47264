//! Tests of steps that have had their effect, but have no recorded success.

use anyhow::{Context as _, Result, ensure};

use crate::durable::script_cluster::Scripts;

/// Pays its argument once for each key, and loses the reply of the first payment.
const PAY: &str = r#"set -e; touch "$TRACE"
    pay() { dtask flow step "$1" -- sh -c '
        grep -qsxF "$DTASK_IDEMPOTENCY_KEY" "$TRACE.keys" && exit
        echo "$DTASK_IDEMPOTENCY_KEY" >> "$TRACE.keys"; echo "$0" >> "$TRACE"
        [ "$(wc -l < "$TRACE")" != 1 ]' "$2"; }
    export TRACE"#;

#[test]
fn key_goes_to_no_other_item_and_a_guard_keeps_the_started_step() -> Result<()> {
    let scripts = Scripts::start(3)?;
    let unpaid = format!("{PAY}\nfor it in a b c; do grep -q $it \"$TRACE\" || pay pay $it; done");
    scripts.submit("attempt", "", &unpaid)?;
    scripts.submit("retry", "--max-retries 0", &unpaid)?;
    let renamed =
        r#"if [ -s "$TRACE" ] && dtask flow changed v2; then pay new a; else pay old a; fi"#;
    scripts.submit("guard", "", &format!("{PAY}\n{renamed}"))?;
    let listed = format!("[ ! -s \"$TRACE\" ] || dtask flow step list -- true\n{unpaid}");
    scripts.submit("listed", "", &listed)?;
    scripts.until("retry", "failed")?;
    scripts.cli("task retry retry")?;
    for id in ["attempt", "retry", "listed"] {
        scripts.until(id, "diverged")?;
    }
    scripts.succeeds("guard", &["a"])
}

/// Retries a task, and returns the command's notes or its error.
fn retry(scripts: &Scripts, arguments: &str) -> String {
    format!("{:?}", scripts.cli(&format!("task retry {arguments}")))
}

#[test]
fn plain_retry_does_not_repeat_the_charge_of_a_durable_child() -> Result<()> {
    let scripts = Scripts::start(2)?;
    let script = r#"dtask flow call order --durable --max-retries 0 -- sh -c '
        dtask flow step pay -- sh -c "echo paid >> $0 # $1"; [ "$(wc -l < "$0")" = 2 ]' "$TRACE""#;
    let keyed = format!("{script} DTASK_IDEMPOTENCY_KEY");
    for (id, script) in [("keyed", &*keyed), ("plain", script), ("orphan", &*keyed)] {
        scripts.submit(id, "--max-retries 0", script)?;
        scripts.until(id, "failed")?;
    }
    let refusal = retry(&scripts, "keyed");
    ensure!(refusal.starts_with("Err") && refusal.contains("and so repeat `pay`"), "{refusal}");
    scripts.cli("task retry keyed --from /failed")?;

    let steps = scripts.cli("task steps orphan")?;
    let child = steps.split_whitespace().find(|it| it.starts_with("orphan~child."));
    let child = child.with_context(|| steps.clone())?.trim_end_matches([':', ',', ')']);
    scripts.cli(&format!("task delete {child}"))?;
    for (id, warning) in [("plain", "repeats `pay`"), ("orphan", "no longer has its journal")] {
        let notes = retry(&scripts, id);
        ensure!(notes.starts_with("Ok") && notes.contains(warning), "{id}: {notes}");
    }
    ["keyed", "plain", "orphan"].into_iter().try_for_each(|id| scripts.succeeds(id, &["paid"; 2]))
}

#[test]
fn plain_retry_finds_a_durable_child_among_many_plain_ones() -> Result<()> {
    let scripts = Scripts::start(2)?;
    // No worker has the type `unserved`, so the cancel ends all children.
    let script = r#"set -e
        dtask flow start a --durable -- sh -c '
            dtask flow step pay -- sh -c "echo paid >> $0 # DTASK_IDEMPOTENCY_KEY"
            echo waiting >> "$0"; dtask flow event never' "$TRACE"
        seq 1001 | dtask flow map b --type unserved"#;
    scripts.submit("wide", "", script)?;
    scripts.until_traced("wide", "waiting")?;
    scripts.until("wide", "children")?;
    scripts.cli("task cancel wide")?;
    scripts.until("wide", "cancelled")?;
    let refusal = retry(&scripts, "wide");
    ensure!(refusal.contains("and so repeat `pay`"), "{refusal}");
    Ok(())
}

const RESERVE: &str = "set -e; dtask flow undo unreserve -- true; step reserve";

#[test]
fn plain_retry_after_a_compensation_stops_at_a_charge_and_warns_about_other_work() -> Result<()> {
    let scripts = Scripts::start(3)?;
    std::fs::write(scripts.0.folder().join("charge.sh"), "echo $DTASK_IDEMPOTENCY_KEY")?;
    let (charge, ship) =
        ("dtask flow step charge -- sh charge.sh", "dtask flow step ship -- false");
    let child =
        format!("dtask flow call pay --durable --max-retries 0 -- sh -c '{charge}; exit 1'");
    let empty = "dtask flow undo unreserve -- true; true | dtask flow map reserve -- true";
    let idle = "dtask flow loop idle -- dtask flow done";
    let refund = "dtask flow undo refund -- true";
    for (id, script, outcome, expected) in [
        ("paid", format!("{RESERVE}; {charge}; {ship}"), "Err", "`charge` has no `undo`"),
        ("child", format!("{RESERVE}; {child}"), "Err", "so repeat `charge`"),
        (
            "done",
            format!("{RESERVE}; {}; {ship}", child.replace("exit 1", ":")),
            "Err",
            "so repeat `charge`",
        ),
        ("empty", format!("{empty}; {charge}; {ship}"), "Err", "`charge` has no `undo`"),
        ("mail", format!("{RESERVE}; step mail; {ship}"), "Ok", "warning: `mail` has succeeded"),
        ("covered", format!("{refund}; {child}"), "Ok", "run again: `pay`"),
        ("undone", format!("{idle}; {RESERVE}; {refund}; {ship}"), "Ok", "run again: `reserve`"),
    ] {
        scripts.submit(id, "--max-retries 0", &script)?;
        scripts.until(id, "failed")?;
        let output = retry(&scripts, id);
        ensure!(output.starts_with(outcome) && output.contains(expected), "{id}: {output}");
        ensure!(output.contains("warning") == (id == "mail"), "{id}: {output}");
    }
    Ok(())
}

#[test]
fn last_step_of_a_compensated_run_can_keep_its_key_for_the_same_input() -> Result<()> {
    let scripts = Scripts::start(2)?;
    let reserve = "dtask flow undo unreserve -- true; dtask flow step reserve -- true";
    // The retry can only succeed, because the receiver knows the key or has paid before.
    for (id, input, paid) in [("same", "a", &["a"][..]), ("other", "$DTASK_TASK_RUN", &["1", "2"])]
    {
        scripts.submit(id, "--max-retries 0", &format!("{PAY}\n{reserve}; pay pay {input}"))?;
        scripts.until(id, "failed")?;
        let notes = retry(&scripts, id);
        ensure!(notes.starts_with("Err") && notes.contains("`pay` may have had its"), "{notes}");
        scripts.cli(&format!("task retry {id} --from /failed"))?;
        scripts.succeeds(id, paid)?;
    }
    Ok(())
}

#[test]
fn bulk_retry_warns_about_children_that_get_a_new_id() -> Result<()> {
    let scripts = Scripts::start(2)?;
    for (id, call) in [("a", "call"), ("b", "call"), ("c", "step")] {
        let option = if call == "call" { "--max-retries 0" } else { "" };
        scripts.submit(
            id,
            "--max-retries 0",
            &format!("dtask flow {call} pay {option} -- false"),
        )?;
        scripts.until(id, "failed")?;
    }
    let notes = retry(&scripts, "a b c");
    ensure!(notes.contains("warning: 2 tasks may repeat an effect"), "{notes}");
    ensure!(notes.contains("b: the child b~child."), "{notes}");
    Ok(())
}

#[test]
fn key_that_is_read_outside_a_step_gets_a_warning() -> Result<()> {
    let scripts = Scripts::start(2)?;
    for (id, call, warns) in [
        ("argument", r#"step pay -- echo "$DTASK_IDEMPOTENCY_KEY""#, true),
        ("header", r#"step pay -- echo "Idempotency-Key: $DTASK_IDEMPOTENCY_KEY""#, true),
        ("child", "call pay -- sh -c 'echo $DTASK_IDEMPOTENCY_KEY'", true),
        ("inside", "step pay -- sh -c 'echo $DTASK_IDEMPOTENCY_KEY'", false),
    ] {
        scripts.submit(id, "", &format!("dtask flow {call}"))?;
        scripts.until(id, "succeeded")?;
        let log = scripts.cli(&format!("task logs {id} --all-attempts"))?;
        ensure!(log.contains("DTASK_IDEMPOTENCY_KEY") == warns, "{id}: {log}");
    }
    Ok(())
}
