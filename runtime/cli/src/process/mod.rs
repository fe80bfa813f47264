//! The verbs, each of which starts a process that stays.

pub(super) mod bench;
pub(super) mod dev;
mod log;
mod secrets;
pub(super) mod serve;
pub(super) mod work;
