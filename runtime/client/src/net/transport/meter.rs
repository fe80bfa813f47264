//! Tells bulk data from the trickle of heartbeats and pings in one direction of a connection.

use std::time::Duration;

use tokio::time::Instant;

/// This many bytes within [`WINDOW`] are bulk data. An idle Raft stream carries about half as many.
const BULK_BYTES: usize = 4 << 10;
const WINDOW: Duration = Duration::from_secs(1);
/// The shortest time between two reports, an eighth of the silence that ends a connection.
const REPORT_PERIOD: Duration = Duration::from_millis(250);

/// Counts the bytes in one direction of a connection, in windows of 1 second.
#[derive(Debug)]
pub(super) struct BulkMeter {
    window_end: Instant,
    bytes: usize,
    next_report: Instant,
}

impl BulkMeter {
    pub(super) fn new() -> Self {
        let now = Instant::now();
        Self { window_end: now, bytes: 0, next_report: now }
    }

    /// Counts `bytes`. Returns true when bulk data is moving and it is time to report that.
    pub(super) fn count(&mut self, now: Instant, bytes: usize) -> bool {
        if now >= self.window_end {
            (self.window_end, self.bytes) = (now + WINDOW, 0);
        }
        self.bytes += bytes;
        let report = self.bytes >= BULK_BYTES && now >= self.next_report;
        if report {
            *self = Self { window_end: now + WINDOW, bytes: 0, next_report: now + REPORT_PERIOD };
        }
        report
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The reports in 10 seconds, with `bytes` arriving every 50 ms.
    fn reports(bytes: usize) -> usize {
        let (mut meter, start) = (BulkMeter::new(), Instant::now());
        let times = (0..200).map(|step| start + Duration::from_millis(50) * step);
        times.filter(|&now| meter.count(now, bytes)).count()
    }

    #[test]
    fn bulk_data_is_reported_4_times_per_second_and_a_trickle_never() {
        assert_eq!((reports(6_000), reports(100)), (40, 0));
    }
}
