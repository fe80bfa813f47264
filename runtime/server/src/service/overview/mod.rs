//! API operations that summarize all tasks: troubles, fire times, errors, statistics, metrics and
//! the audit log.

mod audit;
pub(super) mod counts;
mod due;
mod errors;
mod fires;
pub(super) mod gauges;
mod recent_runs;
mod stats;
mod troubles;
