//! Compares the JSON of every message with a golden file, so that the mapping stays compatible
//! across releases. `DTASK_BLESS=1` rewrites the files; review the diff.

mod calendars;
mod cluster;
mod overview;
mod settings;
mod spec;

use std::path::PathBuf;
use std::{env, fs};

use bytes::Bytes;
use dtask_proto::v1::{self, AttachLogsRequest, *};
use prost::Message as _;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use spec::spec;

const NINE: i64 = 1_767_603_600_000_000;

/// Compares a message's JSON with its golden file, both ways.
#[track_caller]
fn golden<M: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug>(name: &str, message: &M) {
    let path = file(name);
    let json = serde_json::to_string_pretty(message).expect("messages are JSON") + "\n";
    if env::var_os("DTASK_BLESS").is_some() {
        fs::write(&path, &json).expect("the golden file is writable");
    }
    let expected = fs::read_to_string(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    let value = |text: &str| serde_json::from_str::<Value>(text).expect("it is JSON");
    assert!(
        is_superset(&value(&json), &value(&expected)),
        "{name} differs from its golden file:\n{json}"
    );
    // Parse the text, because `Value` would round a large number in a payload.
    assert_eq!(serde_json::from_str(&json).ok().as_ref(), Some(message), "{name} is not whole");
    let back: M = serde_json::from_str(&expected).expect("a golden file is readable");
    assert_eq!(&back, message, "{name} does not read back");
}

/// Whether `now` contains every field of `was`, unchanged. New fields are allowed; deserializing
/// the golden file checks that they have default values.
fn is_superset(now: &Value, was: &Value) -> bool {
    match (now, was) {
        (Value::Object(now), Value::Object(was)) => {
            was.iter().all(|(name, was)| now.get(name).is_some_and(|now| is_superset(now, was)))
        }
        (Value::Array(now), Value::Array(was)) => {
            now.len() == was.len() && now.iter().zip(was).all(|(now, was)| is_superset(now, was))
        }
        _ => now == was,
    }
}

fn file(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(format!("tests/golden/{name}.json"))
}

fn run() -> Run {
    Run {
        task_id: "report".into(),
        run: 3,
        cause: RunCause::Schedule.into(),
        scheduled_for: NINE,
        status: TaskStatus::Failed.into(),
        reason: "exit code 2".into(),
        attempts: 4,
        retry_of: Some(2),
        execution_id: Some(41),
        started_at: Some(NINE),
        finished_at: Some(NINE + 1_500_000),
        ..Run::default()
    }
}

fn wait() -> Wait {
    Wait {
        code: WaitCode::NoWorkerForType.into(),
        message: "no connected worker runs `resize`".into(),
        since: NINE,
        until: None,
        position: None,
    }
}

fn task() -> Task {
    Task {
        id: "report".into(),
        name: "report".into(),
        r#type: "resize".into(),
        status: TaskStatus::Waiting.into(),
        timezone: "UTC".into(),
        payload: Bytes::from_static(b"\xff\x00"),
        queue: "default".into(),
        priority: 5,
        max_retries: 3,
        backoff: v1::Backoff::Exponential.into(),
        backoff_base: 1_000,
        backoff_max: 600_000,
        timeout: 86_400_000,
        every: Some(3_600_000),
        wait: Some(wait()),
        last_run: Some(run()),
        consecutive_failures: 1,
        runs_count: 3,
        revision: 1,
        incarnation: 17,
        created_at: NINE,
        updated_at: NINE + 1_500,
        next_run_at: Some(NINE + 3_600_000_000),
        ..Task::default()
    }
}

fn pause() -> Pause {
    Pause { since: NINE, note: "stocktaking".into() }
}

fn execution() -> Execution {
    Execution {
        id: 9_007_199_254_740_991,
        task_id: "report".into(),
        run: 3,
        attempt: 4,
        worker_id: "w1".into(),
        status: ExecutionStatus::TimedOut.into(),
        output: Bytes::from_static(b"[1, 2.50]"),
        error: "ran longer than 24h".into(),
        exit_code: None,
        scheduled_for: NINE,
        opened_at: NINE,
        started_at: Some(NINE),
        signal: Some(9),
        ..Execution::default()
    }
}

fn error() -> Error {
    Error {
        code: "INVALID_ARGUMENT".into(),
        reason: "CRON_INVALID".into(),
        detail: "cron_expr: hour 25 is out of range".into(),
        errors: vec![field_error()],
        retry_after: Some(250),
    }
}

fn field_error() -> FieldError {
    FieldError {
        field: "cron_expr".into(),
        detail: "hour 25 is out of range".into(),
        hint: "hours go from 0 to 23".into(),
    }
}

fn accepted() -> SubmitTaskResponse {
    SubmitTaskResponse {
        id: "report".into(),
        created: true,
        status: TaskStatus::Ready.into(),
        created_at: NINE,
        next_run_at: None,
        incarnation: 7,
    }
}

fn results() -> Vec<SubmitResult> {
    vec![
        SubmitResult { accepted: Some(accepted()), error: None },
        SubmitResult { accepted: None, error: Some(error()) },
    ]
}

#[test]
fn resources_match_their_golden_files() {
    golden("TaskSpec", &spec());
    golden("Task", &task());
    golden("Run", &run());
    golden("Execution", &execution());
    golden("Wait", &wait());
    golden("Pause", &pause());
    golden("Error", &error());
    golden("FieldError", &field_error());
}

#[test]
fn requests_match_their_golden_files() {
    let (id, task_id) = ("report".to_owned(), "report".to_owned());
    golden(
        "SubmitTaskRequest",
        &SubmitTaskRequest {
            task: Some(Box::new(spec())),
            request_id: "r1".into(),
            retry: true,
            delay: None,
        },
    );
    let tasks = vec![TaskSpec::default()];
    golden(
        "SubmitTasksRequest",
        &SubmitTasksRequest { tasks, request_id: "r2".into(), retry: false },
    );
    golden("GetTaskRequest", &GetTaskRequest { id: id.clone(), stale: true });
    let list = ListTasksRequest {
        status: vec![TaskStatus::Pending.into(), TaskStatus::Running.into()],
        created_after: Some(NINE),
        page_size: Some(10),
        ..ListTasksRequest::default()
    };
    golden("ListTasksRequest", &list);
    golden(
        "CancelTaskRequest",
        &CancelTaskRequest { id: id.clone(), run: Some(2), request_id: "r1".into(), retry: false },
    );
    let update = UpdateTaskRequest {
        task: Some(TaskSpec { id: id.clone(), priority: Some(7), ..TaskSpec::default() }),
        reset: vec!["no_retry_exit".into()],
        replace: false,
        revision: Some(3),
        incarnation: Some(7),
    };
    golden("UpdateTaskRequest", &update);
    let note = "stocktaking".to_owned();
    golden("PauseTaskRequest", &PauseTaskRequest { id: id.clone(), note: note.clone() });
    let resume = ResumeTaskRequest { id: id.clone(), missed: Missed::Run.into() };
    golden("ResumeTaskRequest", &resume);
    golden("PauseQueueRequest", &PauseQueueRequest { name: "mail".into(), note: note.clone() });
    golden("ResumeQueueRequest", &ResumeQueueRequest { name: "mail".into() });
    golden("ListQueuesRequest", &ListQueuesRequest { stale: true });
    golden("PauseClusterRequest", &PauseClusterRequest { note });
    golden("ResumeClusterRequest", &ResumeClusterRequest { missed: Missed::Skip.into() });
    let backfill = BackfillTaskRequest {
        id: id.clone(),
        from: Some(NINE),
        to: Some(NINE + 86_400_000_000),
        parallel: Some(2),
        dry_run: true,
        ..BackfillTaskRequest::default()
    };
    golden("BackfillTaskRequest", &backfill);
    let (fires, last_run_at) = (Some(12), Some(NINE));
    let to = NINE + 1_000_000;
    golden("Backfill", &Backfill { next_run_at: NINE, to, parallel: 1, fires, last_run_at });
    let trigger = TriggerTaskRequest {
        id: id.clone(),
        request_id: "r1".into(),
        payload: r#"{"width":640}"#.into(),
        overlap: v1::Overlap::Allow.into(),
        retry: true,
    };
    golden("TriggerTaskRequest", &trigger);
    let retry = RetryTaskRequest {
        id: id.clone(),
        run: Some(2),
        request_id: "r1".into(),
        ..RetryTaskRequest::default()
    };
    golden("RetryTaskRequest", &retry);
    golden("DeleteTaskRequest", &DeleteTaskRequest { id: id.clone(), cancel: true });
    let filter = ListTasksRequest { queue: "mail".into(), ..ListTasksRequest::default() };
    let many = ActOnTasksRequest {
        act: Act::Retry.into(),
        filter: Some(filter),
        as_of: Some(NINE),
        page_size: Some(500),
        seen: "=2a.3".into(),
        ..ActOnTasksRequest::default()
    };
    golden("ActOnTasksRequest", &many);
    golden("WaitTaskRequest", &WaitTaskRequest { id, timeout: Some(30_000), ..Default::default() });
    let runs = ListRunsRequest { task_id: task_id.clone(), ..ListRunsRequest::default() };
    golden("ListRunsRequest", &runs);
    let executions = ListExecutionsRequest {
        task_id: task_id.clone(),
        status: vec![ExecutionStatus::Lost.into()],
        ..ListExecutionsRequest::default()
    };
    golden("ListExecutionsRequest", &executions);
    golden("GetExecutionRequest", &GetExecutionRequest { id: 7, stale: false });
    let logs = StreamLogsRequest {
        task_id: task_id.clone(),
        follow: true,
        ..StreamLogsRequest::default()
    };
    golden("StreamLogsRequest", &logs);
    let attached = AttachLogsRequest { task_id, execution_id: None, offset: 4096 };
    golden("AttachLogsRequest", &attached);
    golden("ListWorkersRequest", &ListWorkersRequest {});
    let worker = CreateTokenRequest {
        children: false,
        name: "w7".into(),
        role: AccessRole::Worker.into(),
        types: vec!["resize".into()],
        queues: vec!["default".into()],
        expires_at: Some(1_780_000_000_000_000),
    };
    golden("CreateTokenRequest", &worker);
    let rotate = RotateTokenRequest { name: "w7".into(), overlap: Some(60_000), expires_at: None };
    golden("RotateTokenRequest", &rotate);
    golden("ListTokensRequest", &ListTokensRequest {});
    golden("RevokeTokenRequest", &RevokeTokenRequest { name: "w7".into() });
    let subject = "corp:alice@example.com";
    let session = LoginSession {
        name: format!("{subject}#9c41d2e07b55a6f3"),
        subject: subject.into(),
        kind: "cli".into(),
        role: AccessRole::Submit.into(),
        types: vec!["resize".into()],
        queues: vec!["shop/*".into()],
        created_at: 1_780_000_000_000_000,
        expires_at: 1_780_028_800_000_000,
    };
    golden("LoginSession", &session);
    golden("ListSessionsRequest", &ListSessionsRequest { subject: subject.into() });
    golden("ListSessionsResponse", &ListSessionsResponse { sessions: vec![session] });
    golden("RevokeSessionsRequest", &RevokeSessionsRequest { subject: subject.into() });
    golden("DrainWorkerRequest", &DrainWorkerRequest { name: "w1".into() });
    golden("GetClusterRequest", &GetClusterRequest {});
}

#[test]
fn responses_match_their_golden_files() {
    golden("SubmitTaskResponse", &accepted());
    let batch = SubmitTasksResponse { results: results() };
    golden("SubmitTasksResponse", &batch);
    let pushed = PushedResult { incarnation: 7, has_output: true, output: "[1]".into() };
    golden("PushedResult", &pushed);
    let response = SubmitWithResultsResponse { batch: Some(batch), pushed: vec![pushed] };
    golden("SubmitWithResultsResponse", &response);
    let request = SubmitWithResultsRequest { push_results: true, ..Default::default() };
    golden("SubmitWithResultsRequest", &request);
    golden("SubmitResult", &results()[0]);
    let status = GetStatusResponse {
        id: "report".into(),
        status: TaskStatus::Succeeded.into(),
        finished_at: Some(NINE),
        revision: 1,
        ..GetStatusResponse::default()
    };
    golden("GetStatusResponse", &status);
    let tasks = ListTasksResponse { tasks: vec![task()], ..ListTasksResponse::default() };
    golden("ListTasksResponse", &tasks);
    golden(
        "StatusCount",
        &StatusCount { status: TaskStatus::Failed.into(), count: 7, exact: true },
    );
    golden(
        "WaitTaskResponse",
        &WaitTaskResponse {
            done: true,
            task: Some(task()),
            execution: None,
            error_class: Default::default(),
        },
    );
    let refused = RefusedTask { id: "report".into(), error: Some(error()) };
    golden("RefusedTask", &refused);
    let many = ActOnTasksResponse {
        count: 1_204,
        first: vec!["report".into()],
        as_of: NINE,
        done: 1_203,
        refused: 1,
        faults: vec![refused],
        seen: "=2a.3".into(),
        ..ActOnTasksResponse::default()
    };
    golden("ActOnTasksResponse", &many);
    let runs = ListRunsResponse { runs: vec![run()], ..ListRunsResponse::default() };
    golden("ListRunsResponse", &runs);
    let executions = ListExecutionsResponse {
        executions: vec![execution()],
        next_page_token: "b2Zmc2V0".into(),
        partial: true,
    };
    golden("ListExecutionsResponse", &executions);
    let data = Bytes::from_static("12 grün\n".as_bytes());
    let chunk = LogChunk { execution_id: 7, offset: 65_536, data, ..LogChunk::default() };
    golden("LogChunk", &chunk);
    let event = Event {
        cursor: 41,
        task_id: "report".into(),
        incarnation: 7,
        run: Some(3),
        status: TaskStatus::Failed.into(),
        at: Some(NINE),
        deleted: false,
        missed: false,
        queue: "mail".into(),
        r#type: "send".into(),
    };
    golden("Event", &event);
    golden("WatchEventsResponse", &WatchEventsResponse { events: vec![event] });
    golden("WatchEventsRequest", &WatchEventsRequest { after: Some(41), queue: "mail".into() });
}

#[test]
fn every_message_of_the_client_api_has_a_golden_file() {
    let set = prost_types::FileDescriptorSet::decode(dtask_proto::DESCRIPTORS)
        .expect("our own descriptors decode");
    let mut seen = 0;
    for descriptor in &set.file {
        let name = descriptor.name().trim_start_matches("dtask/v1/");
        let own = ["types", "task", "admin", "cluster", "overview", "calendar"];
        if !own.contains(&name.trim_end_matches(".proto")) {
            continue;
        }
        for message in &descriptor.message_type {
            assert!(file(message.name()).exists(), "{} has no golden file", message.name());
            seen += 1;
        }
    }
    assert!(seen > 30, "only {seen} messages were found");
}
