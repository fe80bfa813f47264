//! Converts between `core`'s types and protobuf messages. No other module of this crate uses the
//! generated types.

#[cfg(feature = "node")]
pub mod peer;
pub mod worker;
