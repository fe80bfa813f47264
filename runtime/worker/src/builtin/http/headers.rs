//! The headers that the worker adds to a request: the attempt's metadata, an idempotency key and a
//! Standard Webhooks signature.

use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine as _};
use dtask_client::api::when;
use dtask_core::frame::Assignment;
use hyper::HeaderMap;
use hyper::header::HeaderName;
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};
use ring::{digest, hmac};

use crate::builtin::environment::{task_env, trace_headers};

/// The shortest secret that Standard Webhooks allows.
const SECRET_BYTES_MIN: usize = 24;

/// Parses signing secrets, one per line, in base64 and with an optional `whsec_` prefix.
pub(super) fn parse_signing_keys(text: &str) -> Result<Vec<hmac::Key>, String> {
    let keys = text.split_whitespace().map(|word| {
        let secret = BASE64_STANDARD.decode(word.strip_prefix("whsec_").unwrap_or(word)).ok()?;
        (secret.len() >= SECRET_BYTES_MIN).then(|| hmac::Key::new(hmac::HMAC_SHA256, &secret))
    });
    keys.collect::<Option<Vec<_>>>().filter(|keys| !keys.is_empty()).ok_or_else(|| {
        format!(
            "each line must be a base64-encoded secret of at least {SECRET_BYTES_MIN} bytes; \
             generate one with `openssl rand -base64 32`"
        )
    })
}

pub(super) fn worker_headers(
    assignment: &Assignment,
    body: &[u8],
    keys: &[hmac::Key],
) -> HeaderMap {
    let mut headers = HeaderMap::new();
    let mut set = |name: &str, value: &[u8]| {
        if let (Ok(name), Ok(value)) = (name.parse::<HeaderName>(), escape(value).parse()) {
            headers.insert(name, value);
        }
    };
    set("user-agent", concat!("dtask/", env!("CARGO_PKG_VERSION")).as_bytes());
    for (name, value) in task_env(assignment).filter(|(_, value)| !value.is_empty()) {
        set(&name.replace('_', "-"), value.as_encoded_bytes());
    }
    let Assignment { task_id, run, step, scheduled_for, .. } = assignment;
    // The requests of a durable run differ in their journals, and only an identical one is a repeat.
    let step = if assignment.journal.is_some() { &short_hash(body) } else { &**step };
    // The fire time distinguishes this task from an earlier one with the same id.
    let (colon, due) = (if step.is_empty() { "" } else { ":" }, scheduled_for.as_micros());
    let key = format!("{task_id}:{run}{colon}{step}@{due}");
    // Not quoted: a change would defeat deduplication of retries across an upgrade (decision 24).
    set("idempotency-key", key.as_bytes());
    if !keys.is_empty() {
        // The key is hashed because a dot in an id would make the signed text ambiguous.
        let id = format!("msg_{}", short_hash(key.as_bytes()));
        let second = (when::now().as_micros() / 1_000_000).to_string();
        set("webhook-signature", signature(keys, &id, &second, body).as_bytes());
        set("webhook-id", id.as_bytes());
        set("webhook-timestamp", second.as_bytes());
    }
    // These are printable already, and must not be percent-encoded.
    for (name, value) in trace_headers(assignment) {
        if let Ok(value) = value.parse() {
            headers.insert(name, value);
        }
    }
    headers
}

fn short_hash(data: &[u8]) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(&digest::digest(&digest::SHA256, data).as_ref()[..18])
}

fn signature(keys: &[hmac::Key], id: &str, second: &str, body: &[u8]) -> String {
    let signed = [id.as_bytes(), second.as_bytes(), body].join(&b'.');
    let each = keys.iter().map(|key| BASE64_STANDARD.encode(hmac::sign(key, &signed)));
    each.map(|tag| format!("v1,{tag}")).collect::<Vec<_>>().join(" ")
}

/// Percent-encodes `%` and unprintable or non-ASCII bytes, which task names may contain.
fn escape(value: &[u8]) -> String {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
    percent_encode(value, ESCAPED).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signature_matches_the_standard_webhooks_example() {
        let keys =
            parse_signing_keys("whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw\n").expect("24 bytes");
        let body = br#"{"test": 2432232314}"#;
        assert_eq!(
            signature(&keys, "msg_p5jXN8AQM9LWM0D4loKWxJek", "1614265330", body),
            "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="
        );
        assert!(parse_signing_keys("c2hvcnQ=").is_err() && parse_signing_keys("\n").is_err());
    }
}
