//! Tasks with many runs: fire times, triggers, the overlap policy and backfills.

mod backfill;
mod details;
mod overlap;
mod recurring;
mod revive;

pub(super) use self::recurring::NewRun;
