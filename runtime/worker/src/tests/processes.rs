//! Command and function handlers: their input, their captured output, and that no process outlives
//! its attempt.

use std::path::Path;
use std::time::{Duration, Instant};

use dtask_client::api::markers::{Loss, Marker};
use dtask_core::frame::Pipe;
use dtask_core::limits;
use dtask_core::worker::config::ATTACHED_HELD_MAX;
use dtask_core::worker::{HandlerExit, HandlerSignal, Input};
use tokio::sync::mpsc;

use super::*;
use crate::handlers::Handlers;
use crate::runner::{AttemptControl, AttemptEvents, RunnerStart};

/// A running attempt, and the events that it has reported.
pub(super) struct TestAttempt {
    inbox: mpsc::Receiver<Input>,
    control: Option<Box<dyn AttemptControl>>,
    ending: Option<HandlerExit>,
    log: Vec<u8>,
    /// The part of `log` that came from stderr.
    stderr: Vec<u8>,
    /// Progress reports and checkpoints, as text.
    reports: Vec<String>,
}

impl TestAttempt {
    pub(super) fn begin(handlers: &Handlers, assignment: Assignment) -> Self {
        let (sender, inbox) = mpsc::channel(16);
        let events = AttemptEvents::new(assignment.token, sender);
        let (control, ending) = match handlers.begin(Box::new(assignment), events) {
            RunnerStart::Ended(ending) => (None, Some(ending)),
            RunnerStart::Running(control) => (Some(control), None),
        };
        Self { inbox, control, ending, log: Vec::new(), stderr: Vec::new(), reports: Vec::new() }
    }

    fn exec(payload: impl Into<Bytes>) -> Self {
        let handlers = Handlers::new().exec().expect("the first handler");
        Self::begin(&handlers, assignment(5, "exec", payload))
    }

    fn command(command: &str, payload: impl Into<Bytes>) -> Self {
        let handlers = Handlers::new().command(&format!("job={command}")).expect("well formed");
        Self::begin(&handlers, assignment(5, "job", payload))
    }

    pub(super) fn signal(&mut self, signal: HandlerSignal) {
        self.control.as_mut().expect("it runs").signal(signal);
    }

    pub(super) fn allow(&mut self, limit: u64) {
        self.control.as_mut().expect("it runs").allow(limit);
    }

    pub(super) async fn logged(&mut self, text: &str) {
        while !String::from_utf8_lossy(&self.log).contains(text) {
            assert!(self.next().await, "the log {:?} lacks {text}", self.log);
        }
    }

    /// Records the next event. Returns false if it is the attempt's end.
    async fn next(&mut self) -> bool {
        let input = tokio::time::timeout(Duration::from_secs(30), self.inbox.recv()).await;
        match input.expect("an event within 30 s").expect("an end before silence") {
            Input::Attached { .. } | Input::Started { .. } => true,
            Input::Output { data, pipe, .. } => {
                self.log.extend_from_slice(&data);
                if pipe == Pipe::Stderr {
                    self.stderr.extend_from_slice(&data);
                }
                true
            }
            Input::Progress { progress, .. } => {
                self.reports
                    .push(format!("{} % {}{}", progress.percent, progress.note, progress.data));
                true
            }
            Input::Saved { data, .. } => {
                self.reports.push(text(&data).to_owned());
                true
            }
            Input::Write { .. } => {
                self.control.as_mut().expect("it runs").written(Ok(Default::default()));
                true
            }
            Input::Finished { exit, .. } => {
                self.ending = Some(exit);
                false
            }
            other => panic!("{other:?}"),
        }
    }

    pub(super) async fn end(mut self) -> (HandlerExit, String) {
        while self.ending.is_none() {
            self.next().await;
        }
        let log = String::from_utf8_lossy(&self.log).into_owned();
        (self.ending.expect("it has ended"), log)
    }
}

fn text(output: &Bytes) -> &str {
    std::str::from_utf8(output).expect("text")
}

pub(super) fn is_alive(pid: &str) -> bool {
    // A zombie that init has not reaped yet does not run.
    std::fs::read_to_string(format!("/proc/{}/stat", pid.trim()))
        .is_ok_and(|stat| !stat.contains(") Z "))
}

pub(super) async fn wait_for_exit(pid: &str) {
    let deadline = Instant::now() + Duration::from_secs(10);
    while is_alive(pid) {
        assert!(Instant::now() < deadline, "process {pid} is still running");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

pub(super) async fn wait_for_file(path: &Path) -> String {
    let deadline = Instant::now() + Duration::from_secs(10);
    loop {
        match std::fs::read_to_string(path) {
            Ok(text) if text.ends_with('\n') => return text,
            Ok(_) | Err(_) => {}
        }
        assert!(Instant::now() < deadline, "{} does not appear", path.display());
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn handler_gets_the_payload_on_stdin_and_its_stdout_is_the_result() {
    let (ending, log) = TestAttempt::command("cat; echo noted >&2", r#"{"n": 1}"#).end().await;
    assert!(ending.succeeded);
    assert_eq!((text(&ending.output), ending.exit_code), (r#"{"n": 1}"#, Some(0)));
    assert_eq!(log, "noted\n", "stdout is not part of the log");
}

#[tokio::test]
async fn a_result_that_is_not_json_becomes_a_json_string() {
    let (ending, _) = TestAttempt::command("printf 'two\\nlines\\n'", "").end().await;
    assert_eq!(text(&ending.output), r#""two\nlines""#);
    let (ending, _) = TestAttempt::command("printf '\\377'", "").end().await;
    assert_eq!(&ending.output[..], [0xff], "bytes that are no text stay as they are");
}

/// Starts a script as `dtask run` would, in the run with this number.
fn attached(script: &str, run: u32) -> TestAttempt {
    let payload = serde_json::json!({ "argv": ["sh", "-c", script], "attached": true });
    let handlers = Handlers::new().exec().expect("the first handler");
    let run = dtask_core::id::RunNumber(run);
    TestAttempt::begin(&handlers, Assignment { run, ..assignment(5, "exec", payload.to_string()) })
}

#[tokio::test]
async fn attached_command_blocks_at_its_output_limit() {
    let script = "echo begun >&2; head -c 20000000 /dev/zero; echo done >&2";
    let mut attempt = attached(script, 1);
    while attempt.log.len() as u64 <= ATTACHED_HELD_MAX * 9 / 10 {
        assert!(attempt.next().await, "it waits for capacity");
    }
    // Output that is in flight still arrives, and then the command blocks.
    while let Ok(more) = tokio::time::timeout(Duration::from_millis(300), attempt.next()).await {
        assert!(more, "it waits for capacity");
    }
    let held = attempt.log.len() as u64;
    assert!(held <= ATTACHED_HELD_MAX + (256 << 10), "{held} bytes were written");
    attempt.allow(u64::MAX);
    while attempt.next().await {}
    assert_eq!(attempt.log.len(), 20_000_011);
    assert_eq!(attempt.stderr, b"begun\ndone\n");
}

#[tokio::test]
async fn later_run_of_an_attached_command_needs_no_reader() {
    let (ending, log) = attached("head -c 20000000 /dev/zero", 2).end().await;
    assert!(ending.succeeded);
    assert_eq!(log.len(), 20_000_000);
}

#[tokio::test]
async fn exec_logs_both_streams_and_its_result_is_stdout_as_text() {
    let (ending, log) = TestAttempt::exec(script("echo out; echo err >&2")).end().await;
    assert_eq!(text(&ending.output), r#""out""#);
    assert!(log.contains("out\n") && log.contains("err\n"), "{log}");
    for (printed, result) in [("1.10", r#""1.10""#), ("", r#""""#), (r"a\n\n", r#""a\n\n""#)] {
        let (ending, _) = TestAttempt::exec(script(&format!("printf '{printed}'"))).end().await;
        assert_eq!(text(&ending.output), result);
    }
    let max = limits::RESULT_BYTES_MAX;
    for (count, loss) in [(max - 2, None), (max - 1, Some(Loss::TooLarge))] {
        let shell = format!("head -c {count} /dev/zero | tr '\\0' x");
        let (ending, log) = TestAttempt::exec(script(&shell)).end().await;
        assert_eq!((ending.succeeded, log.len()), (true, count));
        assert_eq!(Marker::of(&ending.output).and_then(Marker::loss), loss);
    }
}

#[tokio::test]
async fn exec_gets_its_stdin_directory_and_variables() {
    let folder = tempfile::tempdir().expect("a directory");
    let payload = serde_json::json!({
        "argv": ["sh", "-c", "pwd; printf %s $COLOUR; cat"],
        "env": {"COLOUR": "red"},
        "cwd": folder.path(),
        "stdin": "from stdin",
    });
    let (ending, log) = TestAttempt::exec(payload.to_string()).end().await;
    assert!(ending.succeeded, "{}", ending.error);
    let folder = folder.path().canonicalize().expect("it exists");
    assert_eq!(log, format!("{}\nredfrom stdin", folder.display()));
}

#[tokio::test]
async fn exit_codes_and_signals_are_reported() {
    for (shell, code, error) in [
        ("exit 0", 0, ""),
        ("exit 3", 3, "exit code 3"),
        ("exit 75", 75, "exit code 75"),
        ("echo busy >&2; echo 'disk full' >&2; echo done; exit 1", 1, "exit code 1: disk full"),
        ("echo warning >&2", 0, ""),
        ("echo working >&2; kill -9 $$", -9, "killed by signal 9"),
        ("kill -9 $$", -9, "killed by signal 9"),
    ] {
        let (ending, _) = TestAttempt::exec(script(shell)).end().await;
        assert_eq!((ending.exit_code, &*ending.error), (Some(code), error));
        assert_eq!((ending.succeeded, ending.retryable), (code == 0, true));
    }
}

#[tokio::test]
async fn a_program_that_does_not_exist_fails_as_in_a_shell() {
    let (ending, _) = TestAttempt::exec(r#"{"argv":["/no/such/program"]}"#).end().await;
    assert_eq!(ending.exit_code, Some(127));
    assert!(ending.error.contains("cannot start \"/no/such/program\""), "{}", ending.error);
}

#[tokio::test]
async fn malformed_exec_payload_is_not_retried() {
    let (ending, _) = TestAttempt::exec(r#"{"argv":"ls"}"#).end().await;
    assert!(!ending.succeeded && !ending.retryable);
    assert!(ending.error.contains("expected {\"argv\""), "{}", ending.error);
}

#[tokio::test]
async fn the_environment_is_clean_and_names_the_task() {
    // Cargo sets this variable, which stands for any variable of the worker's own environment.
    assert!(std::env::var_os("CARGO_MANIFEST_DIR").is_some());
    let (_, log) = TestAttempt::exec(r#"{"argv":["env"]}"#).end().await;
    let names: Vec<&str> = log.lines().filter_map(|line| Some(line.split_once('=')?.0)).collect();
    for name in &names {
        let usual = ["PATH", "HOME", "LANG", "LOGNAME", "USER", "SHELL"].contains(name)
            || name.starts_with("DTASK_TASK_");
        assert!(usual, "{name} in {log}");
    }
    for line in [
        "DTASK_TASK_ID=report-7",
        "DTASK_TASK_NAME=Nightly report",
        "DTASK_TASK_RUN=3",
        "DTASK_TASK_TIMEZONE=Asia/Tokyo",
        "SHELL=/bin/sh",
        "DTASK_TASK_ATTEMPT=2",
        "DTASK_TASK_FENCING_TOKEN=5",
        "DTASK_TASK_SCHEDULED_FOR=2023-11-14T22:13:20Z",
    ] {
        assert!(log.lines().any(|given| given == line), "{line} in {log}");
    }
    assert!(names.contains(&"DTASK_TASK_DEADLINE") && names.contains(&"PATH"), "{log}");
}

#[tokio::test]
async fn pass_env_forwards_worker_variables() {
    let handlers = Handlers::new().pass_env(["CARGO_MANIFEST_DIR".into()]).exec();
    let handlers = handlers.expect("the first handler");
    let attempt = TestAttempt::begin(&handlers, assignment(5, "exec", r#"{"argv":["env"]}"#));
    let (_, log) = attempt.end().await;
    assert!(log.contains("CARGO_MANIFEST_DIR="), "{log}");
}

#[tokio::test]
async fn sigterm_reaches_grandchildren() {
    let folder = tempfile::tempdir().expect("a directory");
    let pid = folder.path().join("pid");
    let shell = format!("sleep 300 & echo $! > {}; echo ready; wait", pid.display());
    let mut attempt = TestAttempt::exec(script(&shell));
    attempt.logged("ready").await;
    let pid = wait_for_file(&pid).await;
    assert!(is_alive(&pid));
    attempt.signal(HandlerSignal::Term);
    let (ending, _) = attempt.end().await;
    assert_eq!(ending.exit_code, Some(-15));
    wait_for_exit(&pid).await;
}

#[tokio::test]
async fn a_child_that_ignores_term_is_killed_with_its_children() {
    let folder = tempfile::tempdir().expect("a directory");
    let pid = folder.path().join("pid");
    let shell = format!(
        "trap '' TERM; (trap '' TERM; echo $$ > /dev/null; exec sleep 300) & echo $! > {}; echo \
         ready; while :; do sleep 1; done",
        pid.display()
    );
    let mut attempt = TestAttempt::exec(script(&shell));
    attempt.logged("ready").await;
    let pid = wait_for_file(&pid).await;
    attempt.signal(HandlerSignal::Term);
    attempt.signal(HandlerSignal::Kill);
    let (ending, _) = attempt.end().await;
    assert_eq!(ending.exit_code, Some(-9));
    wait_for_exit(&pid).await;
}

#[tokio::test]
async fn daemon_that_keeps_the_pipe_does_not_hang_or_fail_the_attempt() {
    let folder = tempfile::tempdir().expect("a directory");
    let pid = folder.path().join("pid");
    let shell =
        format!("setsid sh -c 'echo $$ > {}; exec sleep 60' & sleep 0.3; echo done", pid.display());
    let begin = Instant::now();
    let (ending, _) = TestAttempt::exec(script(&shell)).end().await;
    assert!(
        ending.succeeded && ending.error.contains("redirect the daemon's output"),
        "{ending:?}"
    );
    assert_eq!(Marker::of(&ending.output).and_then(Marker::loss), Some(Loss::CutOff));
    assert!(begin.elapsed() < Duration::from_secs(20), "{:?}", begin.elapsed());
    let left = wait_for_file(&pid).await;
    std::process::Command::new("sh")
        .args(["-c", "kill $0", left.trim()])
        .status()
        .expect("kill runs");
}

#[tokio::test]
async fn escaped_process_that_keeps_printing_does_not_hang_the_attempt() {
    // The escaped process exits when its pipe is closed.
    let shell = "setsid sh -c 'for n in $(seq 600); do echo x; sleep 0.1; done' & sleep 0.3";
    let begin = Instant::now();
    assert!(TestAttempt::exec(script(shell)).end().await.0.succeeded);
    assert!(begin.elapsed() < Duration::from_secs(30), "{:?}", begin.elapsed());
}

#[tokio::test]
async fn dropping_the_control_kills_the_session() {
    let folder = tempfile::tempdir().expect("a directory");
    let pid = folder.path().join("pid");
    let shell =
        format!("timeout 300 sh -c 'echo $$ > {}; echo ready; sleep 300'; :", pid.display());
    let mut attempt = TestAttempt::exec(script(&shell));
    attempt.logged("ready").await;
    drop(attempt);
    wait_for_exit(&wait_for_file(&pid).await).await;
}

#[tokio::test]
async fn oversized_result_is_cut_to_1_byte_above_the_limit() {
    let count = 3 * limits::RESULT_BYTES_MAX;
    let (ending, _) = TestAttempt::command(&format!("head -c {count} /dev/zero"), "").end().await;
    assert!(ending.succeeded, "the machine makes a failure of it");
    assert_eq!(ending.output.len(), limits::RESULT_BYTES_MAX + 1);
}

#[tokio::test]
async fn a_process_that_does_not_read_its_stdin_does_not_hang() {
    let (ending, _) = TestAttempt::command("true", vec![b'x'; 1 << 20]).end().await;
    assert!(ending.succeeded);
}

#[tokio::test]
async fn function_is_cancelled_and_then_dropped() {
    let handlers = Handlers::new().function("job", async |mut task| {
        task.log("working").await;
        task.stopped().await;
        task.log("asked").await;
        std::future::pending().await
    });
    let handlers = handlers.expect("the first handler");
    let mut attempt = TestAttempt::begin(&handlers, assignment(5, "job", ""));
    attempt.logged("working").await;
    attempt.signal(HandlerSignal::Term);
    attempt.logged("asked").await;
    attempt.signal(HandlerSignal::Kill);
    let (ending, _) = attempt.end().await;
    assert!(!ending.succeeded);
}

#[tokio::test]
async fn a_function_that_panics_is_reported() {
    let handlers = Handlers::new().function("job", async |task| {
        assert!(task.assignment.payload.is_empty(), "a panic on purpose");
        Ok(Bytes::new())
    });
    let handlers = handlers.expect("the first handler");
    let attempt = TestAttempt::begin(&handlers, assignment(5, "job", "x"));
    let (ending, _) = attempt.end().await;
    assert!(!ending.succeeded && ending.retryable);
    let (ending, _) = TestAttempt::begin(&handlers, assignment(6, "job", "")).end().await;
    assert!(ending.succeeded);
}

#[tokio::test]
async fn unknown_type_fails_the_attempt() {
    let (ending, _) = TestAttempt::begin(&Handlers::new(), assignment(5, "nope", "")).end().await;
    assert!(ending.error.contains("has no handler for task type \"nope\""));
}

#[test]
fn handler_option_must_be_type_equals_command() {
    for spec in ["resize", "=x", "resize=", " = "] {
        assert!(Handlers::new().command(spec).is_err(), "{spec}");
    }
    let handlers = Handlers::new().command("resize=./resize.sh --fast a=b").expect("it is");
    assert_eq!(handlers.kinds(), ["resize".into()]);
    assert!(handlers.command("resize=other").is_err(), "one handler a type");
}

#[tokio::test]
async fn command_gets_its_input_files_in_a_private_temporary_directory() {
    let shell = r#"echo $DTASK_TASK_STEP; cat "$DTASK_TASK_UPSTREAMS" "$DTASK_TASK_SAVED"
        stat -c ' %a %n' "$(dirname "$DTASK_TASK_REPORT")""#;
    let plain = assignment(5, "exec", script(shell));
    let step = Assignment {
        step: "load".into(),
        upstreams: "{}".into(),
        saved: "7".into(),
        ..plain.clone()
    };
    let handlers = Handlers::new().exec().expect("the first handler");
    for (assignment, begin) in [(step, "load\n{}7 700 "), (plain, "\n 700 ")] {
        let (_, log) = TestAttempt::begin(&handlers, assignment).end().await;
        let folder = log.strip_prefix(begin).expect(&log).trim();
        assert!(!Path::new(folder).exists(), "{folder} stays");
    }
}

#[tokio::test]
async fn a_report_is_read_while_the_command_runs_and_to_its_end() {
    let shell = r#"exec >> "$DTASK_TASK_REPORT"
        rest() { printf 'null}\n{"progres":1}\n{"note":"last"}'; exit; }
        trap rest TERM
        printf '{"progress":40.5,"note":"rows","save":[1, 2]}\n{"save":'
        while :; do sleep 0.05; done"#;
    let mut attempt = TestAttempt::exec(script(shell));
    while attempt.reports.len() < 2 {
        assert!(attempt.next().await, "it runs until it is stopped");
    }
    attempt.signal(HandlerSignal::Term);
    while attempt.next().await {}
    assert_eq!(attempt.reports, ["40 % rows", "[1, 2]", "null", "40 % last"]);
    assert!(attempt.end().await.1.contains("unknown field `progres`"));
}

#[tokio::test]
async fn rerun_request_counts_only_with_exit_code_75() {
    for (code, wait) in [(75, Some(Duration::from_secs(30))), (1, None), (0, None)] {
        let shell = format!(r#"echo '{{"again_after":"30s"}}' >> $DTASK_TASK_REPORT; exit {code}"#);
        assert_eq!(TestAttempt::command(&shell, "").end().await.0.again_after, wait, "{code}");
    }
}

#[tokio::test]
async fn command_reports_progress_data_and_chooses_its_retry_delay() {
    let shell = r#"printf '{"progress":5,"data":[1]}\n{"data":"%04096d"}\n{"retry_after":"2h"}' 0 \
        >> "$DTASK_TASK_REPORT"; exit 1"#;
    let mut attempt = TestAttempt::exec(script(shell));
    while attempt.next().await {}
    assert_eq!(attempt.reports, ["5 % [1]"]);
    let (exit, log) = attempt.end().await;
    assert_eq!((exit.retry_after, exit.retry_exactly), (Some(Duration::from_secs(7_200)), true));
    assert!(log.contains("the progress data has 4098 bytes, but the limit is 4096"), "{log}");
}

#[tokio::test]
async fn handler_without_a_journal_fails_a_durable_attempt_permanently() {
    let handlers = Handlers::new().noop("noop").expect("the first handler");
    assert!(!handlers.is_durable());
    let handlers = handlers.exec().expect("another type");
    assert!(handlers.is_durable());
    let durable = Assignment { journal: Some(Vec::new()), ..assignment(5, "noop", "") };
    let (exit, _) = TestAttempt::begin(&handlers, durable).end().await;
    assert!(!exit.retryable && exit.error.contains("cannot keep a journal"), "{exit:?}");
}
