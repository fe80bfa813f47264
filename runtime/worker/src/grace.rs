//! The grace periods for stopping a handler.

use std::time::Duration;

/// How long handlers and their child processes have to exit. The lease limits both periods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grace {
    /// Time from a command's exit until the rest of its session gets SIGTERM.
    pub child: Duration,
    /// Time from SIGTERM to SIGKILL.
    pub kill: Duration,
}

impl Grace {
    /// The shortest lease that lets a stopped handler use all of [`Grace::kill`]. The leader soon
    /// stops extending the lease of a stopped attempt, and a handler may run for 80% of its lease.
    pub fn lease_min(self) -> Duration {
        self.kill.saturating_add(self.kill / 4)
    }
}

impl Default for Grace {
    fn default() -> Self {
        Self { child: Duration::from_secs(10), kill: dtask_core::limits::STOP_GRACE }
    }
}
