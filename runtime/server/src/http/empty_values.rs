//! Refuses the empty values of a request that its message would take for absent ones. Such a value
//! is probably an unset variable. Without it, a task could run twice or at the wrong time, and a
//! bulk action would select more tasks.
//!
//! Updates are not checked here, because an empty value resets its field.

use std::collections::BTreeMap;

use axum::http::HeaderMap;
use dtask_client::api::{ApiError, json};
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Map, Value};

const NAMESPACE: &str = "DTask-Namespace";
/// The fields that a new task or step must not have as an empty string.
const TASK_FIELDS: [&str; 8] =
    ["id", "unique", "key", "type", "queue", "cron_expr", "timezone", "owner"];

type Members<'a> = BTreeMap<String, &'a RawValue>;

#[derive(Deserialize)]
struct Batch<'a> {
    #[serde(default, borrow)]
    tasks: Vec<Members<'a>>,
}

#[derive(Deserialize)]
struct Selection {
    ids: Option<Vec<serde::de::IgnoredAny>>,
    filter: Option<Map<String, Value>>,
    search: Option<Map<String, Value>>,
}

/// Checks the body of a submit.
pub(super) fn check_task(body: &[u8]) -> Result<(), ApiError> {
    if has_empty_string(body) { check_members(&json::read(body)?, "") } else { Ok(()) }
}

/// Checks the body of a batch submit.
pub(super) fn check_batch(body: &[u8]) -> Result<(), ApiError> {
    if has_empty_string(body) {
        for (index, task) in json::read::<Batch<'_>>(body)?.tasks.iter().enumerate() {
            check_members(task, &format!("tasks[{index}]."))?;
        }
    }
    Ok(())
}

/// Checks everything that selects the tasks of a bulk action.
pub(super) fn check_selection(headers: &HeaderMap, body: &[u8]) -> Result<(), ApiError> {
    if headers.get(NAMESPACE).is_some_and(|name| name.is_empty()) {
        let hint = "name a namespace, or omit the header to act on all namespaces";
        return Err(ApiError::invalid(NAMESPACE, "must not be empty", hint));
    }
    let Selection { ids, filter, search } = json::read(body)?;
    if ids.is_some_and(|ids| ids.is_empty()) {
        let hint = "list at least 1 task, or omit the field to select tasks in another way";
        return Err(ApiError::invalid("ids", "must not be empty", hint));
    }
    for (field, value) in filter.iter().chain(&search).flatten() {
        if value.is_null() || value == "" || value.as_array().is_some_and(Vec::is_empty) {
            let hint = "pass a value, or omit the filter to select tasks regardless of it";
            return Err(ApiError::invalid(field, "must not be empty", hint));
        }
    }
    Ok(())
}

/// Saves most bodies from being parsed again.
fn has_empty_string(body: &[u8]) -> bool {
    body.windows(2).any(|pair| pair == b"\"\"")
}

/// Checks a task or a step. `path` precedes the field's name in the error.
fn check_members(members: &Members<'_>, path: &str) -> Result<(), ApiError> {
    let is_empty = |field: &str| members.get(field).is_some_and(|value| value.get() == "\"\"");
    if let Some(field) = TASK_FIELDS.into_iter().find(|field| is_empty(field)) {
        let hint = "omit the field to use its default";
        return Err(ApiError::invalid(&format!("{path}{field}"), "must not be empty", hint));
    }
    let Some(steps) = members.get("steps") else { return Ok(()) };
    let steps: Vec<Members<'_>> = json::read(steps.get().as_bytes())?;
    let mut steps = steps.iter().enumerate();
    steps.try_for_each(|(index, step)| check_members(step, &format!("{path}steps[{index}].")))
}
