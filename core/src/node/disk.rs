//! Measures this node's fsync latency, from each `Persist` to its acknowledgement (P3.9).

use alloc::collections::VecDeque;
use core::time::Duration;

use crate::time::Instant;

/// The slowest sync of this and the previous window counts, so a disk stays slow for 5 to 10 s.
const WINDOW: Duration = Duration::from_secs(5);

/// How long a disk must be slow before its node stops leading. A transfer interrupts every client
/// and worker, so it costs more than a shorter stall does.
const SUSTAINED: Duration = Duration::from_secs(3);

/// The durations of this node's recent and pending log syncs.
#[derive(Debug, Default)]
pub(super) struct SyncLatency {
    /// The number and start time of each unacknowledged `Persist`.
    pending: VecDeque<(u64, Instant)>,
    window_start: Instant,
    slowest: Duration,
    previous_slowest: Duration,
    last: [Duration; 3],
    /// When the latest sync ended.
    synced_at: Instant,
    was_slow: bool,
    /// The time in slow syncs up to `synced_at`, less the time in and after fast ones.
    slow_time: Duration,
}

impl SyncLatency {
    pub(super) fn on_persist(&mut self, now: Instant, n: u64) {
        self.pending.push_back((n, now));
    }

    /// A sync is slow if it took longer than `max`.
    pub(super) fn on_persisted(&mut self, now: Instant, n: u64, max: Duration) {
        let (before, sync) = self.current_sync(now);
        self.was_slow = sync > max;
        self.slow_time = match self.was_slow {
            true => (before + sync).min(SUSTAINED),
            false => before.saturating_sub(sync),
        };
        self.synced_at = now;
        self.rotate_window(now);
        self.last = [self.last[1], self.last[2], self.oldest_pending(now)];
        while let Some((_, since)) = self.pending.pop_front_if(|(asked, _)| *asked <= n) {
            self.slowest = self.slowest.max(now.since(since));
        }
    }

    /// The slow time before the pending sync, and its duration so far. The wait behind the previous
    /// sync does not count, so that one stall is one slow sync.
    fn current_sync(&self, now: Instant) -> (Duration, Duration) {
        let start = self.pending.front().map_or(now, |(_, since)| self.synced_at.max(*since));
        let recovery = if self.was_slow { Duration::ZERO } else { start.since(self.synced_at) };
        (self.slow_time.saturating_sub(recovery), now.since(start))
    }

    /// Whether the pending sync is slow, and the disk has been slow for [`SUSTAINED`] with it.
    pub(super) fn stays_slow(&self, now: Instant, max: Duration) -> bool {
        let (before, sync) = self.current_sync(now);
        sync > max && before + sync >= SUSTAINED
    }

    /// Discards the slow time so far if `is_shared` says that the other disks are no faster.
    pub(super) fn excuse_if(&mut self, is_shared: impl FnOnce() -> bool) {
        if !self.slow_time.is_zero() && is_shared() {
            self.slow_time = Duration::ZERO;
        }
    }

    fn oldest_pending(&self, now: Instant) -> Duration {
        self.pending.front().map_or(Duration::ZERO, |(_, since)| now.since(*since))
    }

    /// The fastest of the last 3 syncs, which ignores a single slow one, or the age of a hung sync.
    /// A pending sync counts as soon as it is slower than the one that it will replace.
    pub(super) fn typical(&self, now: Instant) -> Duration {
        let (pending, [oldest, second, latest]) = (self.oldest_pending(now), self.last);
        if pending >= WINDOW { pending } else { oldest.max(pending).min(second).min(latest) }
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

    const MAX: Duration = Duration::from_millis(250);

    fn at(millis: u64) -> Instant {
        Instant::from_micros(millis * 1_000)
    }

    #[test]
    fn pending_sync_counts_from_its_start() {
        let mut syncs = SyncLatency::default();
        syncs.on_persist(at(0), 1);
        syncs.on_persist(at(200), 2);
        assert_eq!(syncs.oldest_pending(at(700)), Duration::from_millis(700));
        syncs.on_persisted(at(800), 1, MAX);
        assert_eq!(syncs.oldest_pending(at(900)), Duration::from_millis(700));
        assert_eq!(syncs.slowest(at(900)), Duration::from_millis(800));
    }

    #[test]
    fn a_slow_sync_is_forgotten_after_ten_seconds_at_most() {
        let mut syncs = SyncLatency::default();
        syncs.on_persist(at(0), 1);
        syncs.on_persisted(at(800), 1, MAX);
        assert_eq!(syncs.slowest(at(4_900)), Duration::from_millis(800));
        assert_eq!(syncs.slowest(at(9_000)), Duration::from_millis(800));
        assert_eq!(syncs.slowest(at(14_100)), Duration::ZERO);
    }

    #[test]
    fn third_slow_sync_is_typical_before_it_ends() {
        let mut syncs = SyncLatency::default();
        for (n, (start, end)) in (1..).zip([(0, 1), (10, 5_600), (5_610, 11_200)]) {
            syncs.on_persist(at(start), n);
            assert!(syncs.typical(at(start + 1)) < MAX);
            syncs.on_persisted(at(end), n, MAX);
        }
        syncs.on_persist(at(11_210), 4);
        assert_eq!(syncs.typical(at(14_210)), Duration::from_secs(3));
    }

    /// Runs syncs, each a pause and a duration in milliseconds, and returns the index of the first
    /// one at whose end the disk has stayed slow.
    fn first_sustained(is_shared: bool, pattern: &[(u64, u64)]) -> Option<usize> {
        let (mut syncs, mut now) = (SyncLatency::default(), 0);
        pattern.iter().cycle().take(100).zip(1..).position(|((pause, duration), n)| {
            syncs.on_persist(at(now + pause), n);
            now += pause + duration;
            let stays_slow = syncs.stays_slow(at(now), MAX);
            syncs.on_persisted(at(now), n, MAX);
            syncs.excuse_if(|| is_shared);
            stays_slow
        })
    }

    #[test]
    fn disk_stays_slow_only_if_slow_syncs_outweigh_fast_ones_by_three_seconds() {
        assert_eq!(first_sustained(false, &[(0, 300)]), Some(9));
        assert_eq!(first_sustained(false, &[(60_000, 1_000)]), Some(2));
        assert_eq!(first_sustained(false, &[(0, 3_000)]), Some(0));
        assert_eq!(first_sustained(false, &[(0, 1_000), (0, 1), (200, 1)]), Some(9));
        assert_eq!(first_sustained(false, &[(0, 250)]), None);
        assert_eq!(first_sustained(false, &[(3_000, 2_900), (0, 1)]), None);
        assert_eq!(first_sustained(true, &[(60_000, 1_000)]), None);
    }

    #[test]
    fn writes_that_wait_behind_a_stall_do_not_extend_it() {
        let mut syncs = SyncLatency::default();
        syncs.on_persist(at(0), 1);
        syncs.on_persist(at(10), 2);
        syncs.on_persisted(at(2_900), 1, MAX);
        assert!(!syncs.stays_slow(at(3_100), MAX));
    }
}
