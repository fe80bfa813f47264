//! The TLS parameters that clients and nodes have in common, and the client's side of a handshake.

use std::io;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::client::{ResolvesClientCert, Resumption};
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{
    CertificateError, CipherSuite, ClientConfig, Error, SupportedProtocolVersion,
};

use super::trust::{clock, parse_cas};

/// The DNS name in every node certificate. Clients verify this name instead of the node's address.
pub const NODE: &str = "node.dtask.internal";

pub const VERSIONS: &[&SupportedProtocolVersion] = &[&TLS13];

/// The unmodified cryptography of ring, for connections to other servers.
#[allow(deprecated, reason = "rustls 0.23.48 deprecates it for lacking post-quantum algorithms")]
pub fn ring_provider() -> CryptoProvider {
    ring::default_provider()
}

/// The cryptography for connections to nodes.
pub fn provider() -> Arc<CryptoProvider> {
    let mut provider = ring_provider();
    // Prefer AES-128, which is the fastest cipher and as strong as the P-256 keys.
    provider.cipher_suites.sort_by_key(|it| it.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
}

/// The TLS settings for connecting to the nodes of one cluster.
pub struct ClientTls {
    pub config: Arc<ClientConfig>,
    /// The trusted CA certificates, as PEM.
    pub(super) ca_certificates: String,
}

impl ClientTls {
    /// Trusts these CA certificates (PEM), and presents `certificate` if there is one.
    pub fn new(
        ca_certificates: &str,
        certificate: Option<Arc<dyn ResolvesClientCert>>,
    ) -> Result<Self, String> {
        let builder = ClientConfig::builder_with_details(provider(), clock(ca_certificates)?)
            .with_protocol_versions(VERSIONS)
            .map_err(|error| format!("cannot configure TLS: {error}"))?
            .with_root_certificates(parse_cas(ca_certificates)?);
        let mut config = match certificate {
            Some(certificate) => builder.with_client_cert_resolver(certificate),
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        config.resumption = Resumption::disabled();
        Ok(Self { config: Arc::new(config), ca_certificates: ca_certificates.to_owned() })
    }

    /// Performs the handshake, and accepts only a node of the cluster.
    pub(crate) async fn connect<S>(&self, stream: S) -> io::Result<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let name = ServerName::try_from(NODE).map_err(io::Error::other)?;
        let stream = TlsConnector::from(self.config.clone()).connect(name, stream).await;
        stream.map_err(|error| explain(&error))
    }
}

/// Replaces the message of a failed handshake with its most likely cause.
fn explain(error: &io::Error) -> io::Error {
    let cause = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
    let message = match cause {
        Some(Error::InvalidCertificate(
            CertificateError::ExpiredContext { .. } | CertificateError::NotValidYetContext { .. },
        )) => "the node's certificate has expired or is not valid yet; check the clocks of both \
               machines, and renew the node's --node-cert"
            .to_owned(),
        Some(Error::InvalidCertificate(_)) => {
            "the node's certificate is not trusted: the node may belong to another cluster, or the \
             cluster key may have been rotated, after which access files need `dtask token refresh`"
                .to_owned()
        }
        Some(Error::InvalidMessage(_)) => {
            "the node does not use TLS, but credentials were given; to connect to an \
             unauthenticated cluster, omit them (unset DTASK_ACCESS and DTASK_CLUSTER_KEY)"
                .to_owned()
        }
        Some(_) | None => error.to_string(),
    };
    io::Error::new(error.kind(), message)
}
