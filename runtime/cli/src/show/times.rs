//! Formats times relative to now, or in a schedule's time zone.

use dtask_core::time::Timestamp;
use jiff::tz::{TimeZone, TimeZoneDatabase};

/// A duration below twice a unit uses the next smaller unit: 90s, 47h.
const UNITS: [(&str, i64); 4] = [("d", 86_400), ("h", 3_600), ("m", 60), ("s", 1)];

/// Formats a duration with one unit: `90s`, `17h`, `3d`.
pub(crate) fn span(micros: i64) -> String {
    let seconds = micros.max(0) / 1_000_000;
    let unit = UNITS.iter().find(|(_, size)| seconds >= 2 * size).unwrap_or(&("s", 1));
    format!("{}{}", seconds / unit.1, unit.0)
}

/// Formats a time relative to `now`: `6h ago` or `in 17h`.
pub(crate) fn relative(now: Timestamp, micros: i64) -> String {
    let ahead = micros.saturating_sub(now.as_micros());
    if ahead > 0 {
        format!("in {}", span(ahead))
    } else {
        format!("{} ago", span(ahead.saturating_neg()))
    }
}

/// Formats a time in a zone, as in `2026-03-17 02:30:00 CET`. Empty if this build lacks the zone.
pub(crate) fn local(micros: i64, zone: &str) -> String {
    let stamp = jiff::Timestamp::from_microsecond(micros).ok();
    let shown = stamp.zip(find(zone)).map(|(stamp, zone)| {
        stamp.to_zoned_datetime(zone).strftime("%Y-%m-%d %H:%M:%S %Z").to_string()
    });
    shown.unwrap_or_default()
}

fn find(zone: &str) -> Option<TimeZone> {
    TimeZoneDatabase::bundled().get(zone).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relative_time_uses_one_unit() {
        let now = Timestamp::from_seconds(1_000_000);
        let at = |seconds: i64| (1_000_000 + seconds) * 1_000_000;
        for (seconds, expected) in [
            (0, "0s ago"),
            (-90, "90s ago"),
            (-120, "2m ago"),
            (-6 * 3_600, "6h ago"),
            (17 * 3_600 + 5, "in 17h"),
            (3 * 86_400, "in 3d"),
        ] {
            assert_eq!(relative(now, at(seconds)), expected);
        }
    }

    #[test]
    fn time_is_shown_in_its_zone() {
        let nine = 1_767_603_600_000_000;
        assert_eq!(local(nine, "Europe/Paris"), "2026-01-05 10:00:00 CET");
        assert_eq!(local(nine, "Nowhere/Land"), "");
    }
}
