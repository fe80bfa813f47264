//! Tests of business calendars on real processes.

mod api;
mod cli;
mod edits;
pub(crate) mod fixture;
mod holds;
mod operating;
mod schedules;
