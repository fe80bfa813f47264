//! The settings that the built-in handlers of one worker share.

use std::sync::Arc;

use dtask_core::time::Instant;

use super::secrets::Secrets;
use super::watchdog::Watchdog;

#[derive(Default)]
pub(crate) struct BuiltinSettings {
    /// The worker's environment variables that commands inherit, in addition to the usual ones.
    pub(super) pass_env: Vec<String>,
    /// The memory limit of each process of a command, in bytes.
    pub(super) memory: Option<u64>,
    pub(super) secrets: Secrets,
    pub(super) watchdog: Option<Arc<Watchdog>>,
}

impl BuiltinSettings {
    /// Sets the time at which the watchdog kills all commands.
    pub(crate) fn set_kill_deadline(&self, deadline: Instant) {
        if let Some(watchdog) = &self.watchdog {
            watchdog.set_deadline(deadline);
        }
    }

    /// Tells the watchdog that the worker has drained, so that its exit is not reported as a crash.
    pub(crate) fn mark_drained(&self) {
        if let Some(watchdog) = &self.watchdog {
            watchdog.mark_drained();
        }
    }
}
