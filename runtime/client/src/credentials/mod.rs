//! Cluster keys, certificates and access tokens, and the TLS configuration that presents them.

pub mod access;
pub mod identity;
pub mod keys;
pub mod moment;
pub mod proof;
pub mod shown;
pub mod tls;
pub mod token;
