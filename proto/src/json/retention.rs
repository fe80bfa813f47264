//! Retention periods in JSON: a duration, or `forever`.

/// The number that stands for `forever`.
pub const FOREVER: i64 = -1;

pub fn format(millis: i64) -> String {
    if millis == FOREVER { "forever".to_owned() } else { super::duration::format(millis) }
}

/// The serde mapping of a retention that may be null.
pub mod optional {
    use serde::{Deserialize, Deserializer, Serializer, de};

    use crate::json::{duration, read_text};

    struct Text(String);

    impl<'de> Deserialize<'de> for Text {
        fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
            read_text(from, "a duration with its unit, such as \"30d\", or \"forever\"").map(Self)
        }
    }

    pub fn serialize<S: Serializer>(millis: &Option<i64>, out: S) -> Result<S::Ok, S::Error> {
        match millis {
            Some(millis) => out.serialize_str(&super::format(*millis)),
            None => out.serialize_none(),
        }
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<i64>, D::Error> {
        let parse = |Text(text)| match text.as_str() {
            "forever" => Ok(super::FOREVER),
            text => duration::parse(text).map_err(de::Error::custom),
        };
        Option::<Text>::deserialize(from)?.map(parse).transpose()
    }
}
