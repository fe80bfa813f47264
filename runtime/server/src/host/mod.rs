//! The production host of a scheduler node: its event loop, the queues to and from clients, workers
//! and peers, and its status and metrics.

mod backup;
pub mod event_loop;
pub mod failover;
pub mod inbox;
pub mod invariants;
pub mod memory;
pub mod metrics;
pub mod peers;
pub mod session;
pub mod status;
pub mod troubles;
