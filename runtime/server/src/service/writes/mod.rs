//! API operations that create or change tasks.

mod archived;
mod backfill;
pub(super) mod bulk;
mod delayed;
pub(super) mod edit;
mod late_cancel;
pub(super) mod order;
mod resend;
mod seen;
mod selection;
mod single;
mod steps;
pub(super) mod submit;
