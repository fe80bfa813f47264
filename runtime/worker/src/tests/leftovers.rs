//! Child processes that outlive their command: the worker waits for them, then kills them and
//! fails an attempt that would have succeeded.

use std::path::Path;
use std::time::Duration;

use dtask_core::worker::HandlerSignal;
use rustix::process::{Pid, Signal, kill_process};

use super::processes::{TestAttempt, is_alive, wait_for_exit, wait_for_file};
use super::*;
use crate::runner::RERUN_REQUESTED;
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
        ("timeout 60 sh -c 'sleep 0.2; seq 3 > file' > /dev/null 2>&1 &", ""),
        ("set -m; (after_exit; seq 3 > file) > /dev/null 2>&1 &", ""),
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
async fn child_that_outlives_the_grace_period_turns_only_a_success_into_a_permanent_failure() {
    let short = Duration::from_millis(50);
    let rerun = r#"echo '{"again_after":"1s"}' >> $DTASK_TASK_REPORT;"#;
    for (setup, kill_grace, exit_code, prefix) in [
        ("", FOREVER, 0, String::new()),
        ("set -m;", FOREVER, 0, String::new()),
        ("trap '' TERM;", short, 0, String::new()),
        ("set -m; trap '' TERM;", short, 0, String::new()),
        ("", FOREVER, 3, "exit code 3; ".to_owned()),
        (rerun, FOREVER, 75, format!("{RERUN_REQUESTED}; ")),
    ] {
        let directory = tempfile::tempdir().expect("a directory");
        let script = format!(
            "{setup} sleep 300 & echo $! > pid; until grep -q sleep /proc/$!/comm; do :; done
             exit {exit_code}"
        );
        let (ending, log) = begin(short, kill_grace, directory.path(), &script).end().await;
        let note = "killed 1 child process (sleep) still running 50ms after the command exited \
                    (--child-grace); use `wait` to let background work finish, and `kill` an idle \
                    helper or start it with `setsid`";
        assert_eq!((ending.succeeded, ending.retryable), (false, exit_code != 0));
        assert_eq!(ending.again_after, (exit_code == 75).then_some(Duration::from_secs(1)));
        assert_eq!(ending.exit_code, Some(exit_code));
        assert_eq!(&*ending.error, format!("{prefix}{note}"));
        assert_eq!(log, format!("[dtask: {note}]\n"));
        wait_for_exit(&wait_for_file(&directory.path().join("pid")).await).await;
    }
}

#[tokio::test]
async fn grace_period_is_paused_while_output_waits_for_an_attached_reader() {
    let child = Duration::from_secs(1);
    let handlers = Handlers::new().grace(Grace { child, kill: FOREVER }).exec().expect("the first");
    let argv = ["sh", "-c", "yes | head -c 300000 &"];
    let payload = serde_json::json!({"argv": argv, "attached": true}).to_string();
    let first_run = Assignment { run: RunNumber(1), ..assignment(5, "exec", payload) };
    let mut attempt = TestAttempt::begin(&handlers, first_run);
    attempt.allow(0);
    tokio::time::sleep(child * 2).await;
    attempt.allow(u64::MAX);
    let (ending, log) = attempt.end().await;
    assert_eq!((ending.succeeded, &*ending.error, log.len()), (true, "", 300_000));
}

#[tokio::test]
async fn documented_trap_stops_loops_and_pipelines_and_keeps_the_exit_status() {
    for shell in ["sh", "bash"] {
        for helper in ["while :; do sleep 300; done", "sleep 300 | cat"] {
            for code in [0, 3] {
                let directory = tempfile::tempdir().expect("a directory");
                let trap = r#"trap 'trap "" TERM; kill 0' EXIT"#;
                let text = format!("{trap}; {helper} & sleep 0.2; exit {code}");
                std::fs::write(directory.path().join("job"), text).expect("a file");
                let script = format!("exec {shell} job");
                let (ending, _) = begin(FOREVER, FOREVER, directory.path(), &script).end().await;
                assert_eq!((ending.succeeded, ending.exit_code), (code == 0, Some(code)));
            }
        }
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
        assert!(!ending.conclusive, "a cancel must decide the outcome");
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
async fn stop_reaches_every_process_group_of_the_session() {
    let work = "echo $$ > pid; echo ready; while :; do sleep 1; done";
    for script in [
        "timeout 300 sh work; echo continued",
        "timeout 300 sh -c 'timeout 300 sh work; :'; echo continued",
        "set -m; sh work | cat; echo continued",
        "(set -m; sh work &); sleep 300",
    ] {
        for (trap, signals) in [
            ("", &[HandlerSignal::Term][..]),
            ("", &[HandlerSignal::Kill]),
            ("trap '' TERM;", &[HandlerSignal::Term, HandlerSignal::Kill]),
        ] {
            let directory = tempfile::tempdir().expect("a directory");
            std::fs::write(directory.path().join("work"), [trap, work].concat()).expect("a file");
            let mut attempt = begin(FOREVER, FOREVER, directory.path(), script);
            attempt.logged("ready").await;
            signals.iter().for_each(|signal| attempt.signal(*signal));
            let (ending, log) = attempt.end().await;
            assert!(!ending.succeeded && !log.contains("continued"), "{script}: {log}");
            wait_for_exit(&wait_for_file(&directory.path().join("pid")).await).await;
        }
    }
}

#[tokio::test]
async fn sigkill_reaches_groups_that_start_while_it_is_sent() {
    let directory = tempfile::tempdir().expect("a directory");
    let script = "set -m; (set -m; for n in {1..200}; do
        sleep 60 & echo $! >> pids; [ $n = 5 ] && echo ready; done; wait) & wait";
    let mut attempt = begin(FOREVER, FOREVER, directory.path(), script);
    attempt.logged("ready").await;
    attempt.signal(HandlerSignal::Kill);
    // A survivor would keep the output open, which the error would report.
    assert_eq!(&*attempt.end().await.0.error, "killed by signal 9");
    for pid in wait_for_file(&directory.path().join("pids")).await.lines() {
        wait_for_exit(pid).await;
    }
}

#[tokio::test]
async fn helper_that_the_script_kills_does_not_fail_the_attempt() {
    let directory = tempfile::tempdir().expect("a directory");
    let script = "sleep 300 & until grep -q sleep /proc/$!/comm; do :; done; kill $!";
    let (ending, _) = begin(FOREVER, FOREVER, directory.path(), script).end().await;
    assert_eq!((ending.succeeded, &*ending.error), (true, ""));
}

#[tokio::test]
async fn daemon_and_zombie_are_neither_waited_for_nor_killed() {
    let directory = tempfile::tempdir().expect("a directory");
    // The daemon never reaps its child, which stays in the command's session.
    let script = "(sleep 0.2 & exec setsid sleep 60) > /dev/null 2>&1 & echo $! > pid";
    let (ending, _) = begin(FOREVER, FOREVER, directory.path(), script).end().await;
    assert_eq!((ending.succeeded, &*ending.error), (true, ""));
    let daemon = wait_for_file(&directory.path().join("pid")).await;
    assert!(is_alive(&daemon));
    let daemon = Pid::from_raw(daemon.trim().parse().expect("a pid")).expect("not zero");
    kill_process(daemon, Signal::KILL).expect("it runs");
}
