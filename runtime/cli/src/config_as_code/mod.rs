//! Configuration as code: `dtask apply` and `dtask export` (docs/guides/config-as-code.md).

pub(super) mod apply;
pub(super) mod calendars;
pub(super) mod export;
mod pause;
pub(crate) mod prune;
pub(crate) mod queues;
mod row;
