//! Parses and formats durations and times, and quotes text for JSON and shells.

use alloc::format;
use alloc::string::String;
use core::fmt::Write as _;

use jiff::civil;

use super::error::FieldError;
use super::zone;
use crate::limits::DURATION_MS_MAX;
use crate::time::Timestamp;

/// Units of a duration, largest first, in milliseconds.
const UNITS: [(&str, u64); 6] = [
    ("w", 7 * 24 * 3_600_000),
    ("d", 24 * 3_600_000),
    ("h", 3_600_000),
    ("m", 60_000),
    ("s", 1_000),
    ("ms", 1),
];

/// Parses a duration such as `1h30m` or `250ms`. Each unit can appear once, largest first.
pub fn parse_duration_ms(field: &str, text: &str) -> Result<u64, FieldError> {
    let invalid = |detail: String| {
        let hint = match loose_duration_ms(text) {
            Some(ms) => format!("write {}", format_duration_ms(ms)),
            None => String::from("write a duration like 30s, 1h30m or 250ms"),
        };
        FieldError::invalid(field, detail, hint)
    };
    let shown: String = text.chars().take(32).collect();
    let mut rest = text.trim();
    if rest.is_empty() {
        return Err(invalid(String::from("a duration is missing")));
    }
    if rest.starts_with('-') {
        let hint = "it must be zero or more, such as 30s";
        return Err(FieldError::invalid(field, format!("{shown:?} is negative"), hint));
    }
    let (mut total, mut smaller) = (0_u64, 0_usize);
    while !rest.is_empty() {
        let digits = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
        let (number, after) = rest.split_at(digits);
        let letters = after.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(after.len());
        let (unit, after) = after.split_at(letters);
        if unit.is_empty() && after.starts_with(['.', ',']) {
            return Err(invalid(format!(
                "{shown:?} has a fraction, but only whole numbers are allowed"
            )));
        }
        if unit.is_empty() && after.starts_with(char::is_whitespace) {
            return Err(invalid(format!("{shown:?} contains a space")));
        }
        if number.is_empty() || unit.is_empty() && !after.is_empty() {
            return Err(invalid(format!("{shown:?} is not a duration")));
        }
        if unit.is_empty() {
            return Err(invalid(format!("{shown:?} has a number without a unit")));
        }
        let Some(at) = UNITS.iter().position(|(name, _)| *name == unit) else {
            return Err(invalid(format!("{shown:?} has the unknown unit {unit:?}")));
        };
        if at < smaller {
            return Err(invalid(format!(
                "{shown:?} must list units from largest to smallest, each at most once"
            )));
        }
        smaller = at + 1;
        total = number
            .parse::<u64>()
            .ok()
            .and_then(|number| number.checked_mul(UNITS[at].1))
            .and_then(|span| total.checked_add(span))
            .filter(|total| *total <= DURATION_MS_MAX)
            .ok_or_else(|| {
                let max = format_duration_ms(DURATION_MS_MAX);
                invalid(format!("{shown:?} is longer than the maximum of {max}"))
            })?;
        rest = after;
    }
    Ok(total)
}

/// Reads a duration in another common notation (`1.5h`, `5 minutes`, `PT5M`), for use in a hint.
fn loose_duration_ms(text: &str) -> Option<u64> {
    let span: jiff::Span = text.trim().parse().ok()?;
    let duration = span.to_duration(jiff::SpanRelativeTo::days_are_24_hours()).ok()?;
    u64::try_from(duration.as_millis()).ok().filter(|ms| (1..=DURATION_MS_MAX).contains(ms))
}

/// Formats a duration for [`parse_duration_ms`], from days to milliseconds and without zero parts.
pub fn format_duration_ms(mut ms: u64) -> String {
    if ms == 0 {
        return String::from("0s");
    }
    let mut text = String::new();
    for (unit, size) in &UNITS[1..] {
        if ms >= *size {
            // Writing into a String cannot fail.
            let _ = write!(text, "{}{unit}", ms / size);
            ms %= size;
        }
    }
    text
}

/// Validates an optional duration, which must be between `min` and [`DURATION_MS_MAX`].
pub fn check_duration(
    field: &str,
    ms: Option<i64>,
    default: u64,
    min: u64,
) -> Result<u64, FieldError> {
    let Some(ms) = ms else { return Ok(default) };
    let max = DURATION_MS_MAX;
    let detail = match u64::try_from(ms) {
        Ok(ms) if ms < min => format!("{} is too short", format_duration_ms(ms)),
        Ok(ms) if ms > max => format!("{} is too long", format_duration_ms(ms)),
        Ok(ms) => return Ok(ms),
        Err(_) => format!("{ms} ms is negative"),
    };
    let hint =
        format!("use a duration from {} to {}", format_duration_ms(min), format_duration_ms(max));
    Err(FieldError::invalid(field, detail, hint))
}

/// Parses an RFC 3339 time, whose offset is optional if a zone is given. A local time in the spring
/// gap moves forward by the gap's length, and one in the autumn fold means its first occurrence.
pub fn parse_time(
    field: &str,
    text: &str,
    timezone: Option<&str>,
) -> Result<Timestamp, FieldError> {
    let text = text.trim();
    if let Ok(time) = text.parse::<jiff::Timestamp>() {
        return Ok(Timestamp::from_micros(time.as_microsecond()));
    }
    let shown: String = text.chars().take(40).collect();
    let Ok(civil) = text.parse::<civil::DateTime>() else {
        if is_too_late(text) {
            return Err(out_of_range(field, format!("{shown:?}")));
        }
        return Err(FieldError::invalid(
            field,
            format!("{shown:?} is not a time"),
            "write RFC 3339, like 2026-03-01T09:00:00Z",
        ));
    };
    let Some(timezone) = timezone else {
        return Err(missing_offset(field, text, civil, "set a time zone"));
    };
    let zone = zone::find("timezone", timezone)?;
    let time = zone.to_ambiguous_timestamp(civil).compatible();
    let time = time.map_err(|_| out_of_range(field, format!("{shown:?}")))?;
    Ok(Timestamp::from_micros(time.as_microsecond()))
}

/// Like [`parse_time`], for the end of a period: a date alone includes that whole day.
pub fn parse_end_time(
    field: &str,
    text: &str,
    timezone: Option<&str>,
) -> Result<Timestamp, FieldError> {
    let text = text.trim();
    let date = text.parse::<civil::Date>().ok().filter(|_| !text.contains(['T', 't', ' ']));
    match date.map(|date| (date, date.tomorrow())) {
        Some((date, _)) if timezone.is_none() => {
            Err(missing_offset(field, text, date.at(23, 59, 59, 0), "set a time zone"))
        }
        Some((_, Ok(next))) => Ok(parse_time(field, &format!("{next}"), timezone)?.plus_micros(-1)),
        Some((_, Err(_))) | None => parse_time(field, text, timezone),
    }
}

/// The error for a date or a local time where no zone is known. The hint spells out `civil` with
/// an offset, and ends with `alternative`.
pub fn missing_offset(
    field: &str,
    text: &str,
    civil: civil::DateTime,
    alternative: &str,
) -> FieldError {
    let shown: String = text.chars().take(40).collect();
    let hint = format!("write {civil}Z for UTC or {civil}+02:00 for an offset, or {alternative}");
    FieldError::invalid(field, format!("{shown:?} has no offset from UTC"), hint)
}

/// Whether an unparsable time starts with a year beyond the supported range.
fn is_too_late(text: &str) -> bool {
    let year = text.trim_start_matches('+').split_once('-').map_or("", |(year, _)| year);
    let digits = !year.is_empty() && year.bytes().all(|byte| byte.is_ascii_digit());
    digits && (year.len() > 4 || year == "9999")
}

pub(super) fn out_of_range(field: &str, shown: String) -> FieldError {
    let detail = format!("{shown} is outside the supported date range");
    FieldError::invalid(field, detail, "use a year from 1 to 9998")
}

/// Formats a time as RFC 3339 with the zone's offset, omitting a zero fraction.
pub fn format_time_in(time: Timestamp, zone: &jiff::tz::TimeZone) -> String {
    match jiff::Timestamp::from_microsecond(time.as_micros()) {
        Ok(stamp) => format!("{}", stamp.display_with_offset(zone.to_offset(stamp))),
        Err(_) => format!("{time}"),
    }
}

/// Displays text as a quoted JSON string. This is all the JSON support that `core` needs.
#[derive(Clone, Copy, Debug)]
pub struct JsonString<'a>(pub &'a str);

/// The bytes as text, unless they are not UTF-8 or have control characters other than white space.
pub fn as_plain_text(bytes: &[u8]) -> Option<&str> {
    let is_plain = bytes.iter().all(|byte| *byte >= b' ' || b"\n\r\t".contains(byte));
    core::str::from_utf8(bytes).ok().filter(|_| is_plain)
}

impl core::fmt::Display for JsonString<'_> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        let mut rest = self.0;
        f.write_str("\"")?;
        while let Some(at) = rest.bytes().position(|byte| matches!(byte, ..b' ' | b'"' | b'\\')) {
            f.write_str(&rest[..at])?;
            match rest.as_bytes()[at] {
                b'"' => f.write_str("\\\""),
                b'\\' => f.write_str("\\\\"),
                b'\n' => f.write_str("\\n"),
                b'\r' => f.write_str("\\r"),
                b'\t' => f.write_str("\\t"),
                other => write!(f, "\\u{other:04x}"),
            }?;
            rest = &rest[at + 1..];
        }
        write!(f, "{rest}\"")
    }
}

/// Quotes a word for a POSIX shell. Suggested commands contain names that other users chose.
///
/// Quotes do not keep a program from reading a word that starts with `-` as an option. Use
/// [`shell_operand`] or [`shell_option`] for a name that can, such as that of a queue or a type.
pub fn shell_quote(word: &str) -> String {
    let plain = |c: char| c.is_alphanumeric() || "-_./:=@%+,".contains(c);
    // zsh replaces `=name` by the path of a program.
    match !word.is_empty() && !word.starts_with('=') && word.chars().all(plain) {
        true => word.into(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

/// Quotes the last argument of a command, after `--` if it looks like an option.
pub fn shell_operand(word: &str) -> String {
    format!("{}{}", if word.starts_with('-') { "-- " } else { "" }, shell_quote(word))
}

/// Quotes a long option and its value, joined by `=` if the value looks like an option.
pub fn shell_option(option: &str, value: &str) -> String {
    format!("{option}{}{}", if value.starts_with('-') { '=' } else { ' ' }, shell_quote(value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn durations_parse() {
        for (text, ms) in [
            ("1h30m", 5_400_000),
            ("30s", 30_000),
            ("250ms", 250),
            ("1w2d", 9 * 86_400_000),
            ("90m", 5_400_000),
            ("0s", 0),
            (" 24h ", 86_400_000),
        ] {
            assert_eq!(parse_duration_ms("timeout", text), Ok(ms), "{text}");
        }
    }

    #[test]
    fn invalid_durations_are_refused_with_field_and_hint() {
        for (text, detail) in [
            ("", "a duration is missing"),
            ("30", "\"30\" has a number without a unit"),
            ("1y", "\"1y\" has the unknown unit \"y\""),
            ("1.5h", "\"1.5h\" has a fraction, but only whole numbers are allowed"),
            ("1 h", "\"1 h\" contains a space"),
            ("1h 30m", "\"1h 30m\" contains a space"),
            ("1:30", "\"1:30\" is not a duration"),
            ("-5s", "\"-5s\" is negative"),
            ("5s1h", "\"5s1h\" must list units from largest to smallest, each at most once"),
            ("1s1s", "\"1s1s\" must list units from largest to smallest, each at most once"),
            (
                "99999999999999999999h",
                "\"99999999999999999999h\" is longer than the maximum of 3650d",
            ),
        ] {
            let error = parse_duration_ms("every", text).expect_err(text);
            assert_eq!((error.field.as_str(), error.detail.as_str()), ("every", detail));
            assert!(!error.hint.is_empty());
        }
    }

    #[test]
    fn a_time_without_an_offset_needs_a_zone() {
        let nine = parse_time("at", "2026-03-01T09:00:00+01:00", None).expect("has an offset");
        assert_eq!(alloc::format!("{nine}"), "2026-03-01T08:00:00Z");
        assert_eq!(parse_time("at", "2026-03-01T09:00:00", Some("Europe/Paris")), Ok(nine));
        assert_eq!(parse_time("at", "2026-03-01 09:00", Some("Europe/Paris")), Ok(nine));
        let error = parse_time("at", "2026-03-01T09:00:00", None).expect_err("no offset, no zone");
        assert!(error.hint.contains("time zone"), "{error}");
        let error = parse_time("at", "tomorrow", None).expect_err("not a time");
        assert_eq!(error.detail, "\"tomorrow\" is not a time");
        for late in ["9999-12-31T23:59:59Z", "12026-01-01T00:00:00Z", "9999-12-31T23:00"] {
            let error = parse_time("at", late, Some("America/New_York")).expect_err(late);
            assert_eq!(error.hint, "use a year from 1 to 9998", "{error}");
        }
        let zone = zone::find("timezone", "Europe/Paris").expect("known");
        assert_eq!(format_time_in(nine, &zone), "2026-03-01T09:00:00+01:00");
    }

    #[test]
    fn duration_in_another_notation_gets_its_spelling_as_a_hint() {
        for (text, spelling) in [
            ("1.5h", "1h30m"),
            ("1 h", "1h"),
            ("5 minutes", "5m"),
            ("2days", "2d"),
            ("PT90S", "1m30s"),
        ] {
            let error = parse_duration_ms("every", text).expect_err(text);
            assert_eq!(error.hint, format!("write {spelling}"));
        }
    }

    #[test]
    fn hint_for_a_date_is_a_time_that_is_accepted() {
        let error = parse_time("at", "2026-12-27", None).expect_err("it has no offset");
        assert!(error.hint.starts_with("write 2026-12-27T00:00:00Z "), "{error}");
        let error = parse_end_time("ends_at", "2026-12-27", None).expect_err("it has no offset");
        assert!(error.hint.starts_with("write 2026-12-27T23:59:59Z "), "{error}");
    }

    #[test]
    fn end_date_includes_the_whole_day() {
        for (text, end) in [
            ("2026-12-31", "2026-12-31T22:59:59.999999Z"),
            ("2026-10-25", "2026-10-25T22:59:59.999999Z"),
            ("2026-12-31 00:00", "2026-12-30T23:00:00Z"),
            ("2026-12-31T00:00:00Z", "2026-12-31T00:00:00Z"),
        ] {
            let read = parse_end_time("ends_at", text, Some("Europe/Paris"));
            assert_eq!(read, parse_time("ends_at", end, None), "{text}");
        }
    }

    proptest! {
        #[test]
        fn formatted_duration_round_trips(ms in 0..=DURATION_MS_MAX) {
            prop_assert_eq!(parse_duration_ms("timeout", &format_duration_ms(ms)), Ok(ms));
        }

        #[test]
        fn parsers_never_panic(text in "\\PC{0,24}") {
            let _ = parse_duration_ms("timeout", &text);
            let _ = parse_time("at", &text, Some("Europe/Paris"));
        }
    }
}
