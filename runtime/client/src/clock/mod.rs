//! The clocks that a host reads before each step of a state machine.

#[cfg_attr(madsim, path = "simulated.rs")]
mod system;

use dtask_core::time::Now;

pub use system::SystemClock;

/// A source of monotonic and wall-clock time. The simulator gives each node a skewed one.
pub trait Clock: Send + Sync + 'static {
    fn now(&self) -> Now;
}

impl Clock for SystemClock {
    fn now(&self) -> Now {
        // The wall clock is read through libc, so tests can shift it with a preloaded library.
        Now { mono: self.monotonic(), wall: crate::api::when::now() }
    }
}
