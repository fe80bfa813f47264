//! The numbers by which the planner's tables refer to each other.

/// A position in the table of pools. It is reused once the pool is evicted.
pub(super) type PoolId = usize;
/// A position in the table of routes. It is reused once the route has no pools.
pub(super) type RouteId = usize;
/// A position in the table of workers. It is reused once the worker's session has ended.
pub(super) type WorkerId = usize;
/// The number in a `WorkerGroupId`.
pub(super) type GroupId = usize;
