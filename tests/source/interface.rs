//! Checks the tables in docs/reference against the sources: every public name has a row, and every
//! row names something that exists. The CLI reference is generated, so it needs no check here.

use std::collections::BTreeSet;

use dtask_core::limits;
use dtask_tests::{files, required_roles, root, text};

type Names = BTreeSet<String>;

/// The rows of docs/reference/limits.md, in order.
const LIMITS: [(&str, u64); 72] = [
    ("Payload", limits::PAYLOAD_BYTES_MAX as u64),
    ("`--payload` file or `dtask run --stdin` input", limits::PAYLOAD_BYTES_MAX as u64 >> 20),
    ("Result", limits::RESULT_BYTES_MAX as u64),
    ("Stored log of an attempt", limits::OUTPUT_TAIL_BYTES_MAX as u64),
    ("Error text of an attempt", limits::ERROR_BYTES_MAX as u64),
    ("JSON data of an attempt's progress", limits::PROGRESS_DATA_BYTES_MAX as u64),
    ("Id, name, type, queue, owner, tag or label", limits::NAME_CHARS_MAX as u64),
    ("Tags per task", limits::TAGS_MAX as u64),
    ("`tracestate` of a task", limits::TRACESTATE_BYTES_MAX as u64),
    ("Cron expression", limits::CRON_CHARS_MAX as u64),
    ("Unfinished runs per schedule", limits::UNFINISHED_RUNS_MAX as u64),
    ("Fire times per backfill", limits::BACKFILL_FIRES_MAX as u64),
    ("Unique key", limits::UNIQUE_KEY_BYTES_MAX as u64),
    ("Payload or result in a hook's outcome", limits::HOOK_VALUE_BYTES_MAX as u64),
    ("Pause note", limits::NOTE_BYTES_MAX as u64),
    ("Notification URL", limits::URL_BYTES_MAX as u64),
    ("Log in a notification", limits::NOTIFY_LOG_BYTES_MAX as u64),
    ("Secret variables or headers per task", limits::SECRETS_MAX as u64),
    ("Value of a secret", limits::SECRET_BYTES_MAX as u64),
    ("Closed days per calendar", limits::CALENDAR_DATES_MAX as u64),
    ("Closed windows per calendar", limits::CALENDAR_WINDOWS_MAX as u64),
    ("Calendars", limits::CALENDARS_MAX as u64),
    ("Closed days and windows of all calendars", limits::CALENDAR_ENTRIES_MAX as u64),
    ("Calendars per schedule", limits::SCHEDULE_CALENDARS_MAX as u64),
    ("Times of day of a schedule that calendars move", limits::MOVED_TIMES_MAX as u64),
    ("Days that a closed fire time moves", limits::MOVE_DAYS_MAX as u64),
    ("Tasks per batch", limits::BATCH_TASKS_MAX as u64),
    ("Batch size (gRPC payloads, or HTTP body)", limits::BATCH_BYTES_MAX as u64),
    ("gRPC message, or HTTP body with one task", limits::MESSAGE_BYTES_MAX as u64),
    ("gRPC request for a call that takes no payload", limits::PLAIN_REQUEST_BYTES_MAX as u64),
    ("Tasks, steps, tags and other list items per request", dtask_proto::PARTS_MAX as u64),
    ("Waiting clients per node", limits::WAITERS_MAX as u64),
    ("Results that a node is to push", limits::PUSHES_MAX as u64),
    ("Pushed result", limits::PUSHED_RESULT_BYTES_MAX as u64),
    ("Unfinished tasks", limits::LIVE_TASKS_MAX),
    ("Memory of a node", limits::MEMORY_PERCENT_MAX),
    ("Changes in flight on the leader", limits::INFLIGHT_BYTES_MAX as u64),
    ("History backlog", limits::OUTBOX_BYTES_MAX),
    ("Remembered ids and idempotency keys", limits::DEDUP_IDS_MAX as u64),
    ("Records of resends that overtook their first try", limits::RESENT_IDS_MAX),
    ("Remembered answers to duplicates of unique tasks", limits::UNIQUE_ANSWERS_MAX as u64),
    ("Paused queues", limits::QUEUES_PAUSED_MAX as u64),
    ("Queues with a limit", limits::QUEUES_LIMITED_MAX as u64),
    ("Burst of a rate limit", limits::BURST_MAX as u64),
    ("Keys that `key_rate` remembers", limits::RECORD_COST),
    ("Access tokens", limits::GRANTS_MAX as u64),
    ("Sessions", limits::SESSIONS_MAX as u64),
    ("Sessions per person, workload or access token", limits::SESSIONS_PER_SUBJECT_MAX as u64),
    ("Troubles that are notified at once", limits::OPEN_TROUBLES_MAX as u64),
    ("Default notifications per 10 minutes", limits::NOTIFY_SCHEDULES_MAX as u64),
    ("Connected workers", limits::WORKERS_MAX as u64),
    ("Slots per worker", limits::WORKER_SLOTS_MAX as u64),
    ("Types or queues per worker", limits::WORKER_KINDS_MAX as u64),
    ("Labels per worker", limits::WORKER_LABELS_MAX as u64),
    ("Total size of a worker's types, queues and labels", limits::WORKER_NAMES_BYTES_MAX as u64),
    ("Name of a call or event", limits::CALL_NAME_BYTES_MAX as u64),
    ("Name of a call with those of its loops", limits::ENTRY_NAME_BYTES_MAX as u64),
    ("Result of a step, or state of a loop", limits::STEP_RESULT_BYTES_MAX as u64),
    ("Size of a run's journal", limits::JOURNAL_BYTES_MAX as u64),
    ("Entries of a run's journal", limits::JOURNAL_ENTRIES_MAX as u64),
    ("Items of a `map`", limits::MAP_ITEMS_MAX as u64),
    ("Generations of children", limits::CHILD_DEPTH_MAX as u64),
    ("Compensations per run", limits::UNDOS_MAX as u64),
    ("Failed compensations that `troubles` lists", limits::FAILED_COMPENSATIONS_MAX as u64),
    ("Value of an event", limits::EVENT_BYTES_MAX as u64),
    ("Buffered events per run", limits::BUFFERED_EVENTS_MAX as u64),
    ("Size of those events", limits::BUFFERED_EVENT_BYTES_MAX as u64),
    ("Memory of all journals", limits::JOURNALS_BYTES_MAX),
    ("Memory per namespace", limits::NAMESPACE_QUOTA),
    ("Memory per access token on one node", limits::TOKEN_HELD_BYTES_MAX as u64),
    ("Log and event streams per access token on one node", limits::TOKEN_STREAMS_MAX as u64),
    ("Event streams per access token on one node", limits::TOKEN_EVENTS_MAX as u64),
];

#[test]
fn reasons_of_refusals_are_listed() {
    let source = sources();
    same(
        quoted(between(&source, "\nreasons! {", "}")),
        column(&section("errors", "Error reasons"), 0),
    );
}

#[test]
fn http_routes_are_listed() {
    let source = sources();
    let table = between(&source, "ROUTES: &[Route] = &[", "\n];");
    let routes = table.split("Route::").skip(1).filter_map(|route| route.split('"').nth(1));
    let routes = routes.map(str::to_owned).collect();
    same(routes, column(&section("http-api", "Routes"), 0));
}

#[test]
fn grpc_calls_are_listed() {
    let calls = ["task", "admin", "cluster", "overview", "calendar"].iter().flat_map(|file| {
        let schema = schema(file);
        let calls = schema.split("\n  rpc ").skip(1);
        calls.filter_map(|call| call.split('(').next()).map(str::to_owned).collect::<Vec<_>>()
    });
    same(calls.collect(), column(&section("http-api", "Routes"), 1));
}

/// The page marks with an asterisk the calls that need an unrestricted access token.
#[test]
fn grpc_calls_list_their_required_role() {
    let roles = required_roles();
    for row in rows(&section("http-api", "Routes")) {
        for call in code_spans(row[1]) {
            let (role, unscoped) = &roles[call];
            let role = if *unscoped { format!("{role}*") } else { role.clone() };
            assert_eq!(row[2], role, "the role of {call}");
        }
    }
}

#[test]
fn fields_of_a_task_are_listed() {
    let fields = declared("types", "message TaskSpec {").into_iter();
    // Only client libraries set that field.
    same(fields.filter(|it| it != "id_generated").collect(), column(&section("task", "Fields"), 0));
}

#[test]
fn statuses_are_listed() {
    for (kind, prefix, heading) in [
        ("enum TaskStatus {", "TASK_STATUS_", "Task and run statuses"),
        ("enum ExecutionStatus {", "EXECUTION_STATUS_", "Attempt statuses"),
        ("enum WaitCode {", "WAIT_CODE_", "Wait reasons"),
    ] {
        let names = declared("types", kind);
        let names = names.iter().map(|name| name.trim_start_matches(prefix).to_lowercase());
        let listed = column(&section("task", heading), 0);
        same(names.filter(|name| name != "unspecified").collect(), listed);
    }
}

#[test]
fn exit_codes_are_listed() {
    let source = sources();
    let codes = between(&source, "mod code {", "\n}").split(": u8 = ").skip(1);
    let codes = codes.filter_map(|code| code.split(';').next()).map(str::to_owned);
    same(codes.collect(), column(&section("errors", "CLI exit codes"), 0));
}

/// The metrics library adds a prefix and a unit suffix to each registered name.
#[test]
fn metrics_are_listed() {
    let source = sources();
    let register = between(&source, "fn register(&self) {", "\n    }\n");
    let calls = ["register(", "register_with_unit(", "time("];
    let registered = calls.iter().flat_map(|call| register.split(call).skip(1));
    let registered = registered.filter_map(|rest| rest.trim_start().strip_prefix('"'));
    let registered = registered.filter_map(|name| name.split('"').next()).map(str::to_owned);
    let listed = column(&page("metrics"), 0).into_iter().map(|name| {
        let name = name.strip_prefix("dtask_").expect("every metric is ours");
        let ends = ["_total", "_info", "_seconds", "_bytes"];
        ends.iter().find_map(|end| name.strip_suffix(end)).unwrap_or(name).to_owned()
    });
    same(registered.collect(), listed.collect());
}

#[test]
fn limits_have_their_numbers() {
    let page = page("limits");
    let rows: Vec<Vec<&str>> = rows(&page).filter(|row| row[0] != "Limit").collect();
    assert_eq!(rows.len(), LIMITS.len(), "each limit has a row, and each row a limit");
    for (row, (what, number)) in rows.iter().zip(LIMITS) {
        let (text, number) = (row[1].replace(',', ""), number.to_string());
        let has = text.split(|c: char| !c.is_ascii_digit()).any(|text| text == number);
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
        "the reference lacks {missing:?} and lists {wrong:?}, which the sources do not have"
    );
}

fn page(name: &str) -> String {
    text(&root().join("docs/reference").join(name).with_extension("md")).1
}

/// The text under a second-level heading of a page, including its subsections.
#[track_caller]
fn section(name: &str, heading: &str) -> String {
    between(&(page(name) + "\n## "), &format!("\n## {heading}\n"), "\n## ").to_owned()
}

fn schema(name: &str) -> String {
    text(&root().join(format!("proto/dtask/v1/{name}.proto"))).1
}

/// The concatenated sources of the runtime crates, which define the public names.
fn sources() -> String {
    ["runtime/client", "runtime/worker", "runtime/history/src", "runtime/server/src", "runtime/cli"]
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

/// The cells of each table row, including header rows.
fn rows(markdown: &str) -> impl Iterator<Item = Vec<&str>> {
    let rows = markdown.lines().filter_map(|line| line.strip_prefix("| "));
    rows.map(|row| row.split('|').map(str::trim).collect())
}

/// The code spans in one column of all tables.
fn column(markdown: &str, number: usize) -> Names {
    let cells = rows(markdown).filter_map(|cells| cells.get(number).copied());
    cells.flat_map(code_spans).map(str::to_owned).collect()
}

fn code_spans(cell: &str) -> impl Iterator<Item = &str> {
    cell.split('`').skip(1).step_by(2)
}

#[test]
fn every_field_that_an_older_node_would_ignore_is_listed_with_its_release() {
    let schema = dtask_proto::schema::ApiSchema::client_api();
    let previous = text(&root().join("tests/baselines/e147067b.txt")).1;
    let mut expected = BTreeSet::new();
    for (method, rpc) in &schema.rpcs {
        // An older node refuses a call that it does not have.
        let is_known = previous.contains(&format!("Service/{method} |"));
        let fields = schema.types[&rpc.request]["properties"].as_object().into_iter().flatten();
        for (field, _) in fields.filter(|_| is_known) {
            if !previous.contains(&format!("proto dtask.v1.{}.{field} |", rpc.request)) {
                expected.insert((&*rpc.request, env!("CARGO_PKG_VERSION"), &**field));
            }
        }
    }
    let listed =
        dtask_proto::newer_fields::NEWER_FIELDS.iter().flat_map(|(request, release, fields)| {
            fields.iter().map(move |field| (*request, *release, *field))
        });
    assert_eq!(BTreeSet::from_iter(listed), expected);
}
