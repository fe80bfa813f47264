//! Sends one HTTP or HTTPS request with exactly the given headers to a port on loopback.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use http_body_util::BodyExt as _;
use hyper::Response;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

const HOST: &str = "127.0.0.1";
const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Request<'a> {
    pub(crate) port: u16,
    /// The file with the CA's certificate. Without it, the request does not use TLS.
    pub(crate) ca: Option<&'a Path>,
    pub(crate) method: &'a str,
    pub(crate) path: &'a str,
    /// Lines such as `accept: text/html`. They replace the default `host` and `content-type`.
    pub(crate) headers: &'a [String],
    pub(crate) json: Option<&'a str>,
}

impl Request<'_> {
    /// Returns the response, whatever its status.
    pub(crate) fn send(&self) -> Result<Response<String>> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime
            .block_on(async { tokio::time::timeout(TIMEOUT, self.connect()).await? })
            .with_context(|| format!("{} {}", self.method, self.path))
    }

    async fn connect(&self) -> Result<Response<String>> {
        let stream = TcpStream::connect((HOST, self.port)).await?;
        stream.set_nodelay(true)?;
        let Some(ca) = self.ca else { return self.exchange(stream).await };
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(ca)?)?;
        let config = ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
        let connector = TlsConnector::from(Arc::new(config));
        self.exchange(connector.connect(HOST.try_into()?, stream).await?).await
    }

    async fn exchange(
        &self,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    ) -> Result<Response<String>> {
        let mut request = hyper::Request::builder().method(self.method).uri(self.path);
        for header in self.headers {
            let (name, value) = header.split_once(':').context("a header has no colon")?;
            request = request.header(name, value.trim());
        }
        let mut request = request.body(self.json.unwrap_or_default().to_owned())?;
        let headers = request.headers_mut();
        headers.entry("host").or_insert(format!("{HOST}:{}", self.port).parse()?);
        if self.json.is_some() {
            headers.entry("content-type").or_insert("application/json".parse()?);
        }
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        let (head, body) = sender.send_request(request).await?.into_parts();
        Ok(Response::from_parts(head, String::from_utf8(body.collect().await?.to_bytes().into())?))
    }
}
