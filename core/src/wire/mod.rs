//! Converts between `core`'s types and protobuf messages, which no other module of `core` uses.

#[cfg(feature = "node")]
pub mod peer;
#[cfg(feature = "node")]
pub mod task;
pub mod worker;
