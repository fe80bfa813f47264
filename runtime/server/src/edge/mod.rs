//! Accepts connections, authenticates their requests and enforces connection limits.

pub mod auth;
#[cfg(not(madsim))]
pub mod connections;
pub mod listener;
