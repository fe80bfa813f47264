//! The parts of the API that clients, workers and the server share: errors, the JSON mapping, and
//! the payloads of the built-in task types.

pub mod combinations;
pub mod error;
pub mod exec;
pub mod fields;
#[cfg(feature = "http-task")]
pub mod http;
pub mod json;
pub mod level;
pub mod markers;
mod reason;
pub mod search;
pub mod when;

pub use error::ApiError;
pub use reason::Reason;
