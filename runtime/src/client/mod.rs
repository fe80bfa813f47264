//! A caller's way to the cluster: the command line's, the Rust SDK's, and that of simulated callers.

pub mod calls;
pub mod fail;
