//! The TLS parameters that clients and nodes have in common.

use std::sync::Arc;

use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{CipherSuite, SupportedProtocolVersion};

/// The DNS name in every node certificate. Clients verify this name instead of the node's address.
pub const NODE: &str = "node.dtask.internal";

pub const VERSIONS: &[&SupportedProtocolVersion] = &[&TLS13];

pub fn provider() -> Arc<CryptoProvider> {
    let mut provider = ring::default_provider();
    // The fastest first: it is as strong as the curve.
    provider.cipher_suites.sort_by_key(|it| it.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
}
