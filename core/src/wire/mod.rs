//! Converts between `core`'s types and protobuf messages. No other module of this crate uses the
//! generated types.

pub mod peer;
pub mod worker;
