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

#[test]
fn plain_retry_does_not_repeat_the_steps_of_a_durable_child() -> Result<()> {
    let scripts = Scripts::start(2)?;
    let script = r#"dtask flow call order --durable --max-retries 0 -- sh -c '
        dtask flow step pay -- sh -c "echo paid >> $0"; [ "$(wc -l < "$0")" = 2 ]' "$TRACE""#;
    scripts.submit("parent", "--max-retries 0", script)?;
    scripts.until("parent", "failed")?;
    let refusal = format!("{:?}", scripts.cli("task retry parent"));
    ensure!(refusal.contains("and so repeat `pay`"), "{refusal}");
    scripts.cli("task retry parent --from /failed")?;
    scripts.succeeds("parent", &["paid", "paid"])?;

    scripts.submit("orphan", "--max-retries 0", script)?;
    scripts.until("orphan", "failed")?;
    let steps = scripts.cli("task steps orphan")?;
    let child = steps.split_whitespace().find(|it| it.starts_with("orphan~child."));
    let child = child.with_context(|| steps.clone())?.trim_end_matches([':', ',', ')']);
    scripts.cli(&format!("task delete {child}"))?;
    let refusal = format!("{:?}", scripts.cli("task retry orphan"));
    ensure!(refusal.contains("no longer has it"), "{refusal}");
    scripts.cli("task retry orphan --from /failed")?;
    scripts.succeeds("orphan", &["paid", "paid"])
}

#[test]
fn plain_retry_finds_a_durable_child_among_many_plain_ones() -> Result<()> {
    let scripts = Scripts::start(2)?;
    // No worker has the type `unserved`, so the cancel ends all children.
    let script = r#"set -e
        dtask flow start a --durable -- sh -c 'dtask flow step pay -- sh -c "echo paid >> $0"
            echo waiting >> "$0"; dtask flow event never' "$TRACE"
        seq 1001 | dtask flow map b --type unserved"#;
    scripts.submit("wide", "", script)?;
    scripts.until_traced("wide", "waiting")?;
    scripts.until("wide", "children")?;
    scripts.cli("task cancel wide")?;
    scripts.until("wide", "cancelled")?;
    let refusal = format!("{:?}", scripts.cli("task retry wide"));
    ensure!(refusal.contains("and so repeat `pay`"), "{refusal}");
    Ok(())
}

#[test]
fn plain_retry_does_not_repeat_a_charge_that_has_no_undo() -> Result<()> {
    let scripts = Scripts::start(3)?;
    let charge = r#"echo "charge $DTASK_IDEMPOTENCY_KEY" >> "$TRACE"; exit $1"#;
    std::fs::write(scripts.0.folder().join("charge.sh"), charge)?;
    let reserve = "set -e; dtask flow undo unreserve -- true; step reserve";
    let ship = "dtask flow step ship -- false";
    for (id, status) in [("paid", 0), ("lost", 1)] {
        let script =
            format!("{reserve}; dtask flow step charge -- sh -e charge.sh {status}; {ship}");
        scripts.submit(id, "--max-retries 0", &script)?;
        scripts.until(id, "failed")?;
        let refusal = format!("{:?}", scripts.cli(&format!("task retry {id}")));
        ensure!(refusal.contains("`charge` has no `undo`"), "{id}: {refusal}");
    }
    let child = "dtask flow call pay --durable --max-retries 0 -- \
                 sh -c 'dtask flow step charge -- true; exit 1'";
    let empty = "dtask flow undo unreserve -- true; true | dtask flow map reserve -- true";
    let idle = "dtask flow loop idle -- dtask flow done";
    for (id, script, expected) in [
        ("child", format!("{reserve}; {child}"), "so repeat `charge`"),
        ("empty", format!("{empty}; step charge; {ship}"), "`charge` has no `undo`"),
        ("covered", format!("dtask flow undo refund -- true; {child}"), "run again: `pay`"),
        ("undone", format!("{idle}; {reserve}; {ship}"), "run again: `reserve`"),
    ] {
        scripts.submit(id, "--max-retries 0", &script)?;
        scripts.until(id, "failed")?;
        let output = format!("{:?}", scripts.cli(&format!("task retry {id}")));
        ensure!(output.contains(expected), "{id}: {output}");
    }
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
