//! Read-only queries on the state, for the leader's planning and for replies to clients.

mod assignment;
pub(super) mod due;
pub(super) mod lookup;
pub(super) mod queues;
pub(super) mod ready;
pub(super) mod retries;
pub(super) mod samples;
pub(super) mod tasks;
pub(super) mod troubles;
pub(super) mod upcoming;
mod waiting;
