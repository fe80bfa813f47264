//! Parses the `Retry-After` header of a response (RFC 9110, section 10.2.3).

use std::time::{Duration, SystemTime};

use hyper::HeaderMap;
use hyper::header::{DATE, RETRY_AFTER};

/// How long the server asks the client to wait, or `None` if the header is missing or malformed.
///
/// A date is compared with the response's `Date`, so that the two clocks need not agree. `now` is
/// used if the response has none.
pub fn delay(headers: &HeaderMap, now: SystemTime) -> Option<Duration> {
    let text = |name| Some(headers.get(name)?.to_str().ok()?.trim());
    let date = |name| httpdate::parse_http_date(text(name)?).ok();
    let value = text(RETRY_AFTER)?;
    // The standard has whole seconds only, but some rate limiters send a fraction.
    if value.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
        return Some(Duration::try_from_secs_f64(value.parse().ok()?).unwrap_or(Duration::MAX));
    }
    Some(date(RETRY_AFTER)?.duration_since(date(DATE).unwrap_or(now)).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use hyper::header::HeaderValue;

    use super::*;

    #[test]
    fn seconds_and_all_three_date_formats_are_parsed() {
        // 2023-11-14T22:13:20Z
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(1_700_000_000);
        let seconds = |count| Some(Duration::from_secs(count));
        for (value, date, expected) in [
            ("60", "", seconds(60)),
            ("0", "", seconds(0)),
            ("1.5", "", Some(Duration::from_millis(1_500))),
            ("99999999999999999999999", "", Some(Duration::MAX)),
            ("Tue, 14 Nov 2023 22:14:20 GMT", "", seconds(60)),
            ("Tuesday, 14-Nov-23 22:14:20 GMT", "", seconds(60)),
            ("Tue Nov 14 22:14:20 2023", "", seconds(60)),
            ("Tue, 14 Nov 2023 22:00:00 GMT", "", seconds(0)),
            ("Tue, 14 Nov 2023 22:00:30 GMT", "Tue, 14 Nov 2023 22:00:00 GMT", seconds(30)),
            ("-5", "", None),
            ("soon", "", None),
            ("", "", None),
        ] {
            let headers = [(RETRY_AFTER, value), (DATE, date)];
            let headers = headers.map(|(name, value)| (name, HeaderValue::from_static(value)));
            assert_eq!(delay(&HeaderMap::from_iter(headers), now), expected, "{value}");
        }
    }
}
