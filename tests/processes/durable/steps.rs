//! Tests of the retries and timeouts of a script's steps, and of attempts that end between steps.

use anyhow::{Result, ensure};
use rustix::process::Signal;

use crate::durable::script_cluster::{PATIENCE, Scripts};

#[test]
fn step_has_its_own_retries_and_timeout() -> Result<()> {
    let scripts = Scripts::start(5)?;
    let tries = r#"echo row | dtask flow step load --stdin --retries 2 --retry-delay 0s -- \
            sh -c 'cat >> "$TRACE"; exit 3'
        note "caught $?""#;
    scripts.submit("tries", "--max-retries 0", tries)?;
    scripts.deploy(
        "busy",
        r#"note try; echo '{"retry_after":"1ms"}' >> "$DTASK_TASK_REPORT"; false"#,
    )?;
    let named = "dtask flow step call --retries 1 --retry-delay 1d -- sh busy.sh || note caught";
    scripts.submit("named", "--max-retries 0", named)?;
    // `cat` ends only after the body's own child has closed the pipe.
    let slow = r#"(dtask flow step slow --retries 0 --timeout 1s -- sh -c 'sleep 600; true' 3>&1
        note "caught $?") | cat"#;
    scripts.submit("slow", "--max-retries 0", slow)?;
    scripts.submit("plain", "--max-retries 0", "dtask flow step a --timeout 1ms -- sleep 600")?;
    let orphan = "dtask flow step a --retries 0 --timeout 1s -- sh -c 'sleep 600 &' || note caught";
    scripts.submit("orphan", "--max-retries 0", orphan)?;
    let restarted = tries.replace("--stdin", "--any-input");
    scripts.submit("restarted", "--max-retries 0", &restarted)?;

    scripts.succeeds("tries", &["row", "row", "row", "caught 3"])?;
    scripts.succeeds("named", &["try", "try", "caught"])?;
    scripts.succeeds("slow", &["caught 124"])?;
    scripts.fails("plain", "timed out after 1ms")?;
    scripts.succeeds("restarted", &["row", "row", "row", "caught 3"])?;
    scripts.fails("orphan", "one of its processes did not stop")?;
    ensure!(scripts.trace("orphan").is_empty());
    Ok(())
}

#[test]
fn pause_drain_and_near_timeout_end_the_attempt_between_steps() -> Result<()> {
    let mut scripts = Scripts::start(3)?;
    let script = |wait: &str| {
        format!(
            r#"dtask flow step build -- sh -c 'echo build >> "$TRACE"; {wait}'
            dtask flow step deploy -- sh -c 'echo deploy $DTASK_TASK_ATTEMPT >> "$TRACE"'"#
        )
    };
    let held = script("until [ -e $DTASK_TASK_ID.go ]; do sleep 0.05; done");
    let expected = ["build", "deploy 2"];
    scripts.submit(
        "late",
        "--max-retries 0 --timeout 10s",
        &format!("step first; {}", script("sleep 4.2")),
    )?;
    for id in ["paused", "drained"] {
        scripts.submit(id, "--max-retries 0", &held)?;
        scripts.until_traced(id, "build")?;
    }

    scripts.cli("task pause paused")?;
    std::fs::write(scripts.0.folder().join("paused.go"), "")?;
    until_interrupted(&scripts, "paused")?;
    ensure!(scripts.trace("paused") == ["build"]);
    scripts.cli("task resume paused")?;
    scripts.succeeds("paused", &expected)?;
    scripts.succeeds("late", &["first", "build", "deploy 2"])?;

    drain(&scripts)?;
    std::fs::write(scripts.0.folder().join("drained.go"), "")?;
    scripts.0.start_worker("w2", 1)?;
    scripts.succeeds("drained", &expected)
}

/// Sends SIGTERM to the first worker, and waits until the leader knows that it is draining.
pub(super) fn drain(scripts: &Scripts) -> Result<()> {
    scripts.0.signal_worker(1, Signal::TERM)?;
    scripts.0.until("the worker drains", PATIENCE, |_| {
        Ok(scripts.cli("worker list")?.contains("draining").then_some(()))
    })
}

pub(super) fn until_interrupted(scripts: &Scripts, id: &str) -> Result<()> {
    scripts.0.until("the attempt is interrupted", PATIENCE, |_| {
        Ok(scripts
            .cli(&format!("task executions {id} -o json"))?
            .contains("\"interrupted\"")
            .then_some(()))
    })
}
