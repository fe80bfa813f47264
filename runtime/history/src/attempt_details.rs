//! The JSON in `execution_logs.details`: an attempt's last progress, the delay before its
//! retry, and the class of its error.

use std::fmt::Write as _;

use dtask_core::frame::Progress;
use dtask_core::state::view::{AttemptView, BackoffView, ProgressView};
use dtask_core::time::Timestamp;
use serde::{Deserialize, Serialize};

#[derive(Default, Deserialize, Serialize)]
struct Details {
    #[serde(skip_serializing_if = "Option::is_none")]
    progress: Option<StoredProgress>,
    /// Milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    retry_delay: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    backoff: Option<StoredBackoff>,
    #[serde(default, skip_serializing_if = "str::is_empty")]
    error_class: Box<str>,
}

/// Unix microseconds.
#[derive(Deserialize, Serialize)]
struct StoredBackoff {
    from: i64,
    until: i64,
}

#[derive(Deserialize, Serialize)]
struct StoredProgress {
    percent: u8,
    note: Box<str>,
    /// The text of the handler's JSON value, which no node has parsed.
    data: Box<str>,
    /// Unix microseconds.
    at: i64,
}

/// The column's value, or `None` if the attempt has no details. It is ASCII, so that a note cannot
/// make a database with another encoding reject the attempt's result.
pub(super) fn write(view: &AttemptView) -> Option<String> {
    let has_retry = view.retry_delay_ms.is_some() || view.backoff.is_some();
    if view.progress.is_none() && !has_retry && view.error_class.is_empty() {
        return None;
    }
    let progress = view.progress.as_deref().map(|ProgressView { value, at }| {
        let Progress { percent, note, data } = value.clone();
        StoredProgress { percent, note, data, at: at.as_micros() }
    });
    let details = Details {
        progress,
        retry_delay: view.retry_delay_ms,
        backoff: view
            .backoff
            .map(|it| StoredBackoff { from: it.from.as_micros(), until: it.until.as_micros() }),
        error_class: view.error_class.clone(),
    };
    let mut ascii = String::new();
    for unit in serde_json::to_string(&details).ok()?.encode_utf16() {
        match u8::try_from(unit) {
            Ok(byte) if byte.is_ascii() => ascii.push(byte.into()),
            Ok(_) | Err(_) => write!(ascii, "\\u{unit:04x}").ok()?,
        }
    }
    Some(ascii)
}

/// Sets the fields of `view` that the column holds.
pub(super) fn read(json: &str, view: &mut AttemptView) -> serde_json::Result<()> {
    let Details { progress, retry_delay, backoff, error_class } = serde_json::from_str(json)?;
    (view.retry_delay_ms, view.error_class) = (retry_delay, error_class);
    view.backoff = backoff.map(|it| BackoffView {
        from: Timestamp::from_micros(it.from),
        until: Timestamp::from_micros(it.until),
    });
    view.progress = progress.map(|StoredProgress { percent, note, data, at }| {
        let value = Progress { percent, note, data };
        Box::new(ProgressView { value, at: Timestamp::from_micros(at) })
    });
    Ok(())
}
