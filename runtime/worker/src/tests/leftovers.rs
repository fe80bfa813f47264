//! Child processes that outlive their command: the worker waits for them, then kills and records them.

use std::path::Path;
use std::time::Duration;

use dtask_core::worker::HandlerSignal;

use super::processes::{TestAttempt, wait_for_exit, wait_for_file};
use super::*;
use crate::{Grace, Handlers};

/// Longer than a test waits for an event, so a test fails if this period has to pass.
const FOREVER: Duration = Duration::from_secs(600);
/// Defines a shell function that waits until the command (`$$`) has exited and is a zombie.
const AFTER_EXIT: &str =
    "after_exit() { until grep -q ') Z ' /proc/$$/stat; do sleep 0.01; done; }";

fn begin(child: Duration, kill: Duration, directory: &Path, script: &str) -> TestAttempt {
    let handlers = Handlers::new().grace(Grace { child, kill }).exec().expect("the first handler");
    let argv = ["bash", "-c", &format!("{AFTER_EXIT}\n{script}")];
    let payload = serde_json::json!({"argv": argv, "cwd": directory});
    TestAttempt::begin(&handlers, assignment(5, "exec", payload.to_string()))
}

#[tokio::test]
async fn child_processes_finish_and_their_output_is_captured() {
    for (script, expected_log) in [
        ("seq 3 | tee >(after_exit; cat > file) > /dev/null", ""),
        ("exec > >(after_exit; tee file) 2>&1; seq 3", "1\n2\n3\n"),
        ("(after_exit; seq 3 > file) > /dev/null 2>&1 &", ""),
        ("(after_exit; ( (sleep 0.1; seq 3 > file; echo late >&2) & ) & ) &", "late\n"),
    ] {
        let directory = tempfile::tempdir().expect("a directory");
        let (ending, log) = begin(FOREVER, FOREVER, directory.path(), script).end().await;
        assert_eq!((ending.succeeded, &*ending.error, &*log), (true, "", expected_log), "{script}");
        let file = std::fs::read_to_string(directory.path().join("file")).expect(script);
        assert_eq!(file, "1\n2\n3\n", "{script}");
    }
}

#[tokio::test]
async fn child_that_outlives_the_grace_period_is_killed_and_recorded() {
    let short = Duration::from_millis(50);
    for (trap, kill_grace, exit_code, prefix, signal) in [
        ("", FOREVER, 0, "", "SIGTERM"),
        ("trap '' TERM;", short, 0, "", "SIGKILL"),
        ("", FOREVER, 3, "exit code 3; ", "SIGTERM"),
    ] {
        let directory = tempfile::tempdir().expect("a directory");
        let script = format!(
            "{trap} sleep 300 & echo $! > pid; until grep -q sleep /proc/$!/comm; do :; done
             exit {exit_code}"
        );
        let (ending, log) = begin(short, kill_grace, directory.path(), &script).end().await;
        let note = format!(
            "killed 1 child process (sleep) with {signal}: still running 50ms after the command \
             exited (--child-grace), so output may be incomplete"
        );
        assert_eq!((ending.succeeded, ending.exit_code), (exit_code == 0, Some(exit_code)));
        assert_eq!(&*ending.error, format!("{prefix}{note}"));
        assert_eq!(log, format!("[dtask: {note}]\n"));
        wait_for_exit(&wait_for_file(&directory.path().join("pid")).await).await;
    }
}

#[tokio::test]
async fn stop_request_ends_the_wait_for_child_processes() {
    for (trap, signals) in [
        ("", &[HandlerSignal::Term][..]),
        ("trap '' TERM;", &[HandlerSignal::Term, HandlerSignal::Kill]),
    ] {
        let directory = tempfile::tempdir().expect("a directory");
        let script = format!("{trap} (after_exit; echo waiting; exec sleep 300) & echo $! > pid");
        let mut attempt = begin(FOREVER, FOREVER, directory.path(), &script);
        attempt.logged("waiting").await;
        signals.iter().for_each(|signal| attempt.signal(*signal));
        let (ending, _) = attempt.end().await;
        assert!(ending.error.contains("when the attempt was stopped"), "{ending:?}");
        wait_for_exit(&wait_for_file(&directory.path().join("pid")).await).await;
    }
}

#[tokio::test]
async fn child_of_a_stopped_command_may_clean_up_until_sigkill() {
    let directory = tempfile::tempdir().expect("a directory");
    let script = "(trap 'after_exit; sleep 0.1; echo cleaned; exit' TERM; echo ready
        while :; do sleep 0.01; done) 2> /dev/null & wait";
    let mut attempt = begin(Duration::ZERO, FOREVER, directory.path(), script);
    attempt.logged("ready").await;
    attempt.signal(HandlerSignal::Term);
    let (ending, log) = attempt.end().await;
    assert_eq!((&*ending.error, &*log), ("killed by signal 15", "ready\ncleaned\n"));
}

#[tokio::test]
async fn zombie_in_the_group_is_not_waited_for() {
    use std::os::unix::process::CommandExt as _;

    let directory = tempfile::tempdir().expect("a directory");
    let script = "echo $$ > pid; until [ -e go ]; do sleep 0.01; done";
    let attempt = begin(FOREVER, FOREVER, directory.path(), script);
    let group = wait_for_file(&directory.path().join("pid")).await.trim().parse().expect("a pid");
    // This process is its parent, and reaps it only after the attempt has ended.
    let mut zombie = std::process::Command::new("true").process_group(group).spawn().expect("true");
    std::fs::write(directory.path().join("go"), "").expect("a writable directory");
    let (ending, _) = attempt.end().await;
    assert_eq!((ending.succeeded, &*ending.error), (true, ""));
    assert!(zombie.wait().expect("it was not reaped").success());
}
