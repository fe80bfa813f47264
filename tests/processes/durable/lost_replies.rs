//! Tests of steps that have had their effect, but have no recorded success.

use anyhow::{Result, ensure};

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
