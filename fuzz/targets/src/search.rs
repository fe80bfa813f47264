//! Fuzzes the search filters, the grouping of errors, and the values that a client passes between
//! the requests of a bulk action. A filter selects tasks to erase, so it must agree with a simple
//! model. The other properties are stated one by one.

use axum::extract::RawQuery;
use dtask_core::api::{error_group, pattern};
use dtask_core::spec::chat;
use dtask_proto::v1::{self, ExecutionStatus, TaskStatus};
use dtask_server::http::input;
use dtask_server::service::{reread_bulk_token, reread_seen, search_selects};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use crate::meter;
use crate::requests::refused;

/// The memory allowed per input byte: `0,` is an element of 16 bytes in a growing list.
const FACTOR: usize = 64;
/// The leaves of one payload that are searched for.
const LEAVES_MAX: usize = 16;

/// The first byte selects the parser. A search has a query, an error and a payload, one in a line.
pub(crate) fn run(data: &[u8]) {
    let Some((&kind, bytes)) = data.split_first() else { return };
    let text = &*String::from_utf8_lossy(bytes);
    let mut lines = text.splitn(3, '\n');
    let [first, second, rest] = [(); 3].map(|()| lines.next().unwrap_or_default());
    match kind % 4 {
        0 => filters(first, second, rest),
        1 => leaves(text),
        2 => error_text(text),
        _ => bulk_values(first, second),
    }
}

/// A query selects a failed task exactly if the model does.
fn filters(query: &str, error: &str, payload: &str) {
    let request = match parse(query) {
        Ok(request) => request,
        Err(fault) => return refused(fault),
    };
    // The payload has one spelling, because a filter compares numbers and lists as text.
    let value = plain_json(payload);
    let plain = value.as_ref().map_or_else(String::new, Value::to_string);
    let error = format!("e{error}");
    let attempt = v1::Execution {
        status: ExecutionStatus::Failed.into(),
        error: error.clone(),
        exit_code: Some(2),
        worker_id: "w1".to_owned(),
        ..Default::default()
    };
    let selects = |payload: &str| {
        let (request, task) = (request.clone(), failed_task(payload));
        let len = query.len() + error.len() + payload.len();
        meter::bounded(len, FACTOR, || search_selects(request, &task, Some(&attempt)))
    };
    if let Err(fault) = selects(payload) {
        return refused(fault);
    }
    let has_field = |field: &String| {
        let (path, wanted) = field.split_once('=').expect("it was accepted");
        let found = path.split('.').fold(value.as_ref(), |parent, key| match parent? {
            Value::Array(elements) => elements.get(key.parse::<usize>().ok()?),
            other => other.get(key),
        });
        found.is_some_and(|found| text_of(found) == wanted)
    };
    let group = format!("{:012x}", error_group(&error));
    let expected = error.to_lowercase().contains(&request.error.to_lowercase())
        && ["", &*group].contains(&&*request.error_group.to_ascii_lowercase())
        && ["", "w1"].contains(&&*request.worker)
        && request.exit_code.is_none_or(|code| code == 2)
        && request.finished_after.is_none_or(|from| from <= 0)
        && request.finished_before.is_none_or(|until| until > 0)
        && request.payload_field.iter().all(has_field);
    assert_eq!(selects(&plain), Ok(expected), "{request:?} for {error:?} and {plain}");
}

/// Each leaf of a payload is found through a query string, whatever its text and the spacing, and
/// another value is not.
fn leaves(payload: &str) {
    let Some(root) = plain_json(payload) else { return };
    let task = failed_task(&format!("{root:#}"));
    let (mut open, mut found) = (vec![(Vec::<String>::new(), &root)], 0);
    while let Some((path, value)) = open.pop().filter(|_| found < LEAVES_MAX) {
        let below = |key: String| [&path[..], &[key]].concat();
        match value {
            Value::Object(members) => {
                let members = members.iter().filter(|(key, _)| !key.contains(['.', '=']));
                open.extend(members.map(|(key, it)| (below(key.clone()), it)));
            }
            Value::Array(elements) => {
                open.extend(
                    elements.iter().enumerate().map(|(at, it)| (below(at.to_string()), it)),
                );
            }
            leaf => {
                found += 1;
                let field = format!("{}={}", path.join("."), text_of(leaf));
                let is_valid = (1..=16).contains(&path.len())
                    && !path.contains(&String::new())
                    && !field.starts_with("$.");
                for (field, is_match) in [(format!("{field}0"), false), (field, true)] {
                    let encoded = utf8_percent_encode(&field, NON_ALPHANUMERIC);
                    let request =
                        parse(&format!("payload_field={encoded}")).expect("it is encoded");
                    let expected = (is_valid && field.len() <= 1_024).then_some(is_match);
                    assert_eq!(search_selects(request, &task, None).ok(), expected, "{field}");
                }
            }
        }
    }
}

/// An error's group depends only on its first line. In a notification, the error cannot leave its
/// code span or block.
fn error_text(error: &str) {
    let found = meter::bounded(error.len(), FACTOR, || pattern(error));
    assert!(found.chars().count() <= 200 && !found.contains('\n'), "{found:?}");
    if !error.trim().is_empty() {
        assert_eq!(pattern(&format!("\n {error} \nanother line")), found);
    }
    for (shown, fence) in [(chat::inline(error), "`"), (chat::block(error), "```")] {
        match shown.strip_prefix(fence).and_then(|it| it.strip_suffix(fence)) {
            Some(code) => assert!(!code.contains('`') && !code.contains("]("), "{shown:?}"),
            None => assert!(!shown.contains(['`', '@', '*', '<', '[', '\n']), "{shown:?}"),
        }
    }
}

/// A page token keeps its position, and a `seen` value keeps the last revision of each task.
fn bulk_values(token: &str, seen: &str) {
    let (position, next) = reread_bulk_token(token);
    assert!(token.ends_with(&position), "{token:?}");
    assert_eq!(reread_bulk_token(&next), (position, next.clone()));
    let pairs = |text: &str| -> Option<std::collections::BTreeMap<u64, u32>> {
        let list = text.strip_prefix('o').unwrap_or(text).strip_prefix(['=', '+'])?;
        let pairs = list.split(',').filter(|it| !it.is_empty()).map(|it| it.split_once('.'));
        pairs.map(|it| Some((u64::from_str_radix(it?.0, 16).ok()?, it?.1.parse().ok()?))).collect()
    };
    match meter::bounded(seen.len(), FACTOR, || reread_seen(seen)) {
        Ok(written) => assert!(seen.is_empty() || pairs(&written) == pairs(seen), "{seen:?}"),
        Err(fault) => refused(fault),
    }
}

fn parse(query: &str) -> Result<v1::ListTasksRequest, dtask_client::api::ApiError> {
    input::query(&RawQuery(Some(query.to_owned())), &[])
}

/// A task that failed at the Unix epoch.
fn failed_task(payload: &str) -> v1::Task {
    let (status, payload) = (TaskStatus::Failed.into(), payload.to_owned().into());
    v1::Task { status, payload, finished_at: Some(0), ..Default::default() }
}

/// JSON without the key to which serde_json gives a meaning.
fn plain_json(text: &str) -> Option<Value> {
    serde_json::from_str::<Value>(text).ok().filter(|it| !it.to_string().contains("$serde_json"))
}

fn text_of(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}
