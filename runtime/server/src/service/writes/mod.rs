//! API operations that create or change tasks.

mod act;
mod backfill;
mod delayed;
pub(super) mod edit;
mod ended;
pub(super) mod many;
pub(super) mod order;
mod seen;
mod steps;
pub(super) mod submit;
