//! Microseconds since the epoch as RFC 3339 in UTC.

use std::fmt;

use serde::{Deserialize, Deserializer, Serializer, de};

/// Writes a moment: `2026-01-05T01:30:00Z`, with a fraction only where there is one. One outside the
/// calendar is written as its nearest end: a list with such a row is still a list.
pub fn format(micros: i64) -> String {
    let end = if micros < 0 { jiff::Timestamp::MIN } else { jiff::Timestamp::MAX };
    jiff::Timestamp::from_microsecond(micros).unwrap_or(end).to_string()
}

/// Reads RFC 3339 with an offset.
///
/// # Errors
/// One sentence with the remedy.
pub fn parse(text: &str) -> Result<i64, String> {
    let moment: jiff::Timestamp = text.parse().map_err(|_| match is_too_late(text) {
        true => format!("`{text}` is out of range; use a year from 1 to 9998"),
        false => format!(
            "`{text}` is not an RFC 3339 time with a UTC offset, such as 2026-01-05T09:00:00Z or \
             2026-01-05T09:00:00+01:00"
        ),
    })?;
    Ok(moment.as_microsecond())
}

/// Whether a text that is no moment begins with a year that the calendar does not have.
fn is_too_late(text: &str) -> bool {
    let year = text.trim_start_matches('+').split_once('-').map_or("", |(year, _)| year);
    let digits = !year.is_empty() && year.bytes().all(|byte| byte.is_ascii_digit());
    digits && (year.len() > 4 || year == "9999")
}

/// For serde.
///
/// # Errors
/// None of our own.
pub fn serialize<S: Serializer>(micros: &i64, out: S) -> Result<S::Ok, S::Error> {
    out.serialize_str(&format(*micros))
}

/// For serde.
///
/// # Errors
/// Not a string, or not RFC 3339 with an offset.
pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<i64, D::Error> {
    let Text(text) = Text::deserialize(from)?;
    parse(&text).map_err(de::Error::custom)
}

/// What a deserializer is told when a moment is wanted: one of queries also takes `-12h`.
pub const NAME: &str = "dtask.v1.Moment";

/// What belongs there.
const EXPECTED: &str = "a time, such as \"2026-01-05T09:00:00Z\"";

/// The text of a moment.
struct Text(String);

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Inside;
        impl<'de> de::Visitor<'de> for Inside {
            type Value = Text;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(EXPECTED)
            }

            fn visit_newtype_struct<D: Deserializer<'de>>(self, from: D) -> Result<Text, D::Error> {
                super::read_text(from, EXPECTED).map(Text)
            }
        }
        from.deserialize_newtype_struct(NAME, Inside)
    }
}

/// The same for a moment that may be absent: null.
pub mod optional {
    use super::{Deserialize, Deserializer, Serializer, Text, de};

    /// For serde.
    ///
    /// # Errors
    /// As for a moment.
    pub fn serialize<S: Serializer>(micros: &Option<i64>, out: S) -> Result<S::Ok, S::Error> {
        match micros {
            Some(micros) => super::serialize(micros, out),
            None => out.serialize_none(),
        }
    }

    /// For serde.
    ///
    /// # Errors
    /// As for a moment.
    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<i64>, D::Error> {
        let text = Option::<Text>::deserialize(from)?;
        text.map(|Text(text)| super::parse(&text).map_err(de::Error::custom)).transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::{format, parse};

    #[test]
    fn every_number_is_written_as_some_moment() {
        assert_eq!(format(0), "1970-01-01T00:00:00Z");
        for micros in [i64::MIN, i64::MAX] {
            let end = parse(&format(micros)).expect("what is written is read");
            assert_eq!(end < 0, micros < 0);
        }
    }

    #[test]
    fn a_year_beyond_the_calendar_is_told_as_one() {
        for text in ["9999-12-31T23:59:59Z", "10000-01-01T00:00:00Z", "+12026-01-05T09:00:00Z"] {
            let told = parse(text).expect_err(text);
            assert!(told.contains("use a year from 1 to 9998"), "{told}");
        }
        assert!(
            parse("2026-13-01T00:00:00Z").is_err_and(|told| told.contains("not an RFC 3339 time"))
        );
    }
}
