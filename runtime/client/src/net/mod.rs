//! Opens gRPC connections to nodes.
//!
//! `transport` uses TCP, TLS and Unix sockets. A simulation build replaces it with `simulated.rs`,
//! which uses madsim's network.

mod activity;
mod connect;
#[cfg(all(feature = "http-task", not(madsim)))]
pub mod http;
#[cfg(all(feature = "http-task", not(madsim)))]
mod self_signed;
mod settings;
#[cfg_attr(madsim, path = "simulated.rs")]
mod transport;

pub use activity::Activity;
pub use connect::{
    SOCKET_PREFIX, requires_authentication, socket_path_of, status_text, was_refused,
};
pub use settings::{FRAME_BYTES, WINDOW_BYTES};
pub use transport::*;
