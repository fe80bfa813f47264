//! Parses and validates task files. YAML is converted to JSON first, so files have the same fields
//! and error messages as the HTTP API. Payloads in JSON files are kept byte for byte.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use dtask_client::api::ApiError;
use dtask_proto::v1;
use dtask_server::convert::spec::new_task;
use serde_json::value::{RawValue, to_raw_value};

use super::declared::{self, Declared};
use super::location::TaskLocation;
use super::tree::{self, Origin};
use super::{SourceFile, calendar, json, queue, yaml};
use crate::failure::Failure;
use crate::show::pitfalls;

/// Reading stops after this many mistakes, because finding the line of each parses its file again.
const MAX_ERRORS: usize = 50;

pub(super) struct TaskFileError {
    location: String,
    detail: String,
    hint: String,
}

/// The tasks, calendars and queues of a set of files, in the order of the files.
#[derive(Debug, Default)]
pub(crate) struct Definitions {
    pub tasks: Vec<Declared>,
    pub calendars: Vec<v1::Calendar>,
    pub queues: Vec<v1::Queue>,
}

impl Definitions {
    pub(crate) const fn count(&self) -> usize {
        self.tasks.len() + self.calendars.len() + self.queues.len()
    }
}

/// Reads all files in order, and checks that the ids and names of each kind are unique. The failure
/// lists every error with its file, line and hint.
pub(crate) fn definitions(sources: &[SourceFile]) -> Result<Definitions, Failure> {
    let mut wrong = Vec::new();
    let mut found = Definitions::default();
    let mut known: BTreeMap<(&str, String), TaskLocation<'_>> = BTreeMap::new();
    for source in sources {
        let blank = declared::blank_keys(&source.text);
        let read = for_each_task(source, |place, json| {
            let read = match calendar::read(json) {
                Some(read) => read.map_err(|it| locate_errors(place, it, usize::MAX)).map(|it| {
                    let name = it.name.clone();
                    found.calendars.push(it);
                    ("calendar", "name", "calendar", name)
                }),
                None if let Some(read) = queue::read(json) => {
                    read.map_err(|it| locate_errors(place, it, 1)).map(|it| {
                        let name = it.name.clone();
                        found.queues.push(it);
                        ("queue", "name", "queue", name)
                    })
                }
                None => task(json, &blank).map_err(|it| locate_errors(place, it, 1)).map(|it| {
                    let id = it.spec.id.clone();
                    found.tasks.push(it);
                    ("task", "id", "id", id)
                }),
            };
            match read {
                Err(errors) => wrong.extend(errors),
                Ok((kind, noun, field, name)) => match known.entry((kind, name)) {
                    Entry::Occupied(first) => wrong.push(TaskFileError {
                        location: place.describe(Some(field)),
                        detail: format!(
                            "the {noun} {:?} is already used by the {kind} at {}",
                            first.key().1,
                            first.get().describe(Some(field))
                        ),
                        hint: format!("remove one of the {kind}s, or give each a unique {noun}"),
                    }),
                    Entry::Vacant(free) => _ = free.insert(place),
                },
            }
            wrong.len() < MAX_ERRORS
        });
        wrong.extend(read.err());
        if wrong.len() >= MAX_ERRORS {
            return Err(to_failure(&wrong).hint("reading stopped here; there may be more errors"));
        }
    }
    if wrong.is_empty() { Ok(found) } else { Err(to_failure(&wrong)) }
}

/// Like [`definitions`], for a caller that needs only the tasks.
pub(crate) fn declared(sources: &[SourceFile]) -> Result<Vec<Declared>, Failure> {
    Ok(definitions(sources)?.tasks)
}

#[cfg(test)]
pub(crate) fn tasks(sources: &[SourceFile]) -> Result<Vec<v1::TaskSpec>, Failure> {
    Ok(declared(sources)?.into_iter().map(|task| task.spec).collect())
}

/// Reads a file that must contain exactly one task. The task does not need an id.
pub(crate) fn one(source: &SourceFile) -> Result<Declared, Failure> {
    let (mut first, mut count) = (None, 0);
    for_each_task(source, |place, json| {
        first.get_or_insert_with(|| (place, json.to_owned()));
        count += 1;
        true
    })
    .map_err(|wrong| to_failure(&[wrong]))?;
    let Some((place, json)) = first.filter(|_| count == 1) else {
        let wrong = format!("{}: expected 1 task, but found {count}", source.name);
        return Err(Failure::usage(wrong)
            .hint("use `dtask apply -f` for a file with several tasks, calendars or queues"));
    };
    if calendar::read(&json).is_some() {
        let wrong = format!("{}: expected a task, but found a calendar", place.describe(None));
        return Err(Failure::usage(wrong).hint("use `dtask apply -f` to create a calendar"));
    }
    // Without limits, it is a task whose other fields are on the command line.
    if queue::read(&json).is_some_and(|it| it.is_ok_and(|it| queue::has_limits(&it))) {
        let wrong = format!("{}: expected a task, but found a queue", place.describe(None));
        return Err(Failure::usage(wrong).hint("use `dtask apply -f` to set a queue's limits"));
    }
    Declared::read(&json, &declared::blank_keys(&source.text))
        .map_err(|error| to_failure(&locate_errors(place, error, 1)))
}

/// Calls `visit` with the JSON form of each task of a text, until it returns false. Only one
/// document is in memory at a time.
pub(super) fn for_each_task<'a>(
    source: &'a SourceFile,
    mut visit: impl FnMut(TaskLocation<'a>, &RawValue) -> bool,
) -> Result<(), TaskFileError> {
    let mut visit_document = |document, json: &RawValue| {
        let place = |item| TaskLocation { source, document, item };
        match serde_json::from_str::<Vec<&RawValue>>(json.get()) {
            Ok(list) => list.iter().enumerate().all(|(item, json)| visit(place(Some(item)), json)),
            // A document with only comments is `null`.
            Err(_) => json.get() == "null" || visit(place(None), json),
        }
    };
    if is_json(source)? {
        let documents = serde_json::Deserializer::from_str(&source.text).into_iter::<&RawValue>();
        for (document, json) in documents.map_while(Result::ok).enumerate() {
            if !visit_document(document, json) {
                break;
            }
        }
        return Ok(());
    }
    let documents = yaml::documents(&source.text).map_err(|error| malformed(source, error))?;
    for (document, yaml) in documents.enumerate() {
        let yaml = yaml.map_err(|error| malformed(source, error))?;
        let json = to_raw_value(&yaml).expect("a JSON value can be written");
        if !visit_document(document, &json) {
            break;
        }
    }
    Ok(())
}

/// Whether a text consists of JSON values within the nesting limit. If not, it may be YAML.
fn is_json(source: &SourceFile) -> Result<bool, TaskFileError> {
    if !source.text.trim_start().starts_with(['{', '[']) {
        return Ok(false);
    }
    match json::check_syntax(&source.text) {
        Ok(()) => match json::check_limits(&source.text, Origin::Own) {
            Ok(()) => Ok(true),
            Err(error) => Err(malformed(source, error)),
        },
        Err(error) if source.name.ends_with(".json") => Err(TaskFileError {
            location: format!("{}:{}", source.name, error.line()),
            detail: format!("invalid JSON: {error}"),
            hint: String::new(),
        }),
        // YAML in flow style also starts with a brace.
        Err(_) => Ok(false),
    }
}

fn malformed(source: &SourceFile, error: tree::Error) -> TaskFileError {
    let tree::Error { line, detail, is_syntax } = error;
    TaskFileError {
        location: line
            .map_or_else(|| source.name.clone(), |line| format!("{}:{line}", source.name)),
        detail: if is_syntax { format!("invalid YAML: {detail}") } else { detail },
        hint: if is_syntax { yaml::syntax_hint(&source.text, line) } else { String::new() },
    }
}

fn task(json: &RawValue, blank: &BTreeSet<&str>) -> Result<Declared, ApiError> {
    let task = Declared::read(json, blank)?;
    if task.spec.id.is_empty() {
        let hint = "every task in a file needs a unique id, such as `id: nightly-report`";
        return Err(ApiError::invalid("id", "the field is required", hint));
    }
    new_task(task.spec.clone(), String::new)?;
    pitfalls::refuse_ignored_zone(&task.spec)?;
    Ok(task)
}

/// Splits an API error into one error for each invalid field, with the line of the first `depth`
/// parts of its path.
fn locate_errors(place: TaskLocation<'_>, api_error: ApiError, depth: usize) -> Vec<TaskFileError> {
    if api_error.0.errors.is_empty() {
        return vec![TaskFileError {
            location: place.describe(None),
            detail: api_error.0.detail,
            hint: String::new(),
        }];
    }
    let wrong = |error: v1::FieldError| {
        let (field, detail) = match &*error.field {
            "body" => ("", error.detail),
            field => (field, format!("{field}: {}", error.detail)),
        };
        let path = field.split(['.', '[', ']']).filter(|part| !part.is_empty()).take(depth);
        TaskFileError { location: place.describe_path(path), detail, hint: error.hint }
    };
    api_error.0.errors.into_iter().map(wrong).collect()
}

pub(super) fn to_failure(wrong: &[TaskFileError]) -> Failure {
    if let [TaskFileError { location, detail, hint }] = wrong {
        return Failure::usage(format!("{location}: {detail}")).hint(hint);
    }
    let line = |TaskFileError { location, detail, hint }: &TaskFileError| match hint.is_empty() {
        true => format!("\n  {location}: {detail}"),
        false => format!("\n  {location}: {detail} ({hint})"),
    };
    let lines: String = wrong.iter().map(line).collect();
    Failure::usage(format!("found {} errors in the task files:{lines}", wrong.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(name: &str, text: &str) -> SourceFile {
        SourceFile { name: name.to_owned(), text: text.to_owned() }
    }

    fn ids(text: &str) -> Vec<String> {
        let tasks = tasks(&[source("a.yaml", text)]).unwrap_or_else(|wrong| panic!("{wrong}"));
        tasks.into_iter().map(|task| task.id).collect()
    }

    #[track_caller]
    fn assert_rejected(text: &str, message: &str, hint: &str) {
        let failure = tasks(&[source("a.yaml", text)]).expect_err(text);
        assert!(failure.message.contains(message), "{text}: {failure}");
        assert!(failure.hint.contains(hint), "{text}: {failure}");
    }

    #[test]
    fn a_file_has_one_task_or_a_list_or_documents() {
        assert_eq!(ids("id: a\ntype: x\n"), ["a"]);
        assert_eq!(ids("- {id: a, type: x}\n- id: b\n  type: x\n"), ["a", "b"]);
        assert_eq!(
            ids("# why\n---\nid: a\ntype: x\n---\n# none\n---\n- {id: b, type: x}\n"),
            ["a", "b"]
        );
        assert_eq!(ids(r#"[{"id":"a","type":"x"},{"id":"b","type":"x"}]"#), ["a", "b"]);
        assert_eq!(ids("{\"id\":\"a\",\"type\":\"x\"}\n{\"id\":\"b\",\"type\":\"x\"}"), ["a", "b"]);
        assert_eq!(ids("{id: a, type: x}"), ["a"]);
        assert_eq!(ids("# nothing yet\n"), [""; 0]);
    }

    #[test]
    fn json_payload_is_kept_verbatim() {
        let text = r#"{"id":"a","type":"x","payload":{"n": 18446744073709551616, "f":1.50}}"#;
        let tasks = tasks(&[source("a.json", text)]).expect("it is a task");
        assert_eq!(&tasks[0].payload[..], br#"{"n": 18446744073709551616, "f":1.50}"#);
    }

    #[test]
    fn tasks_share_fields_through_merge_keys() {
        let text = "- &mail\n  id: a\n  type: x\n  queue: mail\n- <<: *mail\n  id: b\n";
        let tasks = tasks(&[source("a.yaml", text)]).expect("both are tasks");
        assert_eq!((&*tasks[1].id, &*tasks[1].queue), ("b", "mail"));
    }

    #[test]
    fn error_has_a_line_and_a_hint() {
        assert_rejected(
            "id: a\ntype: x\nprioritty: 3\n",
            "a.yaml:3: prioritty: unknown field",
            "`priority`",
        );
        assert_rejected(
            "- {id: a, type: x}\n- id: b\n  type: x\n  timeout: 30\n",
            "a.yaml:4: timeout",
            "",
        );
        assert_rejected(
            "\nid: a\ntype: x\ncron_expr: 0 25 * * *\n",
            "a.yaml:4: cron_expr: hour",
            "0 to 23",
        );
        assert_rejected("# one\n---\nid: a\n", "a.yaml:3: type", "");
        assert_rejected("type: x\n", "a.yaml:1: id: the field is required", "");
        assert_rejected("id: 5\ntype: x\n", "a.yaml:1: id", "write \"5\"");
        assert_rejected("id: a\ntype: exec\npayload:\n  argv: []\n", "a.yaml:3: payload", "argv");
        assert_rejected("id: a\ntype: x\nid: b\n", "duplicate", "");
        assert_rejected(
            "id: a\ntype: x\ncron_expr: ''\n",
            "a.yaml:3: cron_expr: must not be empty",
            "omit",
        );
        assert_rejected("hello", "a.yaml:1: expected an object, but found a string", "");
        assert_rejected("id: a\ntype: x\npayload: .nan\n", "not a valid JSON number", "");
    }

    #[test]
    fn unquoted_cron_expression_gets_a_quoting_hint() {
        let text = |expr: &str| format!("id: a\ntype: x\ncron_expr: {expr}\n");
        assert_rejected(
            &text("*/5 * * * *"),
            "a.yaml:3: invalid YAML",
            "in quotes: \"*/5 * * * *\"",
        );
        assert_rejected(&text("@daily"), "a.yaml:3: invalid YAML", "in quotes: \"@daily\"");
    }

    #[test]
    fn errors_of_all_files_are_reported_together() {
        let good = source("b.yaml", "id: b\ntype: x\n");
        let texts = [source("a.yaml", "id: b\ntype: x\n"), good, source("c.json", "{\"id\": }")];
        let failure = tasks(&texts).expect_err("a duplicate id");
        assert!(failure.message.contains("found 2 errors"), "{failure}");
        let twice = "b.yaml:1: the id \"b\" is already used by the task at a.yaml:1";
        assert!(failure.message.contains(twice), "{failure}");
        assert!(failure.message.contains("c.json:1: invalid JSON"), "{failure}");
    }

    #[test]
    fn paused_is_true_false_or_absent() {
        let text = "- {id: a, type: x, paused: true}\n- {id: b, type: x, paused: false}\n\
                    - {id: c, type: x}";
        let tasks = declared(&[source("a.yaml", text)]).expect("three tasks");
        let paused: Vec<_> = tasks.iter().map(|task| task.paused).collect();
        assert_eq!(paused, [Some(true), Some(false), None]);
        for value in ["", "yes", "'true'", "1"] {
            let text = format!("id: a\ntype: x\npaused: {value}\n");
            assert_rejected(&text, "a.yaml:3: paused", "write true or false");
        }
        assert_rejected("id: a\ntype: x\nsuspend: true\n", "a.yaml:3: suspend", "`paused`");
        assert_rejected(r#"{"id":"a","type":"x","paused":true,"type":"y"}"#, "duplicate", "");
    }

    fn only(text: &str) -> Declared {
        one(&source("a.yaml", text)).unwrap_or_else(|wrong| panic!("{wrong}"))
    }

    #[test]
    fn chained_merges_reach_payloads_and_task_fields() {
        let text = "- &a {id: a, type: x, queue: q, payload: &base {dry_run: true}}\n\
                    - &b {<<: *a, id: b, payload: &mid {<<: *base, table: orders}}\n\
                    - {<<: *b, id: c, payload: {<<: *mid, limit: 5}}\n";
        let last = tasks(&[source("a.yaml", text)]).expect("three tasks").remove(2);
        assert_eq!(last.queue, "q");
        assert_eq!(last.payload, r#"{"limit":5,"table":"orders","dry_run":true}"#);
    }

    #[test]
    fn payload_may_nest_100_levels_but_deeper_files_are_refused() {
        let nested = |depth| format!("{}{}", "[".repeat(depth), "]".repeat(depth));
        let yaml =
            |payload| format!("- id: a\n  steps:\n  - {{name: s, type: x, payload: {payload}}}");
        assert_eq!(ids(&yaml(nested(100))), ["a"]);
        assert_rejected(
            &yaml(nested(100_000)),
            "a.yaml:3: lists and mappings are nested more than 128",
            "",
        );
        assert_rejected(
            &nested(100_000),
            "a.yaml:1: lists and mappings are nested more than 128",
            "",
        );
    }

    #[test]
    fn reading_stops_after_many_mistakes() {
        assert_rejected(&format!("[{}1]", "1,".repeat(200)), "found 50 errors", "may be more");
    }

    #[test]
    fn field_without_a_value_is_refused() {
        for field in ["every", "at", "starts_at", "ends_at", "max_runs", "timeout", "delivery"] {
            let text = format!("id: a\ntype: x\n{field}:  # unset\ncron_expr: '@daily'\n");
            assert_rejected(&text, &format!("a.yaml:3: {field}: the field has no value"), "remove");
        }
        let step = "id: a\nsteps:\n- name: s\n  type: x\n  max_retries:\n";
        assert_rejected(step, "steps[0].max_retries: the field has no value", "remove");
    }

    #[test]
    fn null_schedule_never_makes_a_task_run_at_once() {
        for text in [
            "{id: a, type: x, every: }",
            "id: a\ntype: x\nat: ~\n",
            r#"{"id":"a","type":"x","every":null,"at":null}"#,
        ] {
            assert_rejected(text, "would run immediately", "remove");
        }
    }

    #[test]
    fn explicit_null_means_the_default() {
        let generated =
            r#"{"type":"x","cron_expr":"@daily","at":null,"every":null,"priority":null}"#;
        assert_eq!(only(generated).spec.priority, None);
        let nested = "type: x\ntimeout: null\npayload:\n  timeout:\n    connect: 5\n";
        assert_eq!(only(nested).spec.timeout, None);
    }

    #[test]
    fn empty_text_and_unused_zone_are_refused() {
        for field in ["cron_expr", "timezone", "queue", "key", "unique", "owner"] {
            let text = format!("id: a\ntype: x\n{field}: ''\n");
            assert_rejected(&text, &format!("a.yaml:3: {field}: must not be empty"), "default");
        }
        assert_rejected("id: a\nsteps: [{name: s, type: x, key: ''}]", "steps[0].key", "remove");
        assert_rejected("id: a\ntype: x\npayload:\n", "a.yaml:3: payload: the field has no", "");
        assert!(one(&source("a.yaml", "{id: '', type: x}")).is_err());
        let zoned = "id: a\ntype: x\ntimezone: Asia/Tokyo\n";
        assert_rejected(zoned, "a.yaml:3: timezone: has no effect", "cron");
        assert!(declared(&[source("a.yaml", &format!("{zoned}at: 2089-01-01 09:00"))]).is_ok());
    }

    #[test]
    fn local_times_are_read_in_the_timezone_and_an_end_date_is_included() {
        let text =
            "type: x\ncron_expr: '@daily'\nstarts_at: 2026-07-01 09:00\nends_at: 2026-12-31\n";
        let spec = only(&format!("{text}timezone: Europe/Paris\n")).spec;
        let shown = [spec.starts_at, spec.ends_at].map(crate::show::tables::format_time);
        assert_eq!(shown, ["2026-07-01T07:00:00Z", "2026-12-31T22:59:59Z"]);
        assert_rejected(text, "a.yaml:3: starts_at", "2026-07-01T09:00:00Z");
    }

    #[test]
    fn choices_may_be_spelled_as_on_the_command_line() {
        let spec = only("type: x\nevery: 1h\nmisfire: fire-all\n").spec;
        assert_eq!(spec.misfire(), v1::Misfire::FireAll);
    }

    #[test]
    fn pasted_text_that_breaks_yaml_is_named() {
        assert_rejected("id: a\npayload:\n\tn: 1\n", "a.yaml:3", "line 3 is indented with a tab");
        assert_rejected("```yaml\nid: a\n```\n", "a.yaml:1", "line 1 is a Markdown code fence");
        assert_rejected("id:\u{a0}a\ntype: x\n", "a.yaml:2", "line 1 has a no-break space");
        assert_rejected("// tasks\nid: a\n", "a.yaml:2", "line 1 is a // comment");
    }
}
