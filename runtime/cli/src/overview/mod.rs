//! The commands that report on all tasks of a cluster.

pub(super) mod audit;
pub(super) mod errors;
pub(super) mod fires;
pub(super) mod recent_runs;
pub(super) mod stats;
pub(super) mod troubles;
