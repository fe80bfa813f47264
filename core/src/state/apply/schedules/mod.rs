//! Tasks that have many runs: fire times, and runs that meet.

mod backfill;
mod details;
mod overlap;
pub(super) mod recurring;
