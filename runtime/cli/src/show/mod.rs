//! Formats and prints the output of commands.

pub(super) mod attempts;
pub(super) mod calendars;
pub(super) mod changes;
mod extra_fields;
pub(super) mod out;
pub(super) mod pitfalls;
pub(super) mod schedule;
pub(super) mod tables;
pub(super) mod times;
pub(super) mod yaml;
