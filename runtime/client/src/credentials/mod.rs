//! Cluster keys, certificates and access tokens, and the TLS configuration that presents them.

pub mod access;
pub mod config;
pub mod keys;
pub mod proof;
pub mod shown;
pub mod tls;
pub mod token;
pub mod trust;
