//! Durations: milliseconds in protobuf, and text such as `1h30m` in JSON.

use std::fmt::Write as _;

use serde::{Deserialize, Deserializer, Serializer, de};

/// Units with their milliseconds, largest first.
const UNITS: [(&str, u64); 6] = [
    ("w", 7 * 24 * 3_600_000),
    ("d", 24 * 3_600_000),
    ("h", 3_600_000),
    ("m", 60_000),
    ("s", 1_000),
    ("ms", 1),
];

/// Writes a duration in hours, minutes, seconds and milliseconds: `1h30m`, `24h`, `1s500ms`.
pub fn format(millis: i64) -> String {
    let mut rest = millis.unsigned_abs();
    let mut text = String::new();
    if millis < 0 {
        text.push('-');
    }
    for (unit, size) in UNITS.into_iter().skip(2) {
        if rest >= size {
            let _ = write!(text, "{}{unit}", rest / size);
            rest %= size;
        }
    }
    if millis == 0 { "0s".to_owned() } else { text }
}

/// Parses whole numbers with units, in any order: `1h30m`, `45s`, `1500ms`, `30d`, `2w`. The error
/// is a message for the user.
pub fn parse(text: &str) -> Result<i64, String> {
    total(text).ok_or_else(|| match text.starts_with('-') {
        true => format!("`{text}` is negative; use a duration of 0s or more, such as 30s"),
        false => format!(
            "`{text}` is not a duration; write whole numbers with units (w d h m s ms) and no spaces, such as 30s or 1h30m"
        ),
    })
}

fn total(text: &str) -> Option<i64> {
    let mut total = 0_u64;
    let mut rest = text;
    while !rest.is_empty() {
        let digits = rest.find(|c: char| !c.is_ascii_digit())?;
        let (number, tail) = rest.split_at(digits);
        let end = tail.find(|c: char| c.is_ascii_digit()).unwrap_or(tail.len());
        let (unit, tail) = tail.split_at(end);
        let (_, size) = UNITS.into_iter().find(|(name, _)| *name == unit)?;
        total = total.checked_add(number.parse::<u64>().ok()?.checked_mul(size)?)?;
        rest = tail;
    }
    if text.is_empty() { None } else { i64::try_from(total).ok() }
}

pub fn serialize<S: Serializer>(millis: &i64, out: S) -> Result<S::Ok, S::Error> {
    out.serialize_str(&format(*millis))
}

pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<i64, D::Error> {
    let DurationText(text) = DurationText::deserialize(from)?;
    parse(&text).map_err(de::Error::custom)
}

/// A duration string. Deserializing another JSON type gives an error with an example.
struct DurationText(String);

impl<'de> Deserialize<'de> for DurationText {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        super::read_text(from, "a duration with its unit, such as \"30s\"").map(Self)
    }
}

/// The mapping of a duration that may be null.
pub mod optional {
    use super::{Deserialize, Deserializer, DurationText, Serializer, de};

    pub fn serialize<S: Serializer>(millis: &Option<i64>, out: S) -> Result<S::Ok, S::Error> {
        match millis {
            Some(millis) => super::serialize(millis, out),
            None => out.serialize_none(),
        }
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<i64>, D::Error> {
        let text = Option::<DurationText>::deserialize(from)?;
        text.map(|DurationText(text)| super::parse(&text).map_err(de::Error::custom)).transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::{format, parse};

    #[test]
    fn durations_round_trip() {
        for millis in [0, 1, 999, 1_000, 1_500, 60_000, 5_400_000, 86_400_000, 2_592_000_000] {
            assert_eq!(parse(&format(millis)), Ok(millis), "{}", format(millis));
        }
        assert_eq!(format(5_400_000), "1h30m");
        assert_eq!(format(86_400_000), "24h");
        assert_eq!(parse("30d"), Ok(2_592_000_000));
    }

    #[test]
    fn numbers_without_units_and_overflows_are_refused() {
        for text in ["", "5", "h", "1x", "1h 30m", "-1s", "99999999999999w", "1.5h"] {
            assert!(parse(text).is_err(), "{text}");
        }
        assert_eq!(
            parse("-5s"),
            Err("`-5s` is negative; use a duration of 0s or more, such as 30s".into())
        );
    }
}
