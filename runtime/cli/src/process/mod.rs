//! The commands that start long-running processes.

pub(super) mod bench;
pub(super) mod dev;
pub(super) mod log;
mod log_aliases;
mod secrets;
pub(super) mod serve;
pub(super) mod work;
