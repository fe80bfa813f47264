//! The server side of TLS. DTask's own nodes, workers and clients request the server name [`NODE`]
//! and get the node certificate. All others get a certificate for the node's host names, either
//! derived from the cluster key or supplied by the operator.

#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::Arc;

use dtask_client::credentials::node::{Credentials, client_verifier, is_node_certificate};
use dtask_client::credentials::resolver::{CertResolver, read_pair};
use dtask_client::credentials::tls::NODE;
use dtask_client::credentials::tls::{VERSIONS, provider};
use dtask_client::credentials::trust::clock;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::server::{Acceptor, NoServerSessionStorage};
use tokio_rustls::server::TlsStream;

use super::gate::{Gate, Permit};

/// The TLS configurations of a secured node: `internal` for DTask's own programs, which may present
/// a node certificate, and `public` for browsers and other clients.
#[derive(Debug)]
pub struct ServerTls {
    internal: Arc<ServerConfig>,
    public: Arc<ServerConfig>,
    /// The CA certificates as PEM, for access files.
    authorities: String,
    /// The certificates that the operator must renew, each with the option that names its file.
    renewable: Vec<(&'static str, Arc<CertResolver>)>,
}

/// Describes the certificate for browsers and other third-party clients.
#[derive(Debug, Default)]
pub struct PublicCertConfig {
    /// The host names and IP addresses under which clients reach the node.
    pub names: Vec<String>,
    /// The files of the operator's own certificate chain and its private key.
    pub cert_files: Option<(PathBuf, PathBuf)>,
}

impl ServerTls {
    /// Fails with a message that says which key or certificate cannot be used.
    pub fn new(
        credentials: Credentials,
        PublicCertConfig { names, cert_files }: PublicCertConfig,
    ) -> Result<Self, String> {
        let wrong = |error: &dyn std::fmt::Display| format!("cannot configure TLS: {error}");
        let Credentials { ca_certificates, certificate, keys } = credentials;
        let mut renewable =
            Vec::from_iter(keys.is_none().then(|| ("--node-cert", certificate.clone())));
        let resolver = match (cert_files, keys) {
            (Some((chain, key)), _) => {
                let resolver = CertResolver::from_files(move || read_pair(&chain, &key))?;
                renewable.push(("--tls-cert", resolver.clone()));
                resolver
            }
            (None, Some(keys)) => CertResolver::derived(move || keys.public_certificate(&names))?,
            (None, None) => certificate.clone(),
        };
        let judge = client_verifier(&ca_certificates)?;
        let mut certificate =
            ServerConfig::builder_with_details(provider(), clock(&ca_certificates)?)
                .with_protocol_versions(VERSIONS)
                .map_err(|error| wrong(&error))?
                .with_client_cert_verifier(judge)
                .with_cert_resolver(certificate);
        certificate.alpn_protocols = vec![b"h2".to_vec()];
        // A session ticket would stay valid after the cluster key is rotated.
        certificate.session_storage = Arc::new(NoServerSessionStorage {});
        certificate.send_tls13_tickets = 0;
        let mut outer = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(VERSIONS)
            .map_err(|error| wrong(&error))?
            .with_no_client_auth()
            .with_cert_resolver(resolver);
        outer.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(Self {
            internal: Arc::new(certificate),
            public: Arc::new(outer),
            authorities: ca_certificates,
            renewable,
        })
    }

    /// One warning for each certificate that expires soon or could not be reloaded.
    pub fn troubles(&self) -> impl Iterator<Item = String> {
        self.renewable.iter().filter_map(|(option, resolver)| {
            Some(format!("the {option} certificate {}", resolver.trouble()?))
        })
    }

    pub(crate) fn authorities(&self) -> &str {
        &self.authorities
    }

    /// The serial numbers of the trusted CAs.
    pub(crate) fn serial_numbers(&self) -> Vec<String> {
        dtask_client::credentials::trust::serial_numbers(&self.authorities)
    }

    /// Waits for this thread's handshake permit. A thread computes one handshake at a time and runs
    /// its other tasks in between (P11.5). Do not wait for the network while holding the permit.
    pub(crate) async fn handshake_permit() -> Permit<()> {
        // Clients have no principal before their handshake, so they all share one key.
        thread_local!(static GATE: Gate<()> = Gate::new(1, usize::MAX));
        GATE.with(Gate::clone).enter((), 1).await
    }

    /// Performs the TLS handshake. The flag is true if the client presented a node certificate.
    pub(crate) async fn accept<S>(&self, stream: S) -> std::io::Result<(TlsStream<S>, bool)>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        // Only DTask's programs are asked for a certificate, because a browser would show a dialog.
        let is_internal = start.client_hello().server_name() == Some(NODE);
        let config = if is_internal { &self.internal } else { &self.public };
        let stream = {
            let _turn = Self::handshake_permit().await;
            tokio::task::yield_now().await;
            // This does the key exchange and the signature synchronously.
            start.into_stream(config.clone())
        };
        let stream = stream.await?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let is_node = chain.first().is_some_and(is_node_certificate);
        Ok((stream, is_node))
    }
}
