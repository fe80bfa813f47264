//! Tests of business calendars on real processes.

mod api;
mod cli;
mod fixture;
mod operating;
mod schedules;
