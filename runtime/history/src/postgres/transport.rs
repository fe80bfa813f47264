//! Opens a socket to a PostgreSQL server and negotiates TLS on it.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context as _, Result, bail, ensure};
use bytes::BytesMut;
use postgres_protocol::message::frontend;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};

use super::settings::Server;
use super::tls::{ALPN, Mode, Tls};

pub(super) trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for S {}

pub(super) enum Address {
    Tcp(SocketAddr),
    Unix(PathBuf),
}

impl Address {
    pub(super) async fn resolve(server: &Server) -> Result<Vec<Self>> {
        Ok(match (server.socket(), server.address) {
            (Some(path), _) => vec![Self::Unix(path)],
            (None, Some(address)) => vec![Self::Tcp((address, server.port).into())],
            (None, None) => tokio::net::lookup_host((&*server.host, server.port))
                .await?
                .map(Self::Tcp)
                .collect(),
        })
    }
}

/// A stream on which a session can start.
pub(super) struct Transport {
    pub(super) stream: Box<dyn ByteStream>,
    /// The server's certificate, if the stream is encrypted.
    pub(super) certificate: Option<CertificateDer<'static>>,
}

impl Transport {
    fn plain(stream: impl ByteStream + 'static) -> Self {
        Self { stream: Box::new(stream), certificate: None }
    }

    /// Connects, and asks for TLS if `asks_for_tls`. As in libpq, a Unix socket never uses TLS.
    /// Fails if the server is unreachable, or does not satisfy the TLS parameters.
    pub(super) async fn open(
        address: &Address,
        host: &str,
        tls: &Tls,
        asks_for_tls: bool,
    ) -> Result<Self> {
        let address = match address {
            Address::Tcp(address) => address,
            Address::Unix(path) => {
                let stream = UnixStream::connect(path).await;
                return stream.map(Self::plain).with_context(|| path.display().to_string());
            }
        };
        let mut stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        if !(asks_for_tls && (tls.is_direct || offers_tls(&mut stream).await?)) {
            ensure!(
                tls.mode < Mode::Require,
                "the server does not support TLS, but it is required"
            );
            return Ok(Self::plain(stream));
        }
        // This name is only sent to the server. The verifier has its own copy of `host`.
        let name = ServerName::try_from(host.to_owned()).unwrap_or_else(|_| address.ip().into());
        let connector = TlsConnector::from(Arc::new(tls.config(host)?));
        let stream = connector.connect(name, stream).await.context("the TLS handshake failed")?;
        let (_, session) = stream.get_ref();
        ensure!(
            !tls.is_direct || session.alpn_protocol() == Some(ALPN),
            "the server did not confirm PostgreSQL's protocol for sslnegotiation=direct"
        );
        let certificate = session.peer_certificates().and_then(<[_]>::first);
        let certificate = certificate.context("the server sent no certificate")?.clone();
        Ok(Self { stream: Box::new(stream), certificate: Some(certificate) })
    }
}

/// Sends an `SSLRequest`. Only 1 byte is read, so no unencrypted data can enter the session.
async fn offers_tls(stream: &mut TcpStream) -> Result<bool> {
    let mut request = BytesMut::new();
    frontend::ssl_request(&mut request);
    stream.write_all(&request).await?;
    match stream.read_u8().await.context("the server closed the connection")? {
        b'S' => Ok(true),
        b'N' => Ok(false),
        b'E' => bail!("the server answered the request for TLS with an error"),
        _ => bail!("the server does not speak PostgreSQL's protocol"),
    }
}
