//! What drives a scheduler node: its turns, what comes in and goes out, and how it stands.

mod copies;
pub mod inbox;
pub mod memory;
pub mod metrics;
pub mod peers;
pub mod session;
pub mod status;
pub mod troubles;
pub mod turns;
