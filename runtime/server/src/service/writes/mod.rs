//! API operations that create or change tasks.

mod archived;
mod backfill;
pub(super) mod bulk;
mod bulk_cursor;
mod bulk_one;
mod bulk_start;
mod delayed;
mod dependents;
pub(super) mod edit;
mod erase;
mod events;
mod journal_copy;
mod late_cancel;
pub(super) mod order;
mod repeated_work;
mod resend;
mod seen;
mod selection;
mod single;
mod steps;
pub(super) mod submit;
