//! API operations that summarize all tasks: troubles, fire times, errors, statistics, metrics and
//! the audit log.

mod acts;
pub(super) mod counts;
mod due;
mod errors;
mod fires;
mod lately;
pub(super) mod reading;
mod stats;
mod troubles;
