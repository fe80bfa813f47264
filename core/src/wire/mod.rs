//! Converts between `core`'s types and protobuf messages, which no other module of `core` uses.

#[cfg(feature = "node")]
pub mod peer;
pub mod worker;
