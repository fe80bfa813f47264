//! Deserializes JSON, and rewrites serde's errors so that they name the field and a remedy.

use dtask_core::spec::typos::edit_distance;
use serde::Deserialize;
use tonic::Code;

use crate::api::{ApiError, Reason};

/// Deserializes a JSON body. An error has the position of malformed JSON, the path of an invalid
/// value, or the closest match for an unknown key.
pub fn read<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, ApiError> {
    let mut from = serde_json::Deserializer::from_slice(body);
    let value = serde_path_to_error::deserialize(&mut from).map_err(|error| {
        let path = error.path().to_string();
        decode_error(&path, error.inner())
    })?;
    from.end().map_err(|error| decode_error(".", &error))?;
    Ok(value)
}

pub(super) fn decode_error(path: &str, error: &serde_json::Error) -> ApiError {
    let text = error.to_string();
    if !error.is_data() {
        let detail = format!("the request body is not valid JSON: {text}");
        return ApiError::new(Code::InvalidArgument, Reason::JsonInvalid, detail);
    }
    let place = format!(" at line {} column {}", error.line(), error.column());
    field_error(path, text.strip_suffix(&place).unwrap_or(&text))
}

/// Converts serde's path and message into an error for that field. Query strings also use it.
pub fn field_error(path: &str, detail: &str) -> ApiError {
    let Some((key, known)) = unknown_key(detail) else {
        let field = if path == "." { "body" } else { path };
        let (detail, hint) =
            explain_wrong_type(detail).unwrap_or_else(|| (detail.to_owned(), String::new()));
        return ApiError::invalid(field, detail, hint);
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
    ApiError::invalid(&field, detail, hint)
}

/// Rewrites serde's message about a value of the wrong type. Returns the new message and a hint.
fn explain_wrong_type(detail: &str) -> Option<(String, String)> {
    let kinds = ["invalid type: ", "invalid value: "];
    let (found, expected) =
        kinds.iter().find_map(|kind| detail.strip_prefix(kind))?.rsplit_once(", expected ")?;
    // `found` has a form such as "integer `5`".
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
    // A file that is not a task at all may be a secret, and the error may end up in a CI log.
    let found =
        if expected == "an object" && found.starts_with("string ") { "a string" } else { found };
    Some((format!("expected {expected}, but found {found}"), hint))
}

/// Extracts the key and the valid keys from serde's message about an unknown key.
fn unknown_key(detail: &str) -> Option<(&str, Vec<&str>)> {
    let rest = detail.strip_prefix("unknown field `")?;
    // The key may contain anything, including a backtick, so the search starts from the end.
    let ends = ["`, expected ", "`, there are no fields"];
    let (key, rest) = ends.iter().find_map(|end| rest.rsplit_once(end))?;
    let known = rest.split('`').skip(1).step_by(2).collect();
    Some((key, known))
}

/// Returns the entry of `known` that `word` is probably a misspelling of.
pub fn nearest<'a>(word: &str, known: &[&'a str]) -> Option<&'a str> {
    // The input may have megabytes, and no known word is close to a long one.
    let word = word[..word.floor_char_boundary(100)].to_ascii_lowercase().replace('-', "_");
    known
        .iter()
        .map(|near| (edit_distance(&word, near), *near))
        .filter(|(distance, near)| *distance <= 1 + near.len() / 4 || related(&word, near))
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, near)| near)
}

/// Whether one word contains the other, as with `retries` and `max_retries`.
fn related(word: &str, near: &str) -> bool {
    word.len() >= 4 && (near.contains(word) || word.contains(near) && near.len() >= 4)
}
