//! The machine's monotonic clock.

use dtask_core::time::Instant;

/// The machine's clocks. The monotonic one advances while the machine sleeps, so that a worker
/// never overestimates its lease (P1.4).
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl SystemClock {
    pub(super) fn monotonic(self) -> Instant {
        crate::platform::lease_clock()
    }
}
