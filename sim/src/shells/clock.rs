//! The simulated clocks. Each node sees madsim's time with its own offset and drift.

use dtask_client::clock::Clock;
use dtask_core::rng::Rng;
use dtask_core::time::{Instant, Now, Timestamp};

use super::params::RunParams;

/// Simulated time since the run began, in microseconds.
pub fn at() -> u64 {
    let elapsed = madsim::time::TimeHandle::current().elapsed();
    u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX)
}

/// The true wall-clock time, without any node's skew.
pub fn wall(draw: &RunParams) -> Timestamp {
    Timestamp::from_micros(draw.epoch + at() as i64)
}

/// The clocks of one node. `offset` is in microseconds, and `ppm` is the drift in parts per
/// million.
#[derive(Clone, Copy, Debug)]
pub struct SkewedClock {
    epoch: i64,
    offset: i64,
    ppm: i64,
}

impl SkewedClock {
    pub fn of(draw: &RunParams, place: usize) -> Self {
        let mut rng = Rng::new(draw.seed).fork(&format!("clock {place}"));
        let mut signed = |most: u64| rng.below(2 * most + 1) as i64 - most as i64;
        Self { epoch: draw.epoch, offset: signed(draw.skew), ppm: signed(draw.drift_ppm) }
    }
}

impl Clock for SkewedClock {
    fn now(&self) -> Now {
        let at = at() as i64;
        let drifted = at + at * self.ppm / 1_000_000;
        Now {
            // Starting at 1 second keeps subtractions from reaching zero.
            mono: Instant::from_micros(1_000_000 + drifted as u64),
            wall: Timestamp::from_micros(self.epoch + drifted + self.offset),
        }
    }
}
