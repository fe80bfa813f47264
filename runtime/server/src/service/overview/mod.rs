//! Questions over all tasks.

mod acts;
pub(super) mod counts;
mod due;
mod errors;
mod fires;
mod lately;
pub(super) mod reading;
mod stats;
mod troubles;
