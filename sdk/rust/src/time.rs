//! Converts between the standard library's times and those of the API.

use std::time::{Duration, SystemTime};

use dtask_core::time::Timestamp;

const EPOCH: Timestamp = Timestamp::from_micros(0);

pub(crate) fn system_time(time: Timestamp) -> SystemTime {
    SystemTime::UNIX_EPOCH + time.since(EPOCH) - EPOCH.since(time)
}

pub(crate) fn from_micros(micros: i64) -> SystemTime {
    system_time(Timestamp::from_micros(micros))
}

pub(crate) fn timestamp(time: SystemTime) -> Timestamp {
    let micros = |span: Duration| i64::try_from(span.as_micros()).unwrap_or(i64::MAX);
    Timestamp::from_micros(match time.duration_since(SystemTime::UNIX_EPOCH) {
        Ok(after) => micros(after),
        Err(before) => -micros(before.duration()),
    })
}

pub(crate) fn from_millis(millis: i64) -> Duration {
    Duration::from_millis(u64::try_from(millis).unwrap_or(0))
}

/// Formats a duration as the JSON API expects it.
pub(crate) fn duration_text(span: Duration) -> String {
    format!("{}ms", span.as_millis())
}
