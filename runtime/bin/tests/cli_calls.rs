//! Runs the `dtask` binary against a mock node: retries with the same id, resumed output streams,
//! and the exit code for each outcome of a task or request.
#![cfg(not(madsim))]

mod scripted;

use std::collections::VecDeque;
use std::process::{Command, Output};

use dtask_client::api::{ApiError, Reason};
use dtask_proto::v1::{self, ExecutionStatus, TaskStatus};
use tonic::{Code, Status};

use scripted::{MockNode, MockScript};

fn dtask(server: &str, words: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_dtask"));
    command.env_clear().args(["--server", server]).args(words);
    command.output().expect("the binary runs")
}

fn chunk_at(offset: u64, data: &'static str, end: bool) -> Result<v1::LogChunk, Status> {
    Ok(v1::LogChunk { execution_id: 7, offset, data: data.into(), end, ..v1::LogChunk::default() })
}

fn final_chunk(data: &'static str) -> v1::LogChunk {
    v1::LogChunk { data: data.into(), end: true, ..v1::LogChunk::default() }
}

fn execution_with(status: ExecutionStatus) -> v1::Execution {
    v1::Execution { id: 7, status: status.into(), ..v1::Execution::default() }
}

/// The exit code of `dtask run` for a command whose attempt finishes as `end`.
fn run_exit(end: v1::Execution) -> Option<i32> {
    let logs = [vec![chunk_at(0, "out\n", true)]].into();
    let (_, server) =
        MockNode::start(MockScript { logs, last_attempt: Some(end), ..MockScript::default() });
    let output = dtask(&server, &["run", "--", "true"]);
    assert_eq!(String::from_utf8_lossy(&output.stdout), "out\n");
    output.status.code()
}

#[test]
fn run_exit_code_reflects_the_outcome() {
    let failed = |exit_code| v1::Execution { exit_code, ..execution_with(ExecutionStatus::Failed) };
    assert_eq!(run_exit(execution_with(ExecutionStatus::Succeeded)), Some(0));
    assert_eq!(run_exit(failed(Some(42))), Some(42));
    assert_eq!(run_exit(execution_with(ExecutionStatus::TimedOut)), Some(124));
    assert_eq!(run_exit(execution_with(ExecutionStatus::Lost)), Some(125));
    let killed = v1::Execution { signal: Some(9), ..execution_with(ExecutionStatus::Failed) };
    assert_eq!(run_exit(killed), Some(137));
}

#[test]
fn run_submits_an_exec_task_without_retries() {
    let logs = [vec![chunk_at(0, "", true)]].into();
    let end = Some(execution_with(ExecutionStatus::Succeeded));
    let (node, server) =
        MockNode::start(MockScript { logs, last_attempt: end, ..MockScript::default() });
    let words = ["run", "--env", "A=b=c", "--cwd", "/tmp", "--", "sh", "-c", "echo $A"];
    assert!(dtask(&server, &words).status.success());
    let spec = node.script().submitted[0].clone();
    assert_eq!((spec.r#type.as_str(), spec.max_retries), ("exec", Some(0)));
    let payload: serde_json::Value = serde_json::from_slice(&spec.payload).expect("JSON");
    let expected = serde_json::json!(
        {"argv": ["sh", "-c", "echo $A"], "attached": true, "cwd": "/tmp", "env": {"A": "b=c"}}
    );
    assert_eq!(payload, expected);
}

#[test]
fn output_is_resumed_by_offset_and_printed_once() {
    let logs = [
        vec![
            chunk_at(0, "one ", false),
            chunk_at(4, "two ", false),
            Err(Status::unavailable("broken")),
        ],
        // After the reconnect, the node resends output that the client already has.
        vec![chunk_at(4, "two three\n", false), chunk_at(14, "", true)],
    ];
    let end = Some(execution_with(ExecutionStatus::Succeeded));
    let script = MockScript { logs: logs.into(), last_attempt: end, ..MockScript::default() };
    let (node, server) = MockNode::start(script);
    let output = dtask(&server, &["run", "--", "true"]);
    assert_eq!(String::from_utf8_lossy(&output.stdout), "one two three\n");
    assert!(output.status.success());
    assert_eq!(node.script().log_requests, [(None, 0), (Some(7), 8)]);
}

#[test]
fn run_keeps_stdout_and_stderr_apart_and_fails_when_output_is_lost() {
    let err = v1::LogChunk { execution_id: 7, offset: 4, ..final_chunk("err\n") };
    let err = Ok(v1::LogChunk { stderr: true, end: false, ..err });
    // The last chunk starts 92 bytes after the end of the previous one.
    let logs = || [vec![chunk_at(0, "out\n", false), err.clone(), chunk_at(100, "", true)]].into();
    let run = |end| {
        let (_, server) = MockNode::start(MockScript {
            logs: logs(),
            last_attempt: Some(end),
            ..MockScript::default()
        });
        dtask(&server, &["run", "--id", "a", "--", "true"])
    };
    let output = run(execution_with(ExecutionStatus::Succeeded));
    assert_eq!(String::from_utf8_lossy(&output.stdout), "out\n");
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(text.starts_with("err\n"), "{text}");
    assert!(text.contains("92 bytes of output were lost"), "{text}");
    assert_eq!(output.status.code(), Some(123));
    let failed = v1::Execution { exit_code: Some(3), ..execution_with(ExecutionStatus::Failed) };
    let output = run(failed);
    assert_eq!(output.status.code(), Some(3), "the command's own code");
    assert!(String::from_utf8_lossy(&output.stderr).contains("92 bytes"), "it is still reported");
}

#[test]
fn output_of_every_attempt_is_printed() {
    let of = |id, data| vec![Ok(v1::LogChunk { execution_id: id, ..final_chunk(data) })];
    let attempt = |id, status| v1::Execution { id, ..execution_with(status) };
    let script = || MockScript {
        logs: [of(7, "one\n"), of(8, "two\n"), of(9, "three\n")].into(),
        earlier_attempts: [7, 8].map(|id| attempt(id, ExecutionStatus::Failed)).into(),
        last_attempt: Some(attempt(9, ExecutionStatus::Succeeded)),
        ..MockScript::default()
    };
    let (node, server) = MockNode::start(script());
    let output = dtask(&server, &["run", "--max-retries", "2", "--", "true"]);
    assert_eq!(String::from_utf8_lossy(&output.stdout), "one\ntwo\nthree\n");
    let asked: Vec<_> =
        node.script().log_requests.iter().map(|(execution, _)| *execution).collect();
    assert_eq!(asked, [None, Some(8), Some(9)]);
    // Without --max-retries, the output of several attempts must not pass for that of one.
    let unasked = dtask(&MockNode::start(script()).1, &["run", "--", "true"]);
    assert_eq!((output.status.code(), unasked.status.code()), (Some(0), Some(123)));
}

#[test]
fn submit_is_retried_with_the_same_id() {
    let submit_errors = [ApiError::no_leader(), ApiError::outcome_unknown(), ApiError::stopping()];
    let submit_errors = submit_errors.map(ApiError::into_status).into();
    let (node, server) = MockNode::start(MockScript { submit_errors, ..MockScript::default() });
    let output = dtask(&server, &["submit", "x"]);
    assert!(output.status.success());
    let ids: Vec<_> = node.script().submitted.iter().map(|spec| spec.id.clone()).collect();
    assert_eq!(ids.len(), 4);
    assert!(ids.iter().all(|id| *id == ids[0]), "{ids:?}");
    assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), ids[0]);
}

#[test]
fn rejection_is_reported_and_not_retried() {
    let conflict = ApiError::new(Code::AlreadyExists, Reason::IdConflict, "the id \"a\" is taken");
    let submit_errors = [conflict.into_status()].into();
    let (node, server) = MockNode::start(MockScript { submit_errors, ..MockScript::default() });
    let output = dtask(&server, &["submit", "--id", "a", "x"]);
    assert_eq!(output.status.code(), Some(4));
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    let hint = "hint: to change an existing task, use `dtask task update ID`";
    assert_eq!(text, format!("error: the id \"a\" is taken\n{hint}\n"));
    assert_eq!(node.script().submitted.len(), 1);
    assert_eq!(dtask(&server, &["task", "get", "nobody"]).status.code(), Some(3));
}

#[test]
fn trigger_is_retried_with_its_request_id_after_a_lost_reply() {
    let (node, server) = MockNode::start(MockScript::default());
    let output = dtask(&server, &["task", "trigger", "a"]);
    assert_eq!(output.status.code(), Some(0));
    let asked = node.script().triggered.clone();
    assert_eq!(asked.len(), 2);
    assert!(!asked[0].is_empty() && asked[0] == asked[1], "{asked:?}");
}

#[test]
fn retry_sends_its_run_and_a_fresh_request_id() {
    let (node, server) = MockNode::start(MockScript::default());
    assert_eq!(dtask(&server, &["task", "retry", "a"]).status.code(), Some(0));
    assert_eq!(dtask(&server, &["task", "retry", "a", "--run", "3"]).status.code(), Some(0));
    let asked = node.script().triggered.clone();
    let words: Vec<_> = asked.iter().map(|line| line.split_once(' ').expect("two words")).collect();
    assert_eq!((words[0].0, words[1].0), ("None", "Some(3)"));
    assert!(words[0].1.len() > 20 && words[0].1 != words[1].1, "{asked:?}");
}

#[test]
fn cancel_is_resent_as_a_retry_after_a_lost_reply() {
    let (node, server) = MockNode::start(MockScript::default());
    assert_eq!(dtask(&server, &["task", "cancel", "a", "--run", "3"]).status.code(), Some(0));
    let asked = node.script().cancelled.clone();
    assert_eq!(asked.len(), 2);
    assert!(asked[0].request_id.len() > 20 && !asked[0].retry, "{asked:?}");
    assert_eq!(asked[1], v1::CancelTaskRequest { retry: true, ..asked[0].clone() });
}

#[test]
fn bulk_action_is_previewed_before_it_runs() {
    let seen = v1::ActOnTasksResponse {
        count: 1_204,
        first: (0..20).map(|n| format!("m-{n}")).collect(),
        as_of: 7,
        ..v1::ActOnTasksResponse::default()
    };
    let some = v1::ActOnTasksResponse {
        count: 1_000,
        done: 1_000,
        next_page_token: "=on".into(),
        ..v1::ActOnTasksResponse::default()
    };
    let rest = v1::ActOnTasksResponse { count: 203, done: 203, left: 1, ..Default::default() };
    let bulk_replies = VecDeque::from([seen.clone(), seen, some, rest]);
    let (node, server) = MockNode::start(MockScript { bulk_replies, ..MockScript::default() });
    let words = ["task", "retry", "--status", "failed", "--queue", "mail"];
    let asked = dtask(&server, &words);
    let text = String::from_utf8_lossy(&asked.stderr).into_owned();
    assert!(asked.status.code() == Some(2) && text.contains("--yes"), "{text}");
    assert!(text.contains("1204 tasks (m-0, m-1, m-2, m-3, m-4, …) to be retried"), "{text}");

    let done = dtask(&server, &[&words[..], &["--yes"]].concat());
    let text = String::from_utf8_lossy(&done.stdout).into_owned();
    assert!(
        done.status.success() && text.starts_with("1203 retried, 1 left unchanged"),
        "{done:?}"
    );
    assert!(
        String::from_utf8_lossy(&done.stderr).contains("1000 of 1204 tasks processed\n"),
        "{done:?}"
    );
    let acted = node.script().bulk_requests.clone();
    let reported: Vec<_> = acted.iter().map(|it| (it.dry_run, it.as_of, &*it.page_token)).collect();
    assert_eq!(
        reported,
        [(true, None, ""), (true, None, ""), (false, Some(7), ""), (false, Some(7), "=on")]
    );
    assert!(acted[2].request_id == acted[3].request_id && !acted[2].request_id.is_empty());
    assert_eq!(dtask(&server, &["task", "cancel"]).status.code(), Some(2), "nothing is named");
    let both = dtask(&server, &["task", "cancel", "--run", "3", "--queue", "mail"]);
    assert_eq!(both.status.code(), Some(2), "a run is one task's");
}

#[test]
fn ids_are_completed_in_bash() {
    let listed = vec!["report", "shop:report", "shop:rest", "odd'one"];
    let (_, server) = MockNode::start(MockScript { listed, ..MockScript::default() });
    let binaries = std::path::Path::new(env!("CARGO_BIN_EXE_dtask")).parent().expect("a folder");
    let path = format!("{}:/usr/bin:/bin", binaries.display());
    let tab = |line: &str| {
        let script = r#"
            source <(dtask completions bash)
            COMP_WORDBREAKS=$' \t\n"\'><=;|&(:'
            COMP_LINE="dtask $1"
            COMP_POINT=${#COMP_LINE}
            COMP_WORDS=(dtask $1)
            COMP_CWORD=$((${#COMP_WORDS[@]} - 1))
            _dtask dtask "${1##* }" ""
            echo "${COMPREPLY[@]}""#;
        let mut bash = Command::new("bash");
        bash.env_clear().env("PATH", &path).env("DTASK_SERVER", &server);
        let output = bash.args(["-c", script, "bash", line]).output().expect("bash runs");
        assert!(output.stderr.is_empty(), "{output:?}");
        String::from_utf8(output.stdout).expect("text").trim().to_owned()
    };
    for (line, names) in [
        ("task get ", "report shop:report shop:rest"),
        ("task get shop:re", "report rest"),
        ("task get -", "--stale"),
    ] {
        // On a busy machine the completion request times out, so try again as a user would.
        let shown = std::iter::repeat_with(|| tab(line)).take(100).find(|it| it.contains(names));
        let shown = shown.unwrap_or_else(|| panic!("{line:?}: {}", tab(line)));
        assert!(line.ends_with('-') || shown == names, "{line:?}: {shown}");
    }
}

#[test]
fn bulk_action_on_explicit_ids_sends_no_as_of() {
    let rest = v1::ActOnTasksResponse { done: 1, as_of: 7, ..Default::default() };
    let some = v1::ActOnTasksResponse { next_page_token: "on".into(), ..rest.clone() };
    let (node, server) =
        MockNode::start(MockScript { bulk_replies: [some, rest].into(), ..MockScript::default() });
    assert!(dtask(&server, &["task", "cancel", "a", "b"]).status.success());
    let own = dtask(&server, &["task", "retry", "a", "b", "--payload", "x"]);
    assert_eq!(own.status.code(), Some(2), "a payload is one task's");
    let acted = node.script().bulk_requests.clone();
    assert_eq!(acted.iter().map(|it| it.as_of).collect::<Vec<_>>(), [None, None]);
}

#[test]
fn delete_succeeds_if_task_is_gone_after_a_lost_reply() {
    let lost = VecDeque::from([ApiError::outcome_unknown().into_status()]);
    let (_, server) = MockNode::start(MockScript { delete_errors: lost, ..MockScript::default() });
    let output = dtask(&server, &["task", "delete", "a"]);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "a deleted\n");
}

#[test]
fn delete_reports_not_found_if_earlier_try_had_no_effect() {
    let nobody = VecDeque::from([ApiError::no_leader().into_status()]);
    let (_, server) =
        MockNode::start(MockScript { delete_errors: nobody, ..MockScript::default() });
    assert_eq!(dtask(&server, &["task", "delete", "a"]).status.code(), Some(3));
}

#[test]
fn wait_returns_on_completion_or_timeout() {
    let wait = v1::Wait { message: "no worker runs x".into(), ..v1::Wait::default() };
    let (_, server) = MockNode::start(MockScript { wait: Some(wait), ..MockScript::default() });
    let output = dtask(&server, &["task", "wait", "a", "--timeout", "100ms"]);
    assert_eq!(output.status.code(), Some(7));
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(text.contains("100ms") && text.contains("no worker runs x"), "{text}");

    // A command's log also contains its standard output.
    let logs = [vec![chunk_at(0, "found\nno such file\n", true)]].into();
    let failed = v1::Execution {
        exit_code: Some(2),
        output: "\"found\"".into(),
        ..execution_with(ExecutionStatus::Failed)
    };
    let (_, server) =
        MockNode::start(MockScript { logs, last_attempt: Some(failed), ..MockScript::default() });
    let output = dtask(&server, &["submit", "--wait", "--id", "a", "x"]);
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(String::from_utf8_lossy(&output.stdout), "found\n");
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(text.starts_with("no such file\nerror: task a failed: exit code 2"), "{text}");

    let result =
        v1::Execution { output: "{\"n\":1}".into(), ..execution_with(ExecutionStatus::Succeeded) };
    let (_, server) =
        MockNode::start(MockScript { last_attempt: Some(result), ..MockScript::default() });
    let output = dtask(&server, &["submit", "--wait", "x"]);
    assert_eq!(String::from_utf8_lossy(&output.stdout), "{\"n\":1}\n");
    assert!(output.status.success());
}

#[test]
fn unhandled_type_suggests_submitting_a_command() {
    let wait = v1::Wait {
        code: v1::WaitCode::NoWorkerForType.into(),
        message: "no connected worker handles type date in queue default".into(),
        ..v1::Wait::default()
    };
    let accepted = v1::SubmitTaskResponse {
        created: true,
        status: TaskStatus::Ready.into(),
        ..v1::SubmitTaskResponse::default()
    };
    let (_, server) =
        MockNode::start(MockScript { accepted, wait: Some(wait), ..MockScript::default() });
    let output = dtask(&server, &["submit", "--id", "a", "date"]);
    assert_eq!((output.status.code(), &*output.stdout), (Some(0), &b"a\n"[..]));
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(text.contains("no connected worker handles type date"), "{text}");
    assert!(text.contains("dtask submit -- date"), "{text}");
}

#[test]
fn truncated_history_is_noted() {
    let runs = vec![v1::Run { run: 7, ..v1::Run::default() }];
    let end = Some(execution_with(ExecutionStatus::Succeeded));
    let (_, server) =
        MockNode::start(MockScript { runs, last_attempt: end, ..MockScript::default() });
    for list in ["runs", "executions"] {
        let output = dtask(&server, &["task", list, "a"]);
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(text.contains("runs before run 7 are no longer in the history"), "{list}: {text}");
        let json = dtask(&server, &["task", list, "a", "-o", "json"]);
        assert!(json.status.success() && json.stderr.is_empty(), "{json:?}");
    }
}

#[test]
fn run_prints_its_wait_reason() {
    let wait =
        v1::Wait { message: "no connected worker handles exec".into(), ..v1::Wait::default() };
    let (_, server) = MockNode::start(MockScript { wait: Some(wait), ..MockScript::default() });
    let mut command = Command::new(env!("CARGO_BIN_EXE_dtask"));
    command.env_clear().args(["--server", &server, "run", "--", "true"]);
    command.stderr(std::process::Stdio::piped());
    let mut child = command.spawn().expect("the binary runs");
    let stderr = std::io::BufReader::new(child.stderr.take().expect("piped"));
    let first = std::io::BufRead::lines(stderr).next().expect("a line").expect("text");
    assert_eq!(first, "waiting: no connected worker handles exec");
    child.kill().expect("it runs");
    child.wait().expect("it ends");
}

fn nightly() -> v1::Task {
    let payload = r#"{"argv":["report"],"env":{"A":"b"},"cwd":"/srv"}"#;
    v1::Task {
        id: "report".into(),
        name: "report".into(),
        r#type: "exec".into(),
        payload: payload.into(),
        cron_expr: Some("30 2 * * *".into()),
        timezone: "Europe/Paris".into(),
        queue: "default".into(),
        priority: 5,
        max_retries: 3,
        backoff: v1::Backoff::Exponential.into(),
        backoff_base: 1_000,
        backoff_max: 600_000,
        timeout: 86_400_000,
        misfire: v1::Misfire::FireOnce.into(),
        catch_up: Some(86_400_000),
        overlap: v1::Overlap::Skip.into(),
        dst_gap: v1::DstGap::Auto.into(),
        dst_fold: v1::DstFold::Auto.into(),
        revision: 4,
        ..v1::Task::default()
    }
}

#[test]
fn update_sends_given_fields_and_prints_the_diff() {
    let (node, server) =
        MockNode::start(MockScript { task: Some(nightly()), ..MockScript::default() });
    let later = ["task", "update", "report", "--cron", "0 4 * * *", "--priority", "7"];
    for (more, sent) in [(&["--dry-run"][..], 0), (&[], 1)] {
        let output = dtask(&server, &[&later[..], more].concat());
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(text.contains("at 02:30 (Europe/Paris) → at 04:00 (Europe/Paris)"), "{output:?}");
        assert!(text.contains("priority  5 → 7") && text.lines().count() == 3, "{text}");
        assert_eq!(node.script().updated.len(), sent);
    }
    let task = v1::TaskSpec {
        id: "report".into(),
        cron_expr: "0 4 * * *".into(),
        priority: Some(7),
        ..v1::TaskSpec::default()
    };
    assert_eq!(node.script().updated[0].task, Some(task));

    // A new command keeps the task's environment and working directory.
    let output = dtask(&server, &["task", "update", "report", "--", "report", "--all"]);
    assert!(output.status.success(), "{output:?}");
    let sent = node.script().updated[1].clone();
    let payload = sent.task.expect("a task").payload;
    let payload: serde_json::Value = serde_json::from_slice(&payload).expect("JSON");
    let whole = serde_json::json!({"argv": ["report", "--all"], "env": {"A": "b"}, "cwd": "/srv"});
    assert_eq!((payload, sent.revision), (whole, Some(4)));

    let output = dtask(&server, &["task", "update", "report", "--reset", "no-retry-exit"]);
    assert!(String::from_utf8_lossy(&output.stdout).contains("no changes: "), "{output:?}");
    for (wrong, says) in [
        (&["--cron", "0 25 * * *"][..], "hour"),
        (&["--jitter", "soon"], "jitter"),
        (&["--reset", "priorty"], "did you mean `priority`?"),
        (&[], "no changes specified"),
    ] {
        let output = dtask(&server, &[&["task", "update", "report"][..], wrong].concat());
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.code() == Some(2) && text.contains(says), "{wrong:?}: {text}");
    }
    assert_eq!(node.script().updated.len(), 3, "invalid input is not sent");
}

#[test]
fn submit_reports_a_pause_and_how_to_resume() {
    for (code, ends) in [
        (v1::WaitCode::PausedQueue, "`dtask queue resume mail`"),
        (v1::WaitCode::PausedCluster, "`dtask cluster doctor`"),
    ] {
        let message = "it is paused: the relay is down".to_owned();
        let wait = Some(v1::Wait { code: code.into(), message, ..v1::Wait::default() });
        let task = Some(v1::Task { queue: "mail".into(), wait, ..nightly() });
        let status = TaskStatus::Ready.into();
        let accepted = v1::SubmitTaskResponse { created: true, status, ..Default::default() };
        let (_, server) = MockNode::start(MockScript { accepted, task, ..MockScript::default() });
        let output = dtask(&server, &["submit", "x"]);
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success() && text.contains("the relay is down"), "{text}");
        assert!(text.contains(ends), "{text}");
    }
}
