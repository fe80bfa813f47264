//! Statistics over time. They come from sums that the history writer keeps by minute and by hour, so
//! their cost does not depend on the number of attempts.

use std::collections::BTreeMap;

use dtask_client::api::{ApiError, when};
use dtask_core::time::Timestamp;
use dtask_history::read::{MINUTES_KEPT, StatsQuery, StatsRow, WaitCount};
use dtask_proto::v1;
use futures_util::future::try_join;

use crate::service::Api;

/// One minute in microseconds.
const MINUTE: i64 = 60_000_000;
/// One hour in microseconds.
const HOUR: i64 = 3_600_000_000;
/// The most rows that one request reads, enough for a year of hourly rows with 5 statuses.
const ROWS_MAX: usize = 50_000;
/// The most bins of histograms that one request reads.
const BINS_MAX: usize = 200_000;
/// The most entries of histograms in one response, including the empty ones. Each has about 1 byte.
const ENTRIES_MAX: usize = 500_000;

/// The key of a response row: its start time, and its status and queue if it is grouped by them.
type Bucket = (i64, Option<Box<str>>, Option<Box<str>>);

impl Api {
    /// Returns the statistics of finished attempts and skipped runs.
    pub(in crate::service) async fn stats(
        &self,
        request: v1::GetStatsRequest,
    ) -> Result<v1::GetStatsResponse, ApiError> {
        let step = request.step.unwrap_or(HOUR / 1_000);
        let query = query(&request, step, when::now().as_micros())?;
        let (history, mut partial) = self.synced_history(request.stale).await?;
        let (mut hours, mut waits) = match history {
            Some(history) => {
                let bins = StatsQuery { limit: BINS_MAX as u32 + 1, ..query.clone() };
                let read = try_join(history.stats(query), history.wait_counts(bins)).await;
                self.rows_or_partial(read, &mut partial)
            }
            None if partial => Default::default(),
            None => return Err(ApiError::no_history()),
        };
        // A part of a histogram would give wrong percentiles.
        if waits.len() > BINS_MAX {
            waits.clear();
        }
        let more = hours.len() > ROWS_MAX;
        hours.truncate(ROWS_MAX);
        let rows = rows(hours, waits, step.saturating_mul(1_000));
        Ok(v1::GetStatsResponse { step, rows, more, partial })
    }
}

/// Validates a request for buckets of `step` milliseconds, at the time `now`.
fn query(request: &v1::GetStatsRequest, step: i64, now: i64) -> Result<StatsQuery, ApiError> {
    if step <= 0 || step % (MINUTE / 1_000) != 0 {
        let detail = "must be a whole number of minutes, because statistics are kept per minute";
        return Err(ApiError::invalid("step", detail, "use 1m, 15m, 1h, 24h or a similar value"));
    }
    let by_minute = step % (HOUR / 1_000) != 0;
    let from = request.from.unwrap_or_else(|| now.saturating_sub(24 * HOUR));
    // A client that asks for "48 hours ago" has read its clock slightly earlier.
    let oldest = now - MINUTES_KEPT.as_micros() as i64 - MINUTE;
    if by_minute && from < oldest {
        let detail = "is more than 48 hours ago, and statistics per minute are kept for 48 hours";
        let hint = "use a later start, or a step that is a whole number of hours";
        return Err(ApiError::invalid("from", detail, hint));
    }
    let unit = if by_minute { MINUTE } else { HOUR };
    let by = |wanted: v1::StatsBy| request.by.contains(&wanted.into());
    Ok(StatsQuery {
        by_minute,
        queue: (!request.queue.is_empty()).then(|| request.queue.as_str().into()),
        from: Timestamp::from_micros(from.saturating_sub(from.rem_euclid(unit))),
        to: Timestamp::from_micros(request.to.unwrap_or(i64::MAX)),
        by_status: by(v1::StatsBy::Status) || request.by.is_empty(),
        by_queue: by(v1::StatsBy::Queue),
        limit: ROWS_MAX as u32 + 1,
    })
}

/// Merges hours or minutes into buckets of `step` microseconds.
fn rows(hours: Vec<StatsRow>, waits: Vec<WaitCount>, step: i64) -> Vec<v1::Stats> {
    let start = |at: Timestamp| at.as_micros().saturating_sub(at.as_micros().rem_euclid(step));
    let mut histograms: BTreeMap<Bucket, Vec<u64>> = BTreeMap::new();
    for WaitCount { at, status, queue, bin, count } in waits {
        let counts = histograms.entry((start(at), status, queue)).or_default();
        counts.resize(counts.len().max(usize::from(bin) + 1), 0);
        counts[usize::from(bin)] += count;
    }
    let is_small = histograms.values().map(Vec::len).sum::<usize>() <= ENTRIES_MAX;
    let mut spans: BTreeMap<Bucket, StatsRow> = BTreeMap::new();
    for hour in hours {
        let span = spans.entry((start(hour.at), hour.status, hour.queue)).or_default();
        span.count += hour.count;
        span.wait_ms += hour.wait_ms;
        span.first_attempts += hour.first_attempts;
        span.first_wait_ms += hour.first_wait_ms;
        span.run_ms += hour.run_ms;
        span.run_max_ms = span.run_max_ms.max(hour.run_max_ms);
    }
    // The sums are far below 2^53, so this is exact to the millisecond.
    let seconds = |millis: u64| millis as f64 / 1_000.0;
    let spans = spans.into_iter().map(|(key, sums)| (histograms.remove(&key), key, sums));
    let rows = spans.map(|(counts, (at, status, queue), sums)| v1::Stats {
        at,
        status: status.map(Into::into),
        queue: queue.map(Into::into),
        count: sums.count,
        wait_s: seconds(sums.wait_ms),
        run_s: seconds(sums.run_ms),
        run_s_max: seconds(sums.run_max_ms),
        first_attempts: sums.first_attempts,
        wait_mean_s: (sums.first_attempts > 0)
            .then(|| seconds(sums.first_wait_ms) / sums.first_attempts as f64),
        wait_p50_s: counts.as_ref().and_then(|counts| percentile(counts, 50)),
        wait_p99_s: counts.as_ref().and_then(|counts| percentile(counts, 99)),
        wait_counts: counts.filter(|_| is_small).unwrap_or_default(),
    });
    rows.collect()
}

/// The middle of the bin that has this percentile of the waits, in seconds.
fn percentile(counts: &[u64], percent: u64) -> Option<f64> {
    let (rank, mut below) = ((counts.iter().sum::<u64>() * percent).div_ceil(100), 0);
    let bin = counts.iter().position(|count| {
        below += count;
        below >= rank
    })?;
    Some(((bin as f64 - 0.5) / 4.0).exp2().round() / 1_000.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mean_wait_is_weighted_by_first_attempts() {
        let minute = |minute: i64, count, first_attempts, first_wait_ms| StatsRow {
            at: Timestamp::from_micros(minute * MINUTE),
            count,
            first_attempts,
            first_wait_ms,
            ..StatsRow::default()
        };
        let minutes = vec![minute(0, 10, 1, 9_000), minute(4, 3, 3, 3_000), minute(5, 7, 0, 0)];
        let means: Vec<_> =
            rows(minutes, Vec::new(), 5 * MINUTE).iter().map(|row| row.wait_mean_s).collect();
        assert_eq!(means, [Some(3.0), None]);
    }

    #[test]
    fn percentiles_are_within_their_stated_error() {
        for seed in 0..200_u64 {
            let random = |n: u64| xxhash_rust::xxh3::xxh3_64(&(seed * 1_000 + n).to_le_bytes());
            let mut waits: Vec<u64> =
                (0..=seed).map(|n| random(n) >> (33 + random(n) % 31)).collect();
            let mut counts = vec![0; 256];
            for wait in &waits {
                counts[usize::from(dtask_history::read::wait_bin(*wait))] += 1;
            }
            waits.sort_unstable();
            for percent in [50, 99] {
                let exact = waits[(waits.len() * percent).div_ceil(100) - 1] as f64;
                let found = 1_000.0 * percentile(&counts, percent as u64).expect("it has waits");
                assert!(
                    (found - exact).abs() <= 0.091 * exact + 1.0,
                    "{seed}: {found} for {exact}"
                );
            }
        }
    }

    #[test]
    fn steps_below_an_hour_need_a_recent_start() {
        let now = 1_000 * HOUR + 90_000_000;
        let ask = |hours_ago: i64, step_s: i64| {
            let from = Some(now - hours_ago * HOUR);
            let request = v1::GetStatsRequest { from, ..Default::default() };
            query(&request, step_s * 1_000, now).ok().map(|it| (it.by_minute, it.from.as_micros()))
        };
        assert_eq!(ask(48, 60), Some((true, 952 * HOUR + MINUTE)));
        assert_eq!(ask(1, 5_400), Some((true, 999 * HOUR + MINUTE)));
        assert_eq!(ask(49, 7_200), Some((false, 951 * HOUR)));
        assert_eq!([ask(49, 60), ask(1, 90), ask(1, 0)], [None; 3]);
    }

    #[test]
    fn hours_are_merged_into_days_from_midnight() {
        let hour = |hour: i64, queue: &str, count, run_max_ms| StatsRow {
            at: Timestamp::from_micros(hour * HOUR),
            queue: Some(queue.into()),
            count,
            run_ms: 2 * run_max_ms,
            run_max_ms,
            ..StatsRow::default()
        };
        let hours = vec![hour(22, "a", 1, 500), hour(23, "a", 2, 300), hour(24, "a", 3, 100)];
        let rows = rows([hours, vec![hour(23, "b", 7, 0)]].concat(), Vec::new(), 24 * HOUR);
        let reported: Vec<_> = rows
            .iter()
            .map(|row| (row.at / HOUR, row.queue.as_deref(), row.count, row.run_s, row.run_s_max))
            .collect();
        assert_eq!(
            reported,
            [
                (0, Some("a"), 3, 1.6, 0.5),
                (0, Some("b"), 7, 0.0, 0.0),
                (24, Some("a"), 3, 0.2, 0.1)
            ]
        );
    }
}
