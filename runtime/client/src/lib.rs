//! The client side of a DTask cluster, shared by the CLI, the Rust SDK, workers and nodes.
//!
//! `client` sends requests and retries them, `net` opens connections, and `credentials` has the
//! keys, certificates and access tokens for them. `api` has the errors and payload formats that
//! both sides of the API use. `platform`, `clock` and `open_files` wrap the operating system,
//! and `text` decodes files.

pub mod address;
#[cfg(not(madsim))]
pub mod admin_socket;
pub mod api;
pub mod cause;
mod client;
pub mod clock;
#[cfg(not(madsim))]
pub mod credentials;
mod error;
pub mod net;
#[cfg(not(madsim))]
pub mod open_files;
#[cfg(not(madsim))]
pub mod platform;
mod pool;
pub mod text;
#[cfg(not(madsim))]
pub mod this_thread;

pub use client::ClusterClient;
pub use error::{Error, SendError};
pub use net::ClientConfig;
pub use pool::Services;
