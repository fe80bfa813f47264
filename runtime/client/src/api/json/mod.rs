//! Parses JSON request bodies into messages, and formats API errors as JSON.

pub(super) mod decode;

use std::collections::BTreeMap;

use dtask_proto::v1;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use self::decode::decode_error;
pub use self::decode::{field_error, nearest, read};
use super::{ApiError, fields};

/// The task fields for which protobuf cannot tell an empty string from an absent one.
const NON_EMPTY_FIELDS: [&str; 5] = ["type", "queue", "cron_expr", "timezone", "owner"];

/// Parses a whole task, and refuses options that would have no effect together.
pub fn read_task(body: &[u8]) -> Result<v1::TaskSpec, ApiError> {
    let task = read_fields(body)?;
    super::combinations::check(&task, "")?;
    Ok(task)
}

/// Parses a task's fields. An empty string in `NON_EMPTY_FIELDS` is an error: it is probably an unset
/// template variable, and treating it as absent would make a nightly task run at once.
fn read_fields(body: &[u8]) -> Result<v1::TaskSpec, ApiError> {
    let task = read(body)?;
    let fields: BTreeMap<String, &RawValue> = read_raw(body)?;
    for word in NON_EMPTY_FIELDS {
        if fields.get(word).is_some_and(|value| value.get() == "\"\"") {
            return Err(ApiError::invalid(
                word,
                "must not be empty",
                "omit the field to use its default",
            ));
        }
    }
    Ok(task)
}

fn read_raw(body: &[u8]) -> Result<BTreeMap<String, &RawValue>, ApiError> {
    serde_json::from_slice(body).map_err(|error| decode_error(".", &error))
}

/// Parses the body of a task update. Also returns the names of the fields that are null or empty,
/// which are reset to their defaults.
pub fn read_changes(body: &[u8]) -> Result<(v1::TaskSpec, Vec<String>), ApiError> {
    let (given, mut reset) = split_nulls(body)?;
    let task = read_fields(&given)?;
    super::combinations::check_part(&task, "")?;
    // A message cannot tell an empty list from an absent one.
    let reported = fields::of_spec(&task)?;
    let named = read_raw(&given)?.into_keys();
    reset.extend(named.filter(|name| name != "payload" && !reported.contains_key(name)));
    Ok((task, reset))
}

/// Also returns the names of the body's null fields, which a message cannot tell from absent ones.
pub fn read_with_nulls<T: DeserializeOwned>(body: &[u8]) -> Result<(T, Vec<String>), ApiError> {
    let (given, reset) = split_nulls(body)?;
    Ok((read(&given)?, reset))
}

/// Splits a JSON object into an object without its null fields, and the names of those fields.
fn split_nulls(body: &[u8]) -> Result<(Vec<u8>, Vec<String>), ApiError> {
    let fields: BTreeMap<String, Box<RawValue>> = read(body)?;
    let (reset, given): (BTreeMap<_, _>, BTreeMap<_, _>) =
        fields.into_iter().partition(|(_, value)| value.get() == "null");
    let given = serde_json::to_vec(&given)
        .map_err(|error| ApiError::internal(format!("cannot process the request body: {error}")))?;
    Ok((given, reset.into_keys().collect()))
}

/// An error as `application/problem+json` (RFC 9457).
pub fn problem(error: &ApiError, request_id: &str) -> serde_json::Value {
    let v1::Error { code, reason, detail, errors, retry_after: _ } = &error.0;
    serde_json::json!({
        "type": format!("urn:dtask:error:{}", reason.to_ascii_lowercase()),
        "title": title(reason),
        "status": error.http_status(),
        "detail": detail,
        "code": code,
        "reason": reason,
        "errors": errors,
        "request_id": request_id,
    })
}

/// Converts a reason such as `ID_CONFLICT` into a title such as `Id conflict`.
fn title(reason: &str) -> String {
    let words = reason.to_ascii_lowercase().replace('_', " ");
    let mut chars = words.chars();
    match chars.next() {
        Some(first) => first.to_ascii_uppercase().to_string() + chars.as_str(),
        None => words,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn refused(body: &str) -> v1::Error {
        read::<v1::SubmitTasksRequest>(body.as_bytes()).expect_err(body).0
    }

    #[test]
    fn unknown_key_is_reported_with_its_path_and_a_suggestion() {
        let error = refused(r#"{"tasks":[{"type":"exec"},{"type":"exec","max_retry":3}]}"#);
        assert_eq!(error.errors[0].field, "tasks[1].max_retry");
        assert_eq!(error.errors[0].hint, "did you mean `max_retries`?");
    }

    #[test]
    fn top_level_key_is_reported_without_a_path() {
        let error = refused(r#"{"task":[]}"#);
        assert_eq!(error.errors[0].field, "task");
        assert_eq!(error.errors[0].hint, "did you mean `tasks`?");
    }

    #[test]
    fn key_without_a_near_match_lists_the_valid_ones() {
        let error = refused(r#"{"zzz":[]}"#);
        assert_eq!(error.errors[0].hint, "valid fields are tasks, request_id, retry");
    }

    #[test]
    fn quoted_and_empty_keys_are_reported() {
        let error = refused(r#"{"`v`":1}"#);
        assert_eq!(error.errors[0].field, "`v`");
        assert_eq!(error.errors[0].hint, "valid fields are tasks, request_id, retry");
        let error = refused(r#"{"":1}"#);
        assert_eq!(
            (&*error.errors[0].field, &*error.errors[0].detail),
            ("body", "empty field name")
        );
    }

    #[test]
    fn invalid_value_is_reported_with_its_path() {
        let error = refused(r#"{"tasks":[{"every":"soon"}]}"#);
        assert_eq!(error.errors[0].field, "tasks[0].every");
        assert!(error.errors[0].detail.contains("`soon` is not a duration"), "{error:?}");
    }

    #[test]
    fn wrong_type_names_the_expected_one() {
        for (task, field, detail, hint) in [
            (r#"{"id":5}"#, "id", "expected a string, but found integer `5`", r#"write "5""#),
            (r#"{"name":null}"#, "name", "expected a string, but found null", "omit this field"),
            (r#"{"max_retries":-1}"#, "max_retries", "expected a non-negative integer", ""),
            (r#"{"timeout":-5}"#, "timeout", "expected a duration with its unit, such as", ""),
            (r#"{"no_retry_exit":2}"#, "no_retry_exit", "expected a list", ""),
            (r#""exec""#, "", "expected an object", ""),
        ] {
            let error = refused(&format!(r#"{{"tasks":[{task}]}}"#));
            let wrong = &error.errors[0];
            let place = format!("tasks[0].{field}");
            assert_eq!(wrong.field, place.trim_end_matches('.'), "{error:?}");
            assert!(wrong.detail.contains(detail), "{error:?}");
            assert_eq!(wrong.hint, hint, "{error:?}");
        }
    }

    #[test]
    fn empty_tasks_and_steps_are_counted_as_they_are_read() {
        let list = |one: &str, times: usize| format!("[{}]", vec![one; times].join(","));
        let graph = format!(r#"{{"steps":{}}}"#, list("[]", 999));
        for tasks in [list("{}", 200_001), list(&graph, 201)] {
            let error = refused(&format!(r#"{{"tasks":{tasks}}}"#));
            assert!(error.detail.contains("split it into smaller requests"), "{}", error.detail);
        }
    }

    #[test]
    fn malformed_json_reports_its_position() {
        let error = refused("{\"tasks\": [}");
        assert_eq!(error.reason, "JSON_INVALID");
        assert!(error.detail.contains("line 1 column 12"), "{}", error.detail);
        assert_eq!(refused("{} {}").reason, "JSON_INVALID");
    }

    #[test]
    fn payload_passes_byte_for_byte() {
        let body = br#"{"type":"exec","payload":{"n": 18446744073709551616, "f":1.50}}"#;
        let spec: v1::TaskSpec = read(body).expect("valid");
        assert_eq!(&spec.payload[..], br#"{"n": 18446744073709551616, "f":1.50}"#);
    }

    #[test]
    fn update_resets_null_and_empty_fields_but_not_absent_ones() {
        let body = br#"{"queue":null,"payload":{"f":1.50},"priority":7,"name":null}"#;
        let (spec, reset) = read_changes(body).expect("valid");
        assert_eq!(reset, ["name", "queue"]);
        assert_eq!((&spec.payload[..], spec.priority), (&br#"{"f":1.50}"#[..], Some(7)));
        let body = br#"{"except":[ ],"key":"","payload":"","priority":0,"queue":null,"tags":{}}"#;
        let (spec, reset) = read_changes(body).expect("valid");
        assert_eq!(reset, ["queue", "except", "key", "tags"]);
        assert_eq!((&spec.payload[..], spec.priority), (&b"\"\""[..], Some(0)));
        let wrong = read_changes(br#"{"prioritty":7}"#).expect_err("no such field");
        assert_eq!(wrong.0.errors[0].hint, "did you mean `priority`?");
    }

    #[test]
    fn problem_carries_status_code_and_reason() {
        let json = problem(&ApiError::not_found("task", "a"), "r1");
        assert_eq!(json["status"], 404);
        assert_eq!(json["code"], "NOT_FOUND");
        assert_eq!(json["title"], "Not found");
    }
}
