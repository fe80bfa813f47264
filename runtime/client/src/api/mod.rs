//! The parts of the API that clients, workers and the server share: errors, the JSON mapping, and
//! the payloads of the built-in task types.

pub mod exec;
pub mod fault;
pub mod fields;
#[cfg(feature = "http-task")]
pub mod http;
pub mod json;
mod reason;
pub mod when;

pub use fault::Fault;
pub use reason::Reason;
