//! Tests of how a restore merges a backup with newer history rows (P14.4).

mod calendars;
mod families;
mod journals;
mod runs;
mod tasks;
