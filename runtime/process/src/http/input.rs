//! What a request says: its body as a message of the schema, its path, and its headers.

use axum::body::Body;
use axum::extract::FromRequestParts;
use axum::http::header::IF_MATCH;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue};
use dtask_core::spec;
use dtask_runtime::api::{Fault, Reason, json};
use dtask_runtime::cause::cause;
use futures_util::StreamExt as _;
use serde::de::DeserializeOwned;
use tonic::Code;

use super::edge::Problem;
pub use super::query::{Pairs, query};

/// What a route takes for its body.
#[derive(Clone, Copy, Debug)]
pub(super) struct Wanted {
    /// At most so many bytes.
    pub(super) max: usize,
    /// The reason that a larger one is refused for.
    pub(super) too_large: Reason,
    /// What to do for whoever sends a list: read as a message it would give its fields by their places.
    pub(super) for_a_list: &'static str,
}

/// Reads a JSON body; an empty one is the empty message.
///
/// # Errors
/// A body that is too large, not whole, or no such message.
pub(super) async fn message<T: DeserializeOwned>(body: Body, wanted: Wanted) -> Result<T, Fault> {
    json::read(&text(body, wanted).await?)
}

/// The text of a JSON body that is no list; an empty one is the empty object.
///
/// # Errors
/// A body that is too large or not whole.
pub(super) async fn text(body: Body, wanted: Wanted) -> Result<Vec<u8>, Fault> {
    let body = bytes(body, wanted).await?;
    match body.trim_ascii_start().first() {
        None => Ok(b"{}".to_vec()),
        Some(b'[') => {
            Err(Fault::invalid("body", "a list where an object belongs", wanted.for_a_list))
        }
        Some(_) => Ok(body),
    }
}

async fn bytes(body: Body, wanted: Wanted) -> Result<Vec<u8>, Fault> {
    let (mut pieces, mut whole) = (body.into_data_stream(), Vec::new());
    while let Some(piece) = pieces.next().await {
        let piece = piece.map_err(|error| {
            let detail = format!("the body did not arrive whole: {}", cause(&error));
            Fault::new(Code::InvalidArgument, Reason::JsonInvalid, detail)
        })?;
        if whole.len() + piece.len() > wanted.max {
            let detail = format!("the body has more than {} bytes", wanted.max);
            return Err(Fault::new(Code::InvalidArgument, wanted.too_large, detail));
        }
        whole.extend_from_slice(&piece);
    }
    Ok(whole)
}

/// The words of a request's path; what is no text is refused as everything else is.
pub(super) struct Path<T>(pub(super) T);

impl<S: Send + Sync, T: DeserializeOwned + Send> FromRequestParts<S> for Path<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        match axum::extract::Path::from_request_parts(parts, state).await {
            Ok(axum::extract::Path(words)) => Ok(Self(words)),
            Err(wrong) => Err(Problem(Fault::invalid("path", wrong.body_text(), ""))),
        }
    }
}

/// Puts the path's word where a body may repeat it.
///
/// # Errors
/// The body names another.
pub(super) fn of_path(field: &str, said: &mut String, word: String) -> Result<(), Fault> {
    if said.is_empty() || *said == word {
        *said = word;
        return Ok(());
    }
    let detail = format!("the path names {word:?}, and the body {said:?}");
    Err(Fault::invalid(field, detail, "leave it out of the body"))
}

/// What `If-Match` names: a task's `ETag`, as it came. `*` is any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Tag {
    pub(super) incarnation: Option<u64>,
    pub(super) revision: Option<u32>,
}

/// Reads `If-Match`. A proxy that compresses marks a tag as weak: it is the same one.
///
/// # Errors
/// What is no task's `ETag`.
pub(super) fn if_match(headers: &HeaderMap) -> Result<Tag, Fault> {
    let Some(tag) = headers.get(IF_MATCH) else { return Ok(Tag::default()) };
    let tag = tag.to_str().unwrap_or_default().trim();
    if tag == "*" {
        return Ok(Tag::default());
    }
    let bare = tag.strip_prefix("W/").unwrap_or(tag).trim_matches('"');
    let (incarnation, revision) = match bare.split_once('.') {
        Some((incarnation, revision)) => (incarnation.parse().map(Some), revision),
        None => (Ok(None), bare),
    };
    match (incarnation, revision.parse()) {
        (Ok(incarnation), Ok(revision)) => Ok(Tag { incarnation, revision: Some(revision) }),
        (Err(_), _) | (_, Err(_)) => {
            let hint = "send the ETag of the task's last answer, such as \"17.3\"";
            Err(Fault::invalid("If-Match", "it is no ETag of a task", hint))
        }
    }
}

/// What the headers of a request that changes something say of its sending.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Sending {
    /// The id of `Idempotency-Key`.
    pub(super) key: Option<String>,
    /// `Idempotency-Retry: true`: it was sent before, and what became of it is not known (P8.2).
    pub(super) retry: bool,
}

impl Sending {
    /// Reads the headers; the key's id has at most `max` characters.
    ///
    /// # Errors
    /// A key that cannot be an id of that length; a mark that is neither true nor false.
    pub(super) fn read(headers: &HeaderMap, max: usize) -> Result<Self, Fault> {
        let retry = match headers.get("idempotency-retry").map(HeaderValue::as_bytes) {
            None | Some(b"false") => false,
            Some(b"true") => true,
            Some(_) => {
                return Err(Fault::invalid("Idempotency-Retry", "is neither true nor false", ""));
            }
        };
        Ok(Self { key: idempotency_id(headers, max)?, retry })
    }

    /// Puts what the headers say over what the message says.
    pub(super) fn mark(self, request_id: &mut String, retry: &mut bool) {
        if let Some(key) = self.key {
            *request_id = key;
        }
        *retry |= self.retry;
    }
}

/// The id of at most `max` characters that an `Idempotency-Key` stands for (P8.3): itself when it
/// can be an id, else a name made of its bytes. `None` without a key.
///
/// # Errors
/// A key that is longer than an id may be and has no place in the table.
pub fn idempotency_id(headers: &HeaderMap, max: usize) -> Result<Option<String>, Fault> {
    let Some(key) = headers.get("idempotency-key") else { return Ok(None) };
    let key = key.as_bytes();
    if let Ok(text) = std::str::from_utf8(key)
        && spec::draft::check_id("Idempotency-Key", text).is_ok()
        && text.len() <= max
        && !is_in_hex(text)
    {
        return Ok(Some(text.to_owned()));
    }
    // Two characters a byte and the prefix still fit an id.
    let bytes = (max - KEY_PREFIX.len()) / 2;
    if key.is_empty() || key.len() > bytes {
        let detail = format!("the key has {} bytes", key.len());
        let hint = format!("1 to {bytes} bytes, or up to {max} characters that can be a task's id");
        return Err(Fault::invalid("Idempotency-Key", detail, hint));
    }
    let mut id = KEY_PREFIX.to_owned();
    for byte in key {
        id.push_str(&format!("{byte:02x}"));
    }
    Ok(Some(id))
}

const KEY_PREFIX: &str = "key-";

/// Whether it is the id of another key. It goes the same way, so that two keys are never one id.
fn is_in_hex(text: &str) -> bool {
    let hex = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    text.strip_prefix(KEY_PREFIX)
        .is_some_and(|rest| rest.len().is_multiple_of(2) && rest.bytes().all(hex))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_that_can_be_an_id_is_the_id() {
        let mut headers = HeaderMap::new();
        headers.insert("idempotency-key", "order-17".parse().expect("a header"));
        assert_eq!(idempotency_id(&headers, 128), Ok(Some("order-17".to_owned())));
        headers.insert("idempotency-key", "a b".parse().expect("a header"));
        assert_eq!(idempotency_id(&headers, 128), Ok(Some("key-612062".to_owned())));
    }

    #[test]
    fn two_keys_are_never_one_id() {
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

    #[test]
    fn key_that_does_not_fit_is_refused_by_the_headers_name() {
        let mut headers = HeaderMap::new();
        headers.insert("idempotency-key", "k".repeat(123).parse().expect("a header"));
        assert!(idempotency_id(&headers, 128).is_ok());
        let fault = idempotency_id(&headers, 122).expect_err("no room for it");
        assert_eq!(fault.0.errors[0].field, "Idempotency-Key");
    }

    #[test]
    fn a_task_is_matched_by_its_revision() {
        let mut headers = HeaderMap::new();
        assert_eq!(if_match(&headers), Ok(Tag::default()));
        let seen = |incarnation, revision| Tag { incarnation, revision };
        let both = seen(Some(17), Some(3));
        let tags = [("\"17.3\"", both), ("W/\"17.3\"", both), ("3", seen(None, Some(3)))];
        for (tag, seen) in tags.into_iter().chain([("*", Tag::default())]) {
            headers.insert(IF_MATCH, tag.parse().expect("a header"));
            assert_eq!(if_match(&headers), Ok(seen), "{tag}");
        }
        headers.insert(IF_MATCH, "\"ours\"".parse().expect("a header"));
        assert_eq!(if_match(&headers).expect_err("no tag").0.errors[0].field, "If-Match");
    }

    #[test]
    fn mark_of_a_repeat_is_true_or_false() {
        let mut headers = HeaderMap::new();
        let marks = |headers: &HeaderMap| Sending::read(headers, 128).map(|sending| sending.retry);
        assert_eq!(marks(&headers), Ok(false));
        for (word, mark) in [("true", true), ("false", false)] {
            headers.insert("idempotency-retry", word.parse().expect("a header"));
            assert_eq!(marks(&headers), Ok(mark));
        }
        headers.insert("idempotency-retry", "yes".parse().expect("a header"));
        let fault = marks(&headers).expect_err("neither");
        assert_eq!(fault.0.errors[0].field, "Idempotency-Retry");
    }
}
