//! Timestamps: microseconds since the Unix epoch in protobuf, and RFC 3339 in UTC in JSON.

use std::fmt;

use serde::{Deserialize, Deserializer, Serializer, de};

/// Formats a timestamp as `2026-01-05T01:30:00Z`, with a fraction only if it is nonzero. An
/// out-of-range value is clamped, so that one bad row cannot fail a whole list.
pub fn format(micros: i64) -> String {
    let end = if micros < 0 { jiff::Timestamp::MIN } else { jiff::Timestamp::MAX };
    jiff::Timestamp::from_microsecond(micros).unwrap_or(end).to_string()
}

/// Parses an RFC 3339 time with a UTC offset. The error is a message for the user.
pub fn parse(text: &str) -> Result<i64, String> {
    let time: jiff::Timestamp = text.parse().map_err(|_| match is_too_late(text) {
        true => format!("`{text}` is out of range; use a year from 1 to 9998"),
        false => format!(
            "`{text}` is not an RFC 3339 time with a UTC offset, such as 2026-01-05T09:00:00Z or \
             2026-01-05T09:00:00+01:00"
        ),
    })?;
    Ok(time.as_microsecond())
}

/// Whether unparsable text starts with a year after 9998.
fn is_too_late(text: &str) -> bool {
    let year = text.trim_start_matches('+').split_once('-').map_or("", |(year, _)| year);
    let digits = !year.is_empty() && year.bytes().all(|byte| byte.is_ascii_digit());
    digits && (year.len() > 4 || year == "9999")
}

pub fn serialize<S: Serializer>(micros: &i64, out: S) -> Result<S::Ok, S::Error> {
    out.serialize_str(&format(*micros))
}

pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<i64, D::Error> {
    let TimestampText(text) = TimestampText::deserialize(from)?;
    parse(&text).map_err(de::Error::custom)
}

/// The newtype name that marks a timestamp field, so that the query-string deserializer can also
/// accept relative times such as `-12h`.
pub const NAME: &str = "dtask.v1.Moment";

const EXPECTED: &str = "a time, such as \"2026-01-05T09:00:00Z\"";

/// A timestamp string, deserialized as a newtype called [`NAME`].
struct TimestampText(String);

impl<'de> Deserialize<'de> for TimestampText {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Inside;
        impl<'de> de::Visitor<'de> for Inside {
            type Value = TimestampText;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(EXPECTED)
            }

            fn visit_newtype_struct<D: Deserializer<'de>>(
                self,
                from: D,
            ) -> Result<TimestampText, D::Error> {
                super::read_text(from, EXPECTED).map(TimestampText)
            }
        }
        from.deserialize_newtype_struct(NAME, Inside)
    }
}

/// The mapping of a timestamp that may be null.
pub mod optional {
    use super::{Deserialize, Deserializer, Serializer, TimestampText, de};

    pub fn serialize<S: Serializer>(micros: &Option<i64>, out: S) -> Result<S::Ok, S::Error> {
        match micros {
            Some(micros) => super::serialize(micros, out),
            None => out.serialize_none(),
        }
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<i64>, D::Error> {
        let text = Option::<TimestampText>::deserialize(from)?;
        text.map(|TimestampText(text)| super::parse(&text).map_err(de::Error::custom)).transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::{format, parse};

    #[test]
    fn out_of_range_timestamps_are_clamped() {
        assert_eq!(format(0), "1970-01-01T00:00:00Z");
        for micros in [i64::MIN, i64::MAX] {
            let end = parse(&format(micros)).expect("a formatted time parses");
            assert_eq!(end < 0, micros < 0);
        }
    }

    #[test]
    fn year_out_of_range_has_its_own_error() {
        for text in ["9999-12-31T23:59:59Z", "10000-01-01T00:00:00Z", "+12026-01-05T09:00:00Z"] {
            let message = parse(text).expect_err(text);
            assert!(message.contains("use a year from 1 to 9998"), "{message}");
        }
        assert!(
            parse("2026-13-01T00:00:00Z")
                .is_err_and(|message| message.contains("not an RFC 3339 time"))
        );
    }
}
