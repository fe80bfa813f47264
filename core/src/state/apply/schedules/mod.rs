//! Tasks with many runs: fire times, triggers, the overlap policy and backfills.

mod backfill;
mod details;
mod overlap;
pub(super) mod recurring;
