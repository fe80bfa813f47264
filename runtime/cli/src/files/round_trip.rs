//! Detects JSON payloads that would change if they were parsed and written again as JSON or YAML.

use std::collections::BTreeSet;
use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use dtask_proto::v1;
use serde::de::{Deserialize, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::{Value, json};

/// If the payload would not survive a round trip, empties it and returns its base64 form.
pub(super) fn take_if_lossy(payload: &mut Bytes) -> Option<Value> {
    let is_lossy = serde_json::from_slice::<IgnoredAny>(payload).is_ok()
        && (serde_json::from_slice::<LosslessJson>(payload).is_err()
            || !numbers_round_trip(payload));
    is_lossy.then(|| json!({ "base64": STANDARD.encode(std::mem::take(payload)) }))
}

/// Puts each payload that is the JSON text `null` into a task's `values` as base64, because a plain
/// `null` is read as an empty payload. Comparisons still treat the two as equal, so a file without
/// a payload does not change such a task.
pub(super) fn keep_null_payloads(task: &v1::Task, values: &mut Value) {
    let keep = |payload: &Bytes, owner: &mut Value| {
        if payload.trim_ascii() == b"null" {
            owner["payload"] = json!({ "base64": STANDARD.encode(payload) });
        }
    };
    keep(&task.payload, values);
    for (index, step) in task.steps.iter().enumerate() {
        keep(&step.payload, &mut values["steps"][index]);
    }
}

/// Whether every number in the payload survives the 64-bit numbers of the YAML parser.
pub(super) fn numbers_round_trip(payload: &[u8]) -> bool {
    let digits = |number: &str| -> String {
        let digits = number.split(['e', 'E']).next().unwrap_or_default();
        let digits: String = digits.chars().filter(char::is_ascii_digit).collect();
        digits.trim_matches('0').to_owned()
    };
    let text = String::from_utf8_lossy(payload);
    // With escaped quotes removed, every second piece between quotes is a string.
    let bare = text.replace(r"\\", "").replace(r#"\""#, "");
    let numbers = bare.split('"').step_by(2).flat_map(|piece| {
        piece.split(|c: char| !c.is_ascii_digit() && !matches!(c, '.' | '-' | '+' | 'e' | 'E'))
    });
    numbers.filter(|word| word.contains(|c: char| c.is_ascii_digit())).all(|number| {
        let read = serde_json::from_str::<serde_json::Number>(number);
        read.is_ok_and(|read| digits(&read.to_string()) == digits(number))
    })
}

/// Deserializes only from JSON with valid numbers and characters, no duplicate keys, and no key
/// that is special to the JSON or YAML parser.
struct LosslessJson;

impl<'de> Deserialize<'de> for LosslessJson {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(Self)
    }
}

macro_rules! plain {
    ($($visit:ident($($value:ty)?)),*) => {
        $(fn $visit<E>(self $(, _: $value)?) -> Result<Self, E> { Ok(self) })*
    };
}

impl<'de> Visitor<'de> for LosslessJson {
    type Value = Self;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("JSON")
    }

    plain!(
        visit_unit(),
        visit_bool(bool),
        visit_i64(i64),
        visit_u64(u64),
        visit_f64(f64),
        visit_str(&str)
    );

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self, A::Error> {
        while items.next_element::<Self>()?.is_some() {}
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut pairs: A) -> Result<Self, A::Error> {
        let mut keys = BTreeSet::new();
        while let Some((key, Self)) = pairs.next_entry::<String, Self>()? {
            if key == "<<" || key.starts_with("$serde_json") || !keys.insert(key) {
                return Err(A::Error::custom("an odd key"));
            }
        }
        Ok(self)
    }
}
