//! Payloads that are JSON, and yet would be other ones once they were read as values and written again.

use std::collections::BTreeSet;
use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::de::{Deserialize, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::{Value, json};

/// Takes such a payload out, and tells how it is shown instead: by its bytes.
pub(super) fn shown(payload: &mut Bytes) -> Option<Value> {
    let is_odd = serde_json::from_slice::<IgnoredAny>(payload).is_ok()
        && serde_json::from_slice::<Plain>(payload).is_err();
    is_odd.then(|| json!({ "base64": STANDARD.encode(std::mem::take(payload)) }))
}

/// JSON whose numbers and characters exist, in which no key comes twice, and none means something to a
/// reader of JSON or YAML.
struct Plain;

impl<'de> Deserialize<'de> for Plain {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(Self)
    }
}

macro_rules! plain {
    ($($visit:ident($($value:ty)?)),*) => {
        $(fn $visit<E>(self $(, _: $value)?) -> Result<Self, E> { Ok(self) })*
    };
}

impl<'de> Visitor<'de> for Plain {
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
