//! The monotonic clock under madsim, which also intercepts the clocks of the standard library.

use dtask_core::time::Instant;

/// The simulator's clocks. The monotonic one counts from the creation of this value.
#[derive(Clone, Copy, Debug)]
pub struct SystemClock {
    start: tokio::time::Instant,
}

impl Default for SystemClock {
    fn default() -> Self {
        Self { start: tokio::time::Instant::now() }
    }
}

impl SystemClock {
    pub(super) fn monotonic(self) -> Instant {
        // Starting at 1 second keeps subtractions from reaching zero.
        Instant::from_micros(1_000_000 + self.start.elapsed().as_micros() as u64)
    }
}
