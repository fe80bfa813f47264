//! Cluster keys, certificates and access tokens, and the TLS configuration that presents them.

pub mod access;
pub mod config;
#[cfg(feature = "node")]
pub mod keys;
#[cfg(feature = "node")]
pub mod node;
#[cfg(feature = "node")]
pub mod resolver;
pub mod tls;
#[cfg(feature = "node")]
pub mod token;
pub mod trust;
