//! Parses the parts of an HTTP request: its JSON body, path parameters and idempotency headers.

use axum::body::Body;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue};
use dtask_client::api::{ApiError, Reason, json};
use dtask_client::cause::cause;
use dtask_core::spec;
use futures_util::StreamExt as _;
use serde::de::DeserializeOwned;
use tonic::Code;

pub use super::query::{QueryString, query};
use super::response::Problem;
use crate::convert::keys::{self, HASH_PREFIX, KEY_BYTES_MAX, KEY_PREFIX};

/// A route's size limit and error texts for its body.
#[derive(Clone, Copy, Debug)]
pub(super) struct BodyRules {
    /// The size limit in bytes.
    pub(super) max: usize,
    pub(super) too_large: Reason,
    /// The hint for a body that is a JSON array, which serde would read as positional fields.
    pub(super) array_hint: &'static str,
}

/// A body with a few short fields.
pub(super) const SMALL: BodyRules = BodyRules {
    max: 64 << 10,
    too_large: Reason::PayloadTooLarge,
    array_hint: "send a JSON object or an empty body",
};

/// Reads a JSON body as a message. An empty body is the default message.
pub(super) async fn message<T: DeserializeOwned>(
    body: Body,
    rules: BodyRules,
) -> Result<T, ApiError> {
    json::read(&text(body, rules).await?)
}

/// Reads the bytes of a JSON body. An empty body becomes `{}`. An array is refused, and so is a
/// body with too many items or a payload that is nested too deeply.
pub(super) async fn text(body: Body, rules: BodyRules) -> Result<Vec<u8>, ApiError> {
    let body = bytes(body, rules).await?;
    match body.trim_ascii_start().first() {
        None => Ok(b"{}".to_vec()),
        Some(b'[') => Err(ApiError::invalid(
            "body",
            "expected a JSON object, but found an array",
            rules.array_hint,
        )),
        Some(_) => super::body_limits::check(&body).map(|()| body),
    }
}

pub(super) async fn bytes(body: Body, rules: BodyRules) -> Result<Vec<u8>, ApiError> {
    let (mut pieces, mut whole) = (body.into_data_stream(), Vec::new());
    while let Some(piece) = pieces.next().await {
        let piece = piece.map_err(|error| {
            let detail = format!("cannot read the complete request body: {}", cause(&error));
            ApiError::new(Code::InvalidArgument, Reason::JsonInvalid, detail)
        })?;
        if whole.len() + piece.len() > rules.max {
            let detail = format!("the request body exceeds the limit of {} bytes", rules.max);
            return Err(ApiError::new(Code::InvalidArgument, rules.too_large, detail));
        }
        whole.extend_from_slice(&piece);
    }
    Ok(whole)
}

/// Like axum's `Path`, but invalid parameters are refused with a [`Problem`].
pub(super) struct Path<T>(pub(super) T);

impl<S: Send + Sync, T: DeserializeOwned + Send> FromRequestParts<S> for Path<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        match axum::extract::Path::from_request_parts(parts, state).await {
            Ok(axum::extract::Path(words)) => Ok(Self(words)),
            Err(wrong) => Err(Problem(ApiError::invalid("path", wrong.body_text(), ""))),
        }
    }
}

/// Sets a message field from a path parameter. Fails if the body has a different value for it.
pub(super) fn set_from_path(
    field: &str,
    in_body: &mut String,
    word: String,
) -> Result<(), ApiError> {
    if in_body.is_empty() || *in_body == word {
        *in_body = word;
        return Ok(());
    }
    let detail = format!("the URL path has {word:?}, but the body has {in_body:?}");
    Err(ApiError::invalid(field, detail, "omit this field from the body"))
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct IdempotencyHeaders {
    /// The request id derived from `Idempotency-Key`, or a step key as it is.
    pub(super) key: Option<String>,
    /// `Idempotency-Retry: true`: the request was sent before, and its outcome is unknown (P8.2).
    pub(super) retry: bool,
}

impl IdempotencyHeaders {
    /// `max` limits the length of the derived request id.
    pub(super) fn read(headers: &HeaderMap, max: usize) -> Result<Self, ApiError> {
        let retry = match headers.get("idempotency-retry").map(HeaderValue::as_bytes) {
            None | Some(b"false") => false,
            Some(b"true") => true,
            Some(_) => {
                return Err(ApiError::invalid("Idempotency-Retry", "must be true or false", ""));
            }
        };
        // The operation encodes a step key in the same way, but leaves space for the namespace.
        let key = step_key(headers).or(idempotency_id(headers, max)?);
        Ok(Self { key, retry })
    }

    /// Overrides a message's `request_id` and `retry` with the headers that are present.
    pub(super) fn apply(self, request_id: &mut String, retry: &mut bool) {
        if let Some(key) = self.key {
            *request_id = key;
        }
        *retry |= self.retry;
    }
}

/// The id of at most `max` characters for an `Idempotency-Key` (P8.3): the key itself if it is a
/// valid id, else its bytes in hexadecimal, or a 128-bit hash if these do not fit. `None` without a
/// key. Fails if the key is empty or has more than 1,024 bytes.
pub fn idempotency_id(headers: &HeaderMap, max: usize) -> Result<Option<String>, ApiError> {
    let Some(value) = headers.get("idempotency-key") else { return Ok(None) };
    let unquoted = unquote(value.as_bytes());
    let key = unquoted.as_deref().unwrap_or(value.as_bytes());
    if key.is_empty() || key.len() > KEY_BYTES_MAX {
        let detail = format!("the key has {} bytes", key.len());
        return Err(ApiError::invalid(
            "Idempotency-Key",
            detail,
            format!("use 1 to {KEY_BYTES_MAX} bytes"),
        ));
    }
    if let Ok(text) = std::str::from_utf8(key)
        && spec::draft::check_id("Idempotency-Key", text).is_ok()
        && text.len() <= max
        && !is_derived(text)
    {
        return Ok(Some(text.to_owned()));
    }
    Ok(Some(keys::request_id(key, max)))
}

/// The `Idempotency-Key`, if it is that of a durable step.
fn step_key(headers: &HeaderMap) -> Option<String> {
    let value = headers.get("idempotency-key")?.as_bytes();
    let key = unquote(value).unwrap_or_else(|| value.to_vec());
    String::from_utf8(key).ok().filter(|key| keys::is_step_key(key))
}

/// The content of `value` if it is a quoted string (RFC 8941), which the IETF draft prescribes.
fn unquote(value: &[u8]) -> Option<Vec<u8>> {
    let mut rest = value.strip_prefix(b"\"")?.strip_suffix(b"\"")?.iter().copied();
    let mut content = Vec::new();
    while let Some(byte) = rest.next() {
        content.push(match byte {
            b'\\' => rest.next().filter(|escaped| matches!(escaped, b'"' | b'\\'))?,
            b'"' => return None,
            other => other,
        });
    }
    Some(content)
}

/// Whether `text` has the form of an id derived from another key. Such a key is encoded too, so that
/// two keys never have the same id.
fn is_derived(text: &str) -> bool {
    let is_hex = |rest: &str| rest.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    text.strip_prefix(KEY_PREFIX).is_some_and(|rest| rest.len().is_multiple_of(2) && is_hex(rest))
        || text.strip_prefix(HASH_PREFIX).is_some_and(|rest| rest.len() == 32 && is_hex(rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_that_is_a_valid_id_is_used_unchanged() {
        let mut headers = HeaderMap::new();
        headers.insert("idempotency-key", "order-17".parse().expect("a header"));
        assert_eq!(idempotency_id(&headers, 128), Ok(Some("order-17".to_owned())));
        headers.insert("idempotency-key", "a b".parse().expect("a header"));
        assert_eq!(idempotency_id(&headers, 128), Ok(Some("key-612062".to_owned())));
    }

    #[test]
    fn different_keys_get_different_ids() {
        let ids: std::collections::BTreeSet<_> =
            ["a b", "key-612062", "key-6b65792d363132303632", "key-61206", "key-61206Z", "key-"]
                .map(|key| {
                    let mut headers = HeaderMap::new();
                    headers.insert("idempotency-key", key.parse().expect("a header"));
                    idempotency_id(&headers, 128).expect("short enough")
                })
                .into();
        assert_eq!(ids.len(), 6, "{ids:?}");
    }

    fn id_of(key: &str, max: usize) -> Result<String, ApiError> {
        let mut headers = HeaderMap::new();
        headers.insert("idempotency-key", key.parse().expect("a header"));
        idempotency_id(&headers, max).map(|id| id.expect("there is a key"))
    }

    #[test]
    fn quoted_key_equals_the_unquoted_key() {
        let hash = "9f".repeat(32);
        let base64 = format!("{}==", "a+/B".repeat(22));
        for key in ["abc-123", "a b", &hash, &base64] {
            let id = id_of(key, 128).expect(key);
            assert_eq!(id_of(&format!("\"{key}\""), 128), Ok(id));
        }
        assert_eq!(id_of(r#""a\"b\\""#, 128), id_of(r#"a"b\"#, 128));
        assert_ne!(id_of(r#""a"b""#, 128), id_of(r#"a"b"#, 128), "it is not a quoted string");
    }

    #[test]
    fn step_key_is_left_to_the_operation() {
        for text in ["a:1:é b@5", "\"a:1:é b@5\""] {
            let mut headers = HeaderMap::new();
            let value = HeaderValue::from_bytes(text.as_bytes()).expect("a header");
            headers.insert("idempotency-key", value);
            let read = IdempotencyHeaders::read(&headers, 128).expect("it is valid");
            assert_eq!(read.key.as_deref(), Some("a:1:é b@5"));
        }
    }

    #[test]
    fn long_key_is_hashed_to_an_id_of_its_own() {
        let long = "k".repeat(123);
        assert_eq!(id_of(&long, 128).as_ref(), Ok(&long));
        let id = id_of(&long, 122).expect("it is hashed");
        assert!(id.len() <= 122 && spec::draft::check_id("id", &id).is_ok(), "{id}");
        for other in [format!("{long}k"), id.clone()] {
            assert_ne!(id_of(&other, 122).expect("it is hashed"), id);
        }
    }

    #[test]
    fn empty_or_oversized_key_is_refused_by_the_headers_name() {
        for key in ["", "\"\"", &"k".repeat(KEY_BYTES_MAX + 1)] {
            let error = id_of(key, 128).expect_err("it is no key");
            assert_eq!(error.0.errors[0].field, "Idempotency-Key");
        }
    }

    #[test]
    fn retry_header_must_be_true_or_false() {
        let mut headers = HeaderMap::new();
        let marks = |headers: &HeaderMap| {
            IdempotencyHeaders::read(headers, 128).map(|sending| sending.retry)
        };
        assert_eq!(marks(&headers), Ok(false));
        for (word, mark) in [("true", true), ("false", false)] {
            headers.insert("idempotency-retry", word.parse().expect("a header"));
            assert_eq!(marks(&headers), Ok(mark));
        }
        headers.insert("idempotency-retry", "yes".parse().expect("a header"));
        let error = marks(&headers).expect_err("neither");
        assert_eq!(error.0.errors[0].field, "Idempotency-Retry");
    }
}
