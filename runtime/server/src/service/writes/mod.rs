//! API operations that create or change tasks.

mod backfill;
mod delayed;
pub(super) mod edit;
mod late_cancel;
mod no_fire_time;
pub(super) mod order;
mod resend;
mod single;
mod stored_schedules;
pub(super) mod submit;
