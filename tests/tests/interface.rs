//! docs/reference/task.md against the sources: whatever callers can name has its row there, and each row
//! names something that exists.
#![cfg(not(madsim))]

use std::collections::BTreeSet;

use dtask_core::limits;
use dtask_tests::{files, root, text};

type Names = BTreeSet<String>;

/// What the page says of each bound, in its order.
const LIMITS: [(&str, u64); 31] = [
    ("a payload", limits::PAYLOAD_BYTES_MAX as u64),
    ("a result", limits::RESULT_BYTES_MAX as u64),
    ("the kept log of an attempt", limits::OUTPUT_TAIL_BYTES_MAX as u64),
    ("an attempt's error text", limits::ERROR_BYTES_MAX as u64),
    ("tasks in a batch", limits::BATCH_TASKS_MAX as u64),
    (
        "tasks, steps, tags and other items of lists in one gRPC message",
        dtask_proto::PARTS_MAX as u64,
    ),
    ("a batch: payloads over gRPC, the body over HTTP", limits::BATCH_BYTES_MAX as u64),
    ("a gRPC message, an HTTP body with one task", limits::MESSAGE_BYTES_MAX as u64),
    ("an id, name, type, queue, owner, tag or label", limits::NAME_CHARS_MAX as u64),
    ("a cron expression", limits::CRON_CHARS_MAX as u64),
    ("tasks that have not ended", limits::LIVE_TASKS_MAX),
    ("unfinished runs of one schedule", limits::UNFINISHED_RUNS_MAX as u64),
    ("fire times of one backfill", limits::BACKFILL_FIRES_MAX as u64),
    ("changes on their way through a leader", limits::INFLIGHT_BYTES_MAX as u64),
    ("changes that wait for history", limits::OUTBOX_BYTES_MAX),
    ("ended ids and request ids that are remembered", limits::DEDUP_IDS_MAX as u64),
    ("callers that wait on one node", limits::WAITERS_MAX as u64),
    ("the note of a pause", limits::NOTE_BYTES_MAX as u64),
    ("queues that are paused at a time", limits::QUEUES_PAUSED_MAX as u64),
    ("queues with a limit", limits::QUEUES_SET_MAX as u64),
    ("connected workers", limits::WORKERS_MAX as u64),
    ("slots of a worker", limits::WORKER_SLOTS_MAX as u64),
    ("types, and queues, that a worker names", limits::WORKER_KINDS_MAX as u64),
    ("tokens", limits::PASSES_MAX as u64),
    ("what a namespace weighs", limits::NAMESPACE_WEIGHT_MAX),
    ("what the calls of a token hold on one node", limits::TOKEN_HELD_BYTES_MAX as u64),
    ("logs and events that a token follows at one node", limits::TOKEN_STREAMS_MAX as u64),
    ("a gRPC request of a call that takes no payload", limits::PLAIN_REQUEST_BYTES_MAX as u64),
    ("tags of a task", limits::TAGS_MAX as u64),
    ("labels of a worker", limits::WORKER_LABELS_MAX as u64),
    ("types, queues and labels of a worker together", limits::WORKER_NAMES_BYTES_MAX as u64),
];

#[test]
fn reasons_of_refusals_are_listed() {
    let source = sources();
    same(quoted(between(&source, "\nreasons! {", "}")), column("## Errors", 0));
}

#[test]
fn http_routes_are_listed() {
    let source = sources();
    let table = between(&source, "ROUTES: &[Route] = &[", "\n];");
    let routes = table.split("Route::").skip(1).filter_map(|route| route.split('"').nth(1));
    let routes = routes.map(str::to_owned).collect();
    same(routes, column("## HTTP and gRPC", 0));
}

#[test]
fn grpc_calls_are_listed() {
    let calls = ["task", "admin", "cluster", "overview"].iter().flat_map(|file| {
        let schema = schema(file);
        let calls = schema.split("\n  rpc ").skip(1);
        calls.filter_map(|call| call.split('(').next()).map(str::to_owned).collect::<Vec<_>>()
    });
    same(calls.collect(), column("## HTTP and gRPC", 1));
}

#[test]
fn fields_of_a_task_are_listed() {
    same(declared("types", "message TaskSpec {"), column("## Tasks", 0));
}

#[test]
fn statuses_are_listed() {
    for (kind, prefix, heading) in [
        ("enum TaskStatus {", "TASK_STATUS_", "### Tasks and runs"),
        ("enum ExecutionStatus {", "EXECUTION_STATUS_", "### Executions"),
        ("enum WaitCode {", "WAIT_CODE_", "### Waits"),
    ] {
        let names = declared("types", kind);
        let names = names.iter().map(|name| name.trim_start_matches(prefix).to_lowercase());
        same(names.filter(|name| name != "unspecified").collect(), column(heading, 0));
    }
}

#[test]
fn exit_codes_are_listed() {
    let source = sources();
    let codes = between(&source, "pub mod code {", "\n}").split(": u8 = ").skip(1);
    let codes = codes.filter_map(|code| code.split(';').next()).map(str::to_owned);
    same(codes.collect(), column("## Exit codes", 0));
}

#[test]
fn variables_of_options_are_listed() {
    let source = sources();
    let variables = source.split("env = \"").skip(1).filter_map(|rest| rest.split('"').next());
    same(variables.map(str::to_owned).collect(), column("## Configuration", 1));
}

/// The library puts a prefix before what is registered, and behind it what it counts or measures.
#[test]
fn metrics_are_listed() {
    let source = sources();
    let register = between(&source, "fn register(&self) {", "\n    }\n");
    let calls = ["register(", "register_with_unit(", "time("];
    let registered = calls.iter().flat_map(|call| register.split(call).skip(1));
    let registered = registered.filter_map(|rest| rest.trim_start().strip_prefix('"'));
    let registered = registered.filter_map(|name| name.split('"').next()).map(str::to_owned);
    let listed = column("## Metrics", 0).into_iter().map(|name| {
        let name = name.strip_prefix("dtask_").expect("every metric is ours");
        let ends = ["_total", "_info", "_seconds", "_bytes"];
        ends.iter().find_map(|end| name.strip_suffix(end)).unwrap_or(name).to_owned()
    });
    same(registered.collect(), listed.collect());
}

#[test]
fn limits_have_their_numbers() {
    let page = page();
    let rows: Vec<Vec<&str>> = rows(&page, "## Limits").skip(2).collect();
    assert_eq!(rows.len(), LIMITS.len(), "each limit has a row, and each row a limit");
    for (row, (what, number)) in rows.iter().zip(LIMITS) {
        let (said, number) = (row[1].replace(',', ""), number.to_string());
        let has = said.split(|c: char| !c.is_ascii_digit()).any(|said| said == number);
        assert!(row[0] == what && has, "{what}: {number}, not {row:?}");
    }
}

#[track_caller]
fn same(code: Names, page: Names) {
    assert!(!code.is_empty(), "nothing was found in the sources");
    let missing: Vec<_> = code.difference(&page).collect();
    let wrong: Vec<_> = page.difference(&code).collect();
    assert!(
        missing.is_empty() && wrong.is_empty(),
        "docs/reference/task.md lacks {missing:?} and lists {wrong:?}, which the sources do not have"
    );
}

fn page() -> String {
    text(&root().join("docs/reference/task.md")).1
}

fn schema(name: &str) -> String {
    text(&root().join(format!("proto/dtask/v1/{name}.proto"))).1
}

/// The runtime's sources, one behind the other: what callers name is read and written there.
fn sources() -> String {
    ["runtime/src", "runtime/process", "runtime/cli"]
        .iter()
        .flat_map(|it| files(it, "rs"))
        .map(|path| text(&path).1)
        .collect()
}

/// The names that a message or an enum of the schema declares.
fn declared(file: &str, begin: &str) -> Names {
    let schema = schema(file);
    let lines = between(&schema, begin, "\n}").lines().map(str::trim);
    let fields = lines.filter(|line| !line.starts_with("//")).filter_map(|it| it.split_once(" = "));
    fields.filter_map(|(field, _)| field.rsplit(' ').next()).map(str::to_owned).collect()
}

#[track_caller]
fn between<'a>(source: &'a str, begin: &str, end: &str) -> &'a str {
    let (_, rest) = source.split_once(begin).unwrap_or_else(|| panic!("there is no `{begin}`"));
    rest.split_once(end).unwrap_or_else(|| panic!("`{begin}` has no end")).0
}

fn quoted(source: &str) -> Names {
    source.split('"').skip(1).step_by(2).map(str::to_owned).collect()
}

/// The cells of each row of the tables under a heading, up to the next one.
fn rows<'a>(page: &'a str, heading: &str) -> impl Iterator<Item = Vec<&'a str>> {
    let begin = format!("\n{heading}\n");
    let (_, section) = page.split_once(&begin).unwrap_or_else(|| panic!("no `{heading}`"));
    let section = section.split("\n#").next().unwrap_or_default();
    let rows = section.lines().filter_map(|line| line.strip_prefix('|'));
    rows.map(|row| row.split('|').map(str::trim).collect())
}

/// What stands as code in a column of the tables under a heading.
fn column(heading: &str, number: usize) -> Names {
    let page = page();
    let cells = rows(&page, heading).filter_map(|cells| cells.get(number).copied());
    cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).map(str::to_owned).collect()
}
