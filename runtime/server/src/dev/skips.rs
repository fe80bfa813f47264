//! `dtask dev --clock`: each line on stdin moves the calendar, and is answered on stdout.

use std::time::Duration;

use dtask_core::spec::FieldError;
use dtask_core::spec::text::{parse_duration_ms, parse_time};
use dtask_core::time::Timestamp;
use tokio::sync::mpsc;

use super::say;
use crate::serve::skipping::Calendar;

/// Returns when stdin ends: the test that has started this process is over.
pub(super) async fn obey(calendar: &Calendar) {
    let (read, mut lines) = mpsc::channel(1);
    // Not one of the runtime's threads: nothing can end its read, and nobody is to wait for it.
    std::thread::spawn(move || {
        std::io::stdin().lines().map_while(Result::ok).try_for_each(|line| read.blocking_send(line))
    });
    while let Some(line) = lines.recv().await {
        match goal(line.trim(), calendar.now()) {
            Ok(moment) if calendar.go_to(moment).await.is_err() => return,
            Ok(_) => say(&format!("clock {}", calendar.now())),
            Err(wrong) => say(&format!("clock error: {}; {}", wrong.detail, wrong.hint)),
        }
    }
}

/// A moment, or a duration from now.
fn goal(line: &str, now: Timestamp) -> Result<Timestamp, FieldError> {
    if line.contains(':') {
        return parse_time("clock", line, None);
    }
    Ok(now + Duration::from_millis(parse_duration_ms("clock", line)?))
}
