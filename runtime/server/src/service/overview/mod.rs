//! API operations that summarize all tasks, such as troubles, fire times, statistics and metrics.

mod audit;
pub(super) mod counts;
mod due;
mod errors;
mod fires;
pub(super) mod gauges;
mod recent_runs;
mod stats;
mod troubles;
