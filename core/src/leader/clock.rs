//! The clock that timestamps entries (P6.1). It follows the wall clock, but never goes backwards.

use core::time::Duration;

use crate::machine::WakeTime;
use crate::time::{Instant, Now, Timestamp};

/// The source of `entry.at` for one term.
#[derive(Clone, Copy, Debug)]
pub struct EntryClock {
    /// The latest timestamp that was put on an entry.
    last: Timestamp,
    taken_at: Instant,
}

impl EntryClock {
    /// Continues from `at`, the timestamp of the last applied entry.
    pub const fn new(at: Timestamp, now: Now) -> Self {
        Self { last: at, taken_at: now.mono }
    }

    /// The timestamp for an entry drafted at `now`. While the wall clock is behind, time advances
    /// at half the monotonic rate. If it stood still, so would every timer (P6.1).
    pub fn read(&self, now: Now) -> Timestamp {
        if now.wall >= self.last { now.wall } else { self.last + now.mono.since(self.taken_at) / 2 }
    }

    /// Reads the clock and records that an entry carries the result.
    pub fn take(&mut self, now: Now) -> Timestamp {
        let at = self.read(now);
        if at > self.last {
            self.last = at;
            self.taken_at = now.mono;
        }
        at
    }

    /// When [`EntryClock::read`] will reach `due`.
    pub fn reaches(&self, due: Timestamp, now: Now) -> WakeTime {
        if now.wall >= self.last {
            return WakeTime::Wall(due);
        }
        WakeTime::Mono(
            self.taken_at + due.since(self.last).saturating_mul(2) + Duration::from_micros(2),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn now(mono: u64, wall: i64) -> Now {
        Now { mono: Instant::from_micros(mono), wall: Timestamp::from_micros(wall) }
    }

    #[test]
    fn stamp_follows_the_wall_clock() {
        let mut stamp = EntryClock::new(Timestamp::from_micros(100), now(0, 100));
        assert_eq!(stamp.take(now(10, 500)), Timestamp::from_micros(500));
    }

    #[test]
    fn stamp_runs_at_half_rate_while_the_wall_is_behind() {
        let mut stamp = EntryClock::new(Timestamp::from_micros(1_000), now(0, 100));
        assert_eq!(stamp.take(now(100, 200)), Timestamp::from_micros(1_050));
        assert_eq!(stamp.take(now(200, 300)), Timestamp::from_micros(1_100));
        assert_eq!(stamp.take(now(300, 2_000)), Timestamp::from_micros(2_000));
    }

    #[test]
    fn many_small_readings_lose_no_time() {
        let mut stamp = EntryClock::new(Timestamp::from_micros(1_000), now(0, 0));
        for mono in 1..=100 {
            stamp.take(now(mono, 0));
        }
        assert_eq!(stamp.read(now(100, 0)), Timestamp::from_micros(1_050));
    }

    #[test]
    fn a_due_time_is_reached_when_promised() {
        let stamp = EntryClock::new(Timestamp::from_micros(1_000), now(0, 0));
        let WakeTime::Mono(at) = stamp.reaches(Timestamp::from_micros(1_500), now(0, 0)) else {
            panic!("the wall is behind");
        };
        assert!(stamp.read(now(at.as_micros(), 1)) >= Timestamp::from_micros(1_500));
    }
}
