//! Payloads and results in JSON. Valid JSON is embedded byte for byte. Other bytes, and JSON that
//! is nested too deeply, become `{"base64": "…"}`. An empty value is null.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::ser::SerializeMap as _;
use serde::{Deserialize, Deserializer, Serialize as _, Serializer, de};
use serde_json::value::RawValue;

/// The key of the object that wraps non-JSON bytes.
const BASE64: &str = "base64";
/// The maximum nesting depth of embedded JSON. Many parsers allow 128 levels, including the
/// response around the payload, and others overflow their stack.
const DEPTH_MAX: usize = 100;

/// Serializes a payload. It works only with serde_json.
pub fn serialize<S: Serializer>(bytes: &Bytes, out: S) -> Result<S::Ok, S::Error> {
    if bytes.is_empty() {
        return out.serialize_none();
    }
    match serde_json::from_slice::<&RawValue>(bytes) {
        // An object that looks like the base64 wrapper is wrapped too, so that it round-trips.
        Ok(raw) if escaped(raw.get()).is_none() && nesting_depth(raw.get()) <= DEPTH_MAX => {
            raw.serialize(out)
        }
        Ok(_) | Err(_) => {
            let mut map = out.serialize_map(Some(1))?;
            map.serialize_entry(BASE64, &STANDARD.encode(bytes))?;
            map.end()
        }
    }
}

/// Deserializes a payload. It works only with serde_json, and fails on invalid base64.
pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Bytes, D::Error> {
    let raw = Box::<RawValue>::deserialize(from)?;
    match (raw.get(), escaped(raw.get())) {
        ("null", _) => Ok(Bytes::new()),
        (_, Some(text)) => STANDARD
            .decode(text)
            .map(Bytes::from)
            .map_err(|_| de::Error::custom("the `base64` field does not contain valid base64")),
        (json, None) => Ok(Bytes::copy_from_slice(json.as_bytes())),
    }
}

/// The maximum nesting depth of arrays and objects in a JSON text.
pub fn nesting_depth(json: &str) -> usize {
    let (mut level, mut deepest) = (0_usize, 0);
    let (mut quoted, mut escaped) = (false, false);
    for byte in json.bytes() {
        match byte {
            _ if escaped => escaped = false,
            b'\\' => escaped = true,
            b'"' => quoted = !quoted,
            b'[' | b'{' if !quoted => level += 1,
            b']' | b'}' if !quoted => level = level.saturating_sub(1),
            _ => {}
        }
        deepest = deepest.max(level);
    }
    deepest
}

/// Returns TEXT if `json` is `{"base64": TEXT}`.
fn escaped(json: &str) -> Option<String> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Escape {
        base64: String,
    }
    if !json.starts_with('{') || json.len() < BASE64.len() {
        return None;
    }
    serde_json::from_str::<Escape>(json).ok().map(|escape| escape.base64)
}
