//! The verbs, each of which starts a process that stays.

pub(super) mod bench;
pub(super) mod dev;
mod log;
pub(super) mod serve;
pub(super) mod work;
