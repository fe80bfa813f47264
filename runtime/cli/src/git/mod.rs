//! Schedules in git: files become tasks, and tasks files (docs/guides/config-as-code.md).

pub(super) mod apply;
pub(super) mod export;
mod pause;
mod prune;
