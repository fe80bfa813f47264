//! Replaces the `builtin` module in the Rust SDK and the simulator, whose handlers are functions.
//! They start no processes, so they have no watchdog to inform.

use dtask_core::time::Instant;

#[derive(Default)]
pub(crate) struct BuiltinSettings {}

impl BuiltinSettings {
    pub(crate) const fn set_kill_deadline(&self, _: Instant) {}

    pub(crate) const fn mark_drained(&self) {}
}
