//! The encrypted side of a closed door. Our own programs ask for [`NODE`] and get the certificate of
//! that name; everybody else gets one with the node's names, the cluster's or the organisation's own.

#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::Arc;

use dtask_client::credentials::proof::{Papers, judge, names_a_node};
use dtask_client::credentials::shown::{Shown, read_pair};
use dtask_client::credentials::tls::NODE;
use dtask_client::credentials::tls::{VERSIONS, provider};
use dtask_client::credentials::trust::clock;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::server::{Acceptor, NoServerSessionStorage};
use tokio_rustls::server::TlsStream;

/// Both faces of a node.
#[derive(Debug)]
pub struct Locks {
    inner: Arc<ServerConfig>,
    outer: Arc<ServerConfig>,
    /// For the access files of callers.
    authorities: String,
    /// The organisation's own certificates, by their options.
    watched: Vec<(&'static str, Arc<Shown>)>,
}

/// What others are shown.
#[derive(Debug, Default)]
pub struct Outer {
    /// Names and addresses by which they reach the node.
    pub names: Vec<String>,
    /// The organisation's own certificate and its key.
    pub own: Option<(PathBuf, PathBuf)>,
}

impl Locks {
    /// # Errors
    /// In words: a key or certificate that cannot be used.
    pub fn new(papers: Papers, Outer { names, own }: Outer) -> Result<Self, String> {
        let wrong = |error: &dyn std::fmt::Display| format!("cannot configure TLS: {error}");
        let Papers { authorities, inner, keys } = papers;
        let mut watched = Vec::from_iter(keys.is_none().then(|| ("--node-cert", inner.clone())));
        let shown = match (own, keys) {
            (Some((chain, key)), _) => {
                let shown = Shown::of_files(move || read_pair(&chain, &key))?;
                watched.push(("--tls-cert", shown.clone()));
                shown
            }
            (None, Some(keys)) => Shown::derived(move || keys.outer(&names))?,
            (None, None) => inner.clone(),
        };
        let judge = judge(&authorities)?;
        let mut inner = ServerConfig::builder_with_details(provider(), clock(&authorities)?)
            .with_protocol_versions(VERSIONS)
            .map_err(|error| wrong(&error))?
            .with_client_cert_verifier(judge)
            .with_cert_resolver(inner);
        inner.alpn_protocols = vec![b"h2".to_vec()];
        // A ticket would outlive a key that was withdrawn.
        inner.session_storage = Arc::new(NoServerSessionStorage {});
        inner.send_tls13_tickets = 0;
        let mut outer = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(VERSIONS)
            .map_err(|error| wrong(&error))?
            .with_no_client_auth()
            .with_cert_resolver(shown);
        outer.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(Self { inner: Arc::new(inner), outer: Arc::new(outer), authorities, watched })
    }

    /// Certificates that somebody has to renew, a line each.
    pub fn troubles(&self) -> impl Iterator<Item = String> {
        self.watched.iter().filter_map(|(option, shown)| {
            Some(format!("the {option} certificate {}", shown.trouble()?))
        })
    }

    /// The authorities that callers should trust, as PEM.
    pub(crate) fn authorities(&self) -> &str {
        &self.authorities
    }

    /// P11.5: a thread works at one handshake at a time, and lets its other tasks go between two. Nobody
    /// waits for the network while it is his turn.
    pub(crate) async fn turn() -> OwnedMutexGuard<()> {
        thread_local!(static TURNS: Arc<Mutex<()>> = Arc::default());
        TURNS.with(Arc::clone).lock_owned().await
    }

    /// Agrees with whoever has connected on how to speak, and tells whether he is a node.
    pub(crate) async fn open<S>(&self, stream: S) -> std::io::Result<(TlsStream<S>, bool)>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        // A browser that is asked for a certificate opens a dialogue.
        let ours = start.client_hello().server_name() == Some(NODE);
        let config = if ours { &self.inner } else { &self.outer };
        let stream = {
            let _turn = Self::turn().await;
            tokio::task::yield_now().await;
            // Agrees on a key and signs, before anything is awaited.
            start.into_stream(config.clone())
        };
        let stream = stream.await?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let shows_key = chain.first().is_some_and(names_a_node);
        Ok((stream, shows_key))
    }
}
