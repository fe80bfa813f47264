//! The messages generated from `dtask/v1/*.proto`. The feature `grpc` adds clients and servers, and
//! the feature `json` adds DTask's JSON mapping of the client API.

#[allow(clippy::all, missing_docs, unreachable_pub, reason = "generated code")]
pub mod v1 {
    #[cfg(all(madsim, feature = "grpc"))]
    include!(concat!(env!("OUT_DIR"), "/sim/dtask.v1.rs"));
    #[cfg(not(all(madsim, feature = "grpc")))]
    include!(concat!(env!("OUT_DIR"), "/dtask.v1.rs"));
}

#[allow(missing_docs, reason = "the schema documents each call")]
mod rpc {
    include!(concat!(env!("OUT_DIR"), "/rpc.rs"));
}

pub use rpc::Rpc;

#[cfg(all(feature = "grpc", not(madsim)))]
mod codec;
pub mod fields;
#[cfg(feature = "json")]
pub mod json;
#[cfg(feature = "json")]
pub mod newer_fields;
#[cfg(feature = "json")]
pub mod schema;
#[cfg(all(feature = "grpc", not(madsim)))]
mod unary;

/// The encoded `FileDescriptorSet` of the schema, for gRPC reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// The maximum total of tasks, steps, reports and list items in one message. An empty element takes
/// 2 or 3 bytes on the wire, but up to several hundred once decoded.
pub const PARTS_MAX: usize = 200_000;
