//! Measures this node's fsync latency, from each `Persist` to its acknowledgement (P3.9).

use alloc::collections::VecDeque;
use core::time::Duration;

use crate::time::Instant;

/// The slowest sync of this and the previous window counts, so a disk stays slow for 5 to 10 s.
const WINDOW: Duration = Duration::from_secs(5);

/// The durations of this node's recent and pending log syncs.
#[derive(Debug, Default)]
pub(super) struct SyncLatency {
    /// The number and start time of each unacknowledged `Persist`.
    pending: VecDeque<(u64, Instant)>,
    window_start: Instant,
    slowest: Duration,
    previous_slowest: Duration,
    last: [Duration; 3],
}

impl SyncLatency {
    pub(super) fn on_persist(&mut self, now: Instant, n: u64) {
        self.pending.push_back((n, now));
    }

    pub(super) fn on_persisted(&mut self, now: Instant, n: u64) {
        self.rotate_window(now);
        self.last = [self.last[1], self.last[2], self.oldest_pending(now)];
        while let Some((_, since)) = self.pending.pop_front_if(|(asked, _)| *asked <= n) {
            self.slowest = self.slowest.max(now.since(since));
        }
    }

    pub(super) fn oldest_pending(&self, now: Instant) -> Duration {
        self.pending.front().map_or(Duration::ZERO, |(_, since)| now.since(*since))
    }

    /// The fastest of the last 3 syncs, which ignores a single slow one, or the age of a hung sync.
    pub(super) fn typical(&self, now: Instant) -> Duration {
        let hangs = Some(self.oldest_pending(now)).filter(|waits| *waits >= WINDOW);
        hangs.or(self.last.into_iter().min()).unwrap_or_default()
    }

    /// The slowest recent sync, including one that is still pending.
    pub(super) fn slowest(&mut self, now: Instant) -> Duration {
        self.rotate_window(now);
        self.slowest.max(self.previous_slowest).max(self.oldest_pending(now))
    }

    fn rotate_window(&mut self, now: Instant) {
        let passed = now.since(self.window_start);
        if passed >= WINDOW {
            self.previous_slowest = if passed < 2 * WINDOW { self.slowest } else { Duration::ZERO };
            self.slowest = Duration::ZERO;
            self.window_start = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Instant {
        Instant::from_micros(millis * 1_000)
    }

    #[test]
    fn pending_sync_counts_from_its_start() {
        let mut syncs = SyncLatency::default();
        syncs.on_persist(at(0), 1);
        syncs.on_persist(at(200), 2);
        assert_eq!(syncs.oldest_pending(at(700)), Duration::from_millis(700));
        syncs.on_persisted(at(800), 1);
        assert_eq!(syncs.oldest_pending(at(900)), Duration::from_millis(700));
        assert_eq!(syncs.slowest(at(900)), Duration::from_millis(800));
    }

    #[test]
    fn a_slow_sync_is_forgotten_after_ten_seconds_at_most() {
        let mut syncs = SyncLatency::default();
        syncs.on_persist(at(0), 1);
        syncs.on_persisted(at(800), 1);
        assert_eq!(syncs.slowest(at(4_900)), Duration::from_millis(800));
        assert_eq!(syncs.slowest(at(9_000)), Duration::from_millis(800));
        assert_eq!(syncs.slowest(at(14_100)), Duration::ZERO);
    }
}
