//! Accepts connections, authenticates their requests and enforces connection limits.

#![cfg_attr(
    madsim,
    allow(dead_code, unused_imports, reason = "simulated nodes are unauthenticated")
)]

pub mod auth;
#[cfg(not(madsim))]
pub mod connections;
#[cfg_attr(madsim, path = "simulated.rs")]
pub mod listener;
