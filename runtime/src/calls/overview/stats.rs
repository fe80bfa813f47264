//! How much ended, hour by hour: read from sums that the writer keeps, whatever there is in between.

use std::collections::BTreeMap;

use dtask_core::time::Timestamp;
use dtask_proto::v1;

use crate::api::{Fault, when};
use crate::calls::Calls;
use crate::ports::{HourQuery, HourRow};

/// An hour, in microseconds.
const HOUR: i64 = 3_600_000_000;
/// Sums that one answer is made of, and so its rows at most: a year by status, a day by a thousand
/// queues.
const ROWS_MAX: usize = 50_000;

/// Where a row stands: its span's beginning, and what it is apart by.
type Bucket = (i64, Option<Box<str>>, Option<Box<str>>);

impl Calls {
    /// Sums of what ended.
    pub async fn stats(&self, request: v1::GetStatsRequest) -> Result<v1::GetStatsResponse, Fault> {
        let step = request.step.unwrap_or(HOUR / 1_000);
        if step <= 0 || step % (HOUR / 1_000) != 0 {
            let detail = "must be a whole number of hours, because statistics are kept per hour";
            return Err(Fault::invalid(
                "step",
                detail,
                "use 1h, 6h, 24h or another number of hours",
            ));
        }
        let by = |wanted: v1::StatsBy| request.by.contains(&wanted.into());
        let now = when::now().as_micros();
        let from = request.from.unwrap_or_else(|| now.saturating_sub(24 * HOUR));
        let query = HourQuery {
            from: Timestamp::from_micros(from.saturating_sub(from.rem_euclid(HOUR))),
            to: Timestamp::from_micros(request.to.unwrap_or(i64::MAX)),
            by_status: by(v1::StatsBy::Status) || request.by.is_empty(),
            by_queue: by(v1::StatsBy::Queue),
            limit: ROWS_MAX as u32 + 1,
        };
        let (history, mut partial) = self.readable(request.stale).await?;
        let mut hours = match history {
            Some(history) => self.rows(history.hours(query).await, &mut partial),
            None if partial => Vec::new(),
            None => return Err(Fault::no_history()),
        };
        let more = hours.len() > ROWS_MAX;
        hours.truncate(ROWS_MAX);
        Ok(v1::GetStatsResponse { step, rows: rows(hours, step * 1_000), more, partial })
    }
}

/// Hours put together into spans of `step` microseconds.
fn rows(hours: Vec<HourRow>, step: i64) -> Vec<v1::Stats> {
    let mut spans: BTreeMap<Bucket, HourRow> = BTreeMap::new();
    for hour in hours {
        let at = hour.at.as_micros();
        let key = (at.saturating_sub(at.rem_euclid(step)), hour.status, hour.queue);
        let span = spans.entry(key).or_default();
        span.count += hour.count;
        span.wait_ms += hour.wait_ms;
        span.run_ms += hour.run_ms;
        span.run_max_ms = span.run_max_ms.max(hour.run_max_ms);
    }
    // Far below 2^53: exact to the millisecond.
    let seconds = |millis: u64| millis as f64 / 1_000.0;
    let rows = spans.into_iter().map(|((at, status, queue), sums)| v1::Stats {
        at,
        status: status.map(Into::into),
        queue: queue.map(Into::into),
        count: sums.count,
        wait_s: seconds(sums.wait_ms),
        run_s: seconds(sums.run_ms),
        run_s_max: seconds(sums.run_max_ms),
    });
    rows.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hours_are_put_together_from_midnight_on() {
        let hour = |hour: i64, queue: &str, count, run_max_ms| HourRow {
            at: Timestamp::from_micros(hour * HOUR),
            queue: Some(queue.into()),
            count,
            run_ms: 2 * run_max_ms,
            run_max_ms,
            ..HourRow::default()
        };
        let hours = vec![hour(22, "a", 1, 500), hour(23, "a", 2, 300), hour(24, "a", 3, 100)];
        let rows = rows([hours, vec![hour(23, "b", 7, 0)]].concat(), 24 * HOUR);
        let told: Vec<_> = rows
            .iter()
            .map(|row| (row.at / HOUR, row.queue.as_deref(), row.count, row.run_s, row.run_s_max))
            .collect();
        assert_eq!(
            told,
            [
                (0, Some("a"), 3, 1.6, 0.5),
                (0, Some("b"), 7, 0.0, 0.0),
                (24, Some("a"), 3, 0.2, 0.1)
            ]
        );
    }
}
