//! Sends one HTTP request over its own connection. No background task drives it, so nothing
//! continues after its future is dropped. `http` tasks and single sign-on use it.

use std::error::Error;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::header::HOST;
use hyper::http::response::Parts;
use hyper::{HeaderMap, Method, Request};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
pub use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};
use tower::Service as _;
use url::Position;
pub use url::Url;

use super::self_signed::Verifier;
use crate::cause::cause;
use crate::credentials::tls::ring_provider;
use crate::credentials::trust::parse_cas;

/// The connect timeout. The caller limits the wait for the response.
const CONNECT_MAX: Duration = Duration::from_secs(10);

type BoxError = Box<dyn Error + Send + Sync>;

/// A connection with or without TLS.
trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// Like [`tls_connector_trusting`], with the certificates in a PEM file, if there is one.
pub fn tls_connector_for(ca_file: Option<&std::path::Path>) -> Result<TlsConnector, String> {
    let Some(path) = ca_file else { return Ok(tls_connector()) };
    let pem = crate::text::read(path).map_err(|error| error.to_string());
    pem.and_then(|pem| tls_connector_trusting(&pem))
        .map_err(|why| format!("{}: {why}", path.display()))
}

/// Creates a TLS connector that trusts the public CAs.
pub fn tls_connector() -> TlsConnector {
    connector(RootCertStore::empty(), Vec::new())
}

/// Creates a TLS connector that trusts the public CAs and the certificates in `pem`. Each is a
/// CA's, or a server's own self-signed one.
pub fn tls_connector_trusting(pem: &str) -> Result<TlsConnector, String> {
    let listed = CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect();
    Ok(connector(parse_cas(pem)?, listed))
}

fn connector(mut authorities: RootCertStore, listed: Vec<CertificateDer<'static>>) -> TlsConnector {
    authorities.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
    let provider = Arc::new(ring_provider());
    let chains = WebPkiServerVerifier::builder_with_provider(authorities.into(), provider.clone());
    let chains = chains.build().expect("there are public CAs");
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("ring has ciphers for the default versions")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier { chains, listed }))
        .with_no_client_auth();
    Arc::new(config).into()
}

/// A response whose body has not been read yet. Dropping it closes the connection.
pub struct HttpResponse {
    pub head: Parts,
    body: Incoming,
    connection: ConnectionDriver,
}

impl HttpResponse {
    /// Appends the body to `data`, until the body ends or `data` is longer than `limit`.
    pub async fn read(&mut self, data: &mut Vec<u8>, limit: usize) -> Result<(), BoxError> {
        let headers = &self.head.headers;
        let framed =
            headers.contains_key("content-length") || headers.contains_key("transfer-encoding");
        while data.len() <= limit
            && let Some(frame) = self.connection.drive(self.body.frame()).await
        {
            match frame {
                Ok(frame) => data.extend_from_slice(&frame.into_data().unwrap_or_default()),
                // The body ends with the connection, and many servers omit `close_notify`.
                Err(error) if !framed && is_unexpected_eof(&error) => break,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}

fn is_unexpected_eof(error: &(dyn std::error::Error + 'static)) -> bool {
    let mut causes = std::iter::successors(Some(error), |&it| it.source());
    causes.any(|it| {
        it.downcast_ref::<std::io::Error>()
            .is_some_and(|it| it.kind() == std::io::ErrorKind::UnexpectedEof)
    })
}

/// Hyper's future that performs the I/O of a connection; `None` once it has completed.
struct ConnectionDriver(Option<Pin<Box<dyn Future<Output = hyper::Result<()>> + Send>>>);

impl ConnectionDriver {
    /// Performs I/O until `wanted` resolves.
    async fn drive<T>(&mut self, wanted: impl Future<Output = T>) -> T {
        let mut wanted = std::pin::pin!(wanted);
        if let Some(connection) = &mut self.0 {
            tokio::select! {
                biased;
                output = &mut wanted => return output,
                _ = connection => self.0 = None,
            }
        }
        // Hyper has delivered all data, or the error.
        wanted.await
    }
}

/// The size limit of a response that [`fetch`] reads.
const FETCH_BYTES_MAX: usize = 1 << 20;

/// Sends a GET, or a POST if there is a body, and returns the response's status and body. Fails if
/// that takes longer than `limit`. It follows no redirects.
pub async fn fetch(
    tls: &TlsConnector,
    url: &Url,
    headers: &[(&'static str, &str)],
    body: Option<String>,
    limit: Duration,
) -> Result<(u16, Vec<u8>), String> {
    let exchange = async {
        let mut all = HeaderMap::new();
        for (name, value) in
            [("accept", "application/json"), ("user-agent", "dtask")].iter().chain(headers)
        {
            all.insert(*name, value.parse()?);
        }
        let method = if body.is_some() { Method::POST } else { Method::GET };
        let mut response = send(tls, url, method, all, body.unwrap_or_default().into()).await?;
        let mut data = Vec::new();
        response.read(&mut data, FETCH_BYTES_MAX).await?;
        if data.len() > FETCH_BYTES_MAX {
            return Err("the response is larger than 1 MiB".into());
        }
        Ok::<_, BoxError>((response.head.status.as_u16(), data))
    };
    let result = tokio::time::timeout(limit, exchange).await;
    result.map_err(|_| format!("no response within {limit:?}"))?.map_err(|error| cause(&*error))
}

/// Sends a request and waits for the response's head.
pub async fn send(
    tls: &TlsConnector,
    url: &Url,
    method: Method,
    mut headers: HeaderMap,
    body: Bytes,
) -> Result<HttpResponse, BoxError> {
    headers.insert(HOST, url.authority().parse()?);
    if !method.is_safe() {
        // Some servers require this header even if the length is zero.
        headers.insert(hyper::header::CONTENT_LENGTH, body.len().into());
    }
    let mut request = Request::new(Full::<Bytes>::new(body));
    *request.method_mut() = method;
    *request.uri_mut() = url[Position::BeforePath..Position::AfterQuery].parse()?;
    *request.headers_mut() = headers;
    let stream = tokio::time::timeout(CONNECT_MAX, connect(tls, url)).await;
    let stream = stream.map_err(|_| format!("cannot connect within {CONNECT_MAX:?}"))??;
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let mut connection = ConnectionDriver(Some(Box::pin(connection)));
    let (head, body) = connection.drive(sender.send_request(request)).await?.into_parts();
    Ok(HttpResponse { head, body, connection })
}

/// Whether the server may have received a request for which [`send`] returned this error.
pub fn may_have_arrived(error: &BoxError) -> bool {
    // Only the exchange on an open connection fails with this type.
    error.is::<hyper::Error>()
}

async fn connect(tls: &TlsConnector, url: &Url) -> Result<Box<dyn Stream>, BoxError> {
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    let stream = tcp.call(url[..Position::BeforePath].parse()?).await?.into_inner();
    if url.scheme() == "http" {
        return Ok(Box::new(stream));
    }
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    Ok(Box::new(tls.connect(ServerName::try_from(host.to_owned())?, stream).await?))
}
