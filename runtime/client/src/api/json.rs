//! Requests as JSON: a body becomes a message, or a fault that names the field and its remedy. What a
//! query becomes is refused in the same words.

use std::collections::BTreeMap;

use dtask_core::spec::typos::edits;
use dtask_proto::v1;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use tonic::Code;

use super::{Fault, Reason, fields};

/// Reads a JSON body.
///
/// # Errors
/// Malformed JSON with its place, an unknown key with the nearest known one, a wrong value with
/// its path.
pub fn read<T: DeserializeOwned>(body: &[u8]) -> Result<T, Fault> {
    let mut from = serde_json::Deserializer::from_slice(body);
    let value = serde_path_to_error::deserialize(&mut from).map_err(|error| {
        let path = error.path().to_string();
        fault(&path, error.inner())
    })?;
    from.end().map_err(|error| fault(".", &error))?;
    Ok(value)
}

/// Fields of a task for which an empty text stands for "none was given" in the schema.
const WORDS: [&str; 5] = ["type", "queue", "cron_expr", "timezone", "owner"];

/// Reads a task. An empty word is most likely a template's variable that was not set, and would pass
/// for one that was left out: a nightly job would run at once.
///
/// # Errors
/// As [`read`].
pub fn read_task(body: &[u8]) -> Result<v1::TaskSpec, Fault> {
    let task = read(body)?;
    let fields: BTreeMap<String, &RawValue> = read_raw(body)?;
    for word in WORDS {
        if fields.get(word).is_some_and(|value| value.get() == "\"\"") {
            return Err(Fault::invalid(
                word,
                "must not be empty",
                "omit the field to use its default",
            ));
        }
    }
    Ok(task)
}

fn read_raw(body: &[u8]) -> Result<BTreeMap<String, &RawValue>, Fault> {
    serde_json::from_slice(body).map_err(|error| fault(".", &error))
}

/// Reads the fields of a task that a body changes, and the names of those that are null or empty in it:
/// they go back to their defaults.
///
/// # Errors
/// As [`read`].
pub fn read_changes(body: &[u8]) -> Result<(v1::TaskSpec, Vec<String>), Fault> {
    let (given, mut reset) = apart(body)?;
    let task = read_task(&given)?;
    // A message cannot tell an empty list from one that is left out.
    let told = fields::given(&task)?;
    let named = read_raw(&given)?.into_keys();
    reset.extend(named.filter(|name| name != "payload" && !told.contains_key(name)));
    Ok((task, reset))
}

/// Reads what a body gives, and the names of its fields that are null: a message alone cannot tell them
/// from those that it leaves out.
///
/// # Errors
/// As [`read`].
pub fn read_partly<T: DeserializeOwned>(body: &[u8]) -> Result<(T, Vec<String>), Fault> {
    let (given, reset) = apart(body)?;
    Ok((read(&given)?, reset))
}

fn apart(body: &[u8]) -> Result<(Vec<u8>, Vec<String>), Fault> {
    let fields: BTreeMap<String, Box<RawValue>> = read(body)?;
    let (reset, given): (BTreeMap<_, _>, BTreeMap<_, _>) =
        fields.into_iter().partition(|(_, value)| value.get() == "null");
    let given = serde_json::to_vec(&given)
        .map_err(|error| Fault::internal(format!("cannot process the request body: {error}")))?;
    Ok((given, reset.into_keys().collect()))
}

fn fault(path: &str, error: &serde_json::Error) -> Fault {
    let text = error.to_string();
    if !error.is_data() {
        let detail = format!("the request body is not valid JSON: {text}");
        return Fault::new(Code::InvalidArgument, Reason::JsonInvalid, detail);
    }
    let place = format!(" at line {} column {}", error.line(), error.column());
    wrong(path, text.strip_suffix(&place).unwrap_or(&text))
}

/// What is wrong with a message: serde's path to the place, and its sentence.
pub fn wrong(path: &str, detail: &str) -> Fault {
    let Some((key, known)) = unknown_key(detail) else {
        let field = if path == "." { "body" } else { path };
        let (detail, hint) =
            wrong_kind(detail).unwrap_or_else(|| (detail.to_owned(), String::new()));
        return Fault::invalid(field, detail, hint);
    };
    let parent = path.rsplit_once('.').map_or("", |(parent, _)| parent);
    let field = match (parent, key) {
        ("", "") => "body".to_owned(),
        ("", key) => key.to_owned(),
        (parent, "") => parent.to_owned(),
        (parent, key) => format!("{parent}.{key}"),
    };
    let hint = match nearest(key, &known) {
        Some(near) => format!("did you mean `{near}`?"),
        None => format!("valid fields are {}", known.join(", ")),
    };
    let detail = if key.is_empty() { "empty field name" } else { "unknown field" };
    Fault::invalid(&field, detail, hint)
}

/// serde's sentence about a value of another kind than belongs there, in words for people, and what to
/// write instead.
fn wrong_kind(detail: &str) -> Option<(String, String)> {
    let kinds = ["invalid type: ", "invalid value: "];
    let (found, expected) =
        kinds.iter().find_map(|kind| detail.strip_prefix(kind))?.rsplit_once(", expected ")?;
    // ``integer `5```.
    let value = found.split('`').nth(1);
    let (expected, hint) = match (expected, value) {
        ("a string", Some(value)) => ("a string", format!("write \"{value}\"")),
        ("a string", None) if found == "null" => ("a string", "omit this field".to_owned()),
        ("u32" | "u64", _) => ("a non-negative integer", String::new()),
        ("i32" | "i64", _) => ("an integer", String::new()),
        ("a boolean", _) => ("true or false", String::new()),
        ("a sequence", _) => ("a list", String::new()),
        (expected, _) if expected.starts_with("struct ") => ("an object", String::new()),
        (expected, _) => (expected, String::new()),
    };
    // A file that is no task at all may be a secret, and what is said of it may stand in the log of a pipeline.
    let found =
        if expected == "an object" && found.starts_with("string ") { "a string" } else { found };
    Some((format!("expected {expected}, but found {found}"), hint))
}

/// serde's sentence about an unknown key, taken apart: the key, and the keys that it knows.
fn unknown_key(detail: &str) -> Option<(&str, Vec<&str>)> {
    let rest = detail.strip_prefix("unknown field `")?;
    // The key may hold anything, a quote too; what follows it is serde's.
    let ends = ["`, expected ", "`, there are no fields"];
    let (key, rest) = ends.iter().find_map(|end| rest.rsplit_once(end))?;
    let known = rest.split('`').skip(1).step_by(2).collect();
    Some((key, known))
}

/// The known word that a wrong one was probably meant to be.
pub fn nearest<'a>(word: &str, known: &[&'a str]) -> Option<&'a str> {
    // No known word is near a longer one, and a caller's may have megabytes.
    let word = word[..word.floor_char_boundary(100)].to_ascii_lowercase().replace('-', "_");
    known
        .iter()
        .map(|near| (edits(&word, near), *near))
        .filter(|(distance, near)| *distance <= 1 + near.len() / 4 || related(&word, near))
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, near)| near)
}

/// `retries` and `max_retries`, `cron` and `cron_expr`.
fn related(word: &str, near: &str) -> bool {
    word.len() >= 4 && (near.contains(word) || word.contains(near) && near.len() >= 4)
}

/// An error as `application/problem+json` (RFC 9457).
pub fn problem(fault: &Fault, request_id: &str) -> serde_json::Value {
    let v1::Error { code, reason, detail, errors, retry_after: _ } = &fault.0;
    serde_json::json!({
        "type": format!("urn:dtask:error:{}", reason.to_ascii_lowercase()),
        "title": title(reason),
        "status": fault.http_status(),
        "detail": detail,
        "code": code,
        "reason": reason,
        "errors": errors,
        "request_id": request_id,
    })
}

/// `ID_CONFLICT` as `Id conflict`.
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
    fn an_unknown_key_is_named_with_its_place_and_the_nearest_known_one() {
        let error = refused(r#"{"tasks":[{"type":"exec"},{"type":"exec","max_retry":3}]}"#);
        assert_eq!(error.errors[0].field, "tasks[1].max_retry");
        assert_eq!(error.errors[0].hint, "did you mean `max_retries`?");
    }

    #[test]
    fn a_key_at_the_top_is_named_without_a_place() {
        let error = refused(r#"{"task":[]}"#);
        assert_eq!(error.errors[0].field, "task");
        assert_eq!(error.errors[0].hint, "did you mean `tasks`?");
    }

    #[test]
    fn a_key_that_is_like_none_lists_the_known_ones() {
        let error = refused(r#"{"zzz":[]}"#);
        assert_eq!(error.errors[0].hint, "valid fields are tasks, request_id, retry");
    }

    #[test]
    fn a_key_with_a_quote_or_without_a_letter_is_named() {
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
    fn a_wrong_value_is_named_with_its_path() {
        let error = refused(r#"{"tasks":[{"every":"soon"}]}"#);
        assert_eq!(error.errors[0].field, "tasks[0].every");
        assert!(error.errors[0].detail.contains("`soon` is not a duration"), "{error:?}");
    }

    #[test]
    fn a_value_of_another_kind_is_told_what_belongs_there() {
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
    fn malformed_json_says_where() {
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
    fn a_change_tells_what_is_null_or_empty_from_what_is_left_out() {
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
        let json = problem(&Fault::not_found("task", "a"), "r1");
        assert_eq!(json["status"], 404);
        assert_eq!(json["code"], "NOT_FOUND");
        assert_eq!(json["title"], "Not found");
    }
}
