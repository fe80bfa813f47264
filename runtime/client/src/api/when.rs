//! Parses the absolute and relative times in queries.

use std::time::{SystemTime, UNIX_EPOCH};

use dtask_core::spec::FieldError;
use dtask_core::spec::text::{missing_offset, parse_duration_ms, parse_time};
use dtask_core::time::Timestamp;

/// Reads this machine's wall clock.
pub fn now() -> Timestamp {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp::from_micros(i64::try_from(since.as_micros()).unwrap_or(i64::MAX))
}

/// Parses `now`, a time such as `2026-01-05T09:00:00Z`, or an offset from `now` such as `-12h` or
/// `+12h`. A leading space counts as a plus sign, which a query string decodes to a space.
pub fn parse_query_time(field: &str, text: &str, now: Timestamp) -> Result<Timestamp, FieldError> {
    let (sign, span) = match (text.strip_prefix('-'), text.strip_prefix(['+', ' '])) {
        (Some(span), _) => (-1_000, span),
        (None, Some(span)) => (1_000, span),
        (None, None) if text == "now" => return Ok(now),
        (None, None) => return absolute(field, text),
    };
    let millis = i64::try_from(parse_duration_ms(field, span)?).unwrap_or(i64::MAX);
    Ok(now.plus_micros(millis.saturating_mul(sign)))
}

/// Reads a time with an offset. Queries have no time zone, so the hints do not offer one.
fn absolute(field: &str, text: &str) -> Result<Timestamp, FieldError> {
    let text = text.trim();
    parse_time(field, text, None).map_err(|error| {
        if parse_duration_ms(field, text).is_ok() {
            let hint =
                format!("use -{text} for a time in the past, or +{text} for a time in the future");
            return FieldError { hint, ..error };
        }
        match text.parse() {
            Ok(civil) if parse_time(field, text, Some("UTC")).is_ok() => {
                missing_offset(field, text, civil, "a relative time such as -24h")
            }
            Ok(_) | Err(_) => error,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_time_is_absolute_or_relative() {
        let now = Timestamp::from_seconds(1_767_603_600);
        let nine = parse_query_time("from", "2026-01-05T09:00:00Z", now).expect("a time");
        assert_eq!((nine, parse_query_time("from", "now", now)), (now, Ok(now)));
        let earlier = parse_query_time("from", "-1h30m", now).expect("a span");
        assert_eq!(earlier, Timestamp::from_seconds(1_767_603_600 - 5_400));
        for ahead in ["+30m", " 30m"] {
            let later = parse_query_time("to", ahead, now).expect("a span");
            assert_eq!(later, Timestamp::from_seconds(1_767_603_600 + 1_800));
        }
        for wrong in ["12h", "-", "yesterday", "--1h"] {
            assert_eq!(parse_query_time("from", wrong, now).expect_err(wrong).field, "from");
        }
    }

    #[test]
    fn hints_offer_only_forms_that_a_query_accepts() {
        for (wrong, right) in [("2026-12-22", "2026-12-22T00:00:00Z"), ("12h", "-12h")] {
            let hint = parse_query_time("from", wrong, now()).expect_err(wrong).hint;
            assert!(hint.contains(right) && !hint.contains("time zone"), "{hint}");
            assert!(parse_query_time("from", right, now()).is_ok());
        }
    }
}
