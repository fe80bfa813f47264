//! Tasks with many runs: fire times, triggers, the overlap policy and backfills.

mod backfill;
mod details;
mod overlap;
mod recurring;
mod revive;

pub(super) use self::backfill::{backfill, fire_backfill, stop_backfill};
pub(super) use self::details::{
    apply_details, pause_if_failing, reset_next_fire, set_next_fire, start_period_after_run,
};
pub(super) use self::recurring::NewRun;
pub(super) use self::recurring::{fire, new_run, only_run, reschedule, trigger};
pub(super) use self::revive::revive;
