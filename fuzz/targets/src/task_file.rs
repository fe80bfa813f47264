//! Fuzzes task files. A task that is read must survive `dtask export` and `dtask apply`, and the
//! scanner that limits nesting must agree with the YAML library on what is text and what is a list.

use bytes::Bytes;
use dtask_cli::fuzzing::{check_limits, read_tasks, write_task};
use dtask_proto::v1;
use dtask_server::convert::spec::new_task;
use dtask_server::convert::views;
use serde::Deserialize as _;
use serde_json::Value;

/// More than twice the limit, because the scanner counts `[a: b]` as 1 level and the library as 2.
const BRACKETS: usize = 300;

/// Treats the input as a file. Its first `^` marks where the check of nesting puts brackets.
pub(crate) fn run(data: &[u8]) {
    if let Ok(text) = std::str::from_utf8(data) {
        check_nesting(text);
    }
    let tasks = match read_tasks("tasks.yaml", data) {
        Ok(tasks) => tasks,
        Err(error) => {
            return assert!(error.contains("tasks.yaml") || error.contains("UTF-8"), "{error}");
        }
    };
    for task in &tasks {
        let text = write_task(task).expect("a valid task can be exported");
        let again = read_tasks("export.yaml", text.as_bytes());
        let again = again.unwrap_or_else(|error| panic!("{error}\n{text}"));
        assert_eq!(again.iter().map(meaning).collect::<Vec<_>>(), [meaning(task)], "{text}");
    }
}

/// A task with its defaults, and apart from it its payloads, as values if they are JSON.
pub(crate) type Meaning = (v1::Task, Vec<Result<Value, Bytes>>);

/// The form in which equal definitions compare equal, or `None` for an invalid task.
pub(crate) fn meaning(spec: &v1::TaskSpec) -> Option<Meaning> {
    let mut task = views::from_spec(new_task(spec.clone(), String::new).ok()?);
    (task.traceparent, task.tracestate) = Default::default();
    let payloads = task.steps.iter_mut().map(|step| &mut step.payload).chain([&mut task.payload]);
    let value = |bytes: Bytes| serde_json::from_slice(&bytes).map_err(|_| bytes.clone());
    let payloads = payloads.map(std::mem::take).map(value).collect();
    Some((task, payloads))
}

fn check_nesting(text: &str) {
    // Files are decoded first, which removes byte order marks.
    if text.contains('\u{feff}') || parse(text).is_err() {
        return;
    }
    let brackets = "[".repeat(BRACKETS);
    assert!(check_limits(&format!("{text}\n---\n{brackets}")).is_err(), "the end hides nesting");
    let text = text.replacen('^', &brackets, 1);
    match parse(&text) {
        Ok(()) => assert_eq!(check_limits(&text), Ok(()), "the brackets are text"),
        Err(error) if error.to_string().contains("recursion limit") => {
            assert!(check_limits(&text).is_err(), "the brackets are lists");
        }
        Err(_) => {}
    }
}

fn parse(text: &str) -> serde_norway::Result<()> {
    serde_norway::Deserializer::from_str(text)
        .try_for_each(|document| serde_norway::Value::deserialize(document).map(drop))
}
