//! One request over one connection, which ends with the future: nothing of a stopped attempt goes on.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dtask_core::limits;
use dtask_runtime::api::http::Payload;
use http_body_util::{BodyExt as _, Full};
use hyper::header::HOST;
use hyper::{HeaderMap, Request, Response};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{ClientConfig, RootCertStore, crypto};
use tower::Service as _;
use url::{Position, Url};

/// How long a host may take to let somebody in. Its answer may take as long as the task's timeout.
const CONNECT_MAX: Duration = Duration::from_secs(10);

type Broken = Box<dyn Error + Send + Sync>;

/// A connection, encrypted or not.
trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// Believes the public authorities, and these.
pub(super) fn believing(mut authorities: RootCertStore) -> TlsConnector {
    authorities.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
    let config = ClientConfig::builder_with_provider(Arc::new(crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("ring has ciphers for the default versions")
        .with_root_certificates(authorities)
        .with_no_client_auth();
    Arc::new(config).into()
}

/// Sends a request, its own headers laid over `headers`. An answer is read until it has passed the
/// bound of a result.
pub(super) async fn send(
    tls: &TlsConnector,
    call: &Payload,
    mut headers: HeaderMap,
) -> Result<Response<Vec<u8>>, Broken> {
    headers.extend(call.headers.clone());
    headers.insert(HOST, call.url.authority().parse()?);
    if !call.method.is_safe() {
        // Also when it is zero: some servers insist.
        headers.insert(hyper::header::CONTENT_LENGTH, call.body.len().into());
    }
    let mut request = Request::new(Full::<Bytes>::new(call.body.clone()));
    *request.method_mut() = call.method.clone();
    *request.uri_mut() = call.url[Position::BeforePath..Position::AfterQuery].parse()?;
    *request.headers_mut() = headers;
    let stream = tokio::time::timeout(CONNECT_MAX, connect(tls, &call.url)).await;
    let stream = stream.map_err(|_| format!("no connection within {CONNECT_MAX:?}"))??;
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let mut answer = std::pin::pin!(async {
        let (head, mut body) = sender.send_request(request).await?.into_parts();
        let mut data = Vec::new();
        let framed =
            ["content-length", "transfer-encoding"].iter().any(|it| head.headers.contains_key(*it));
        while data.len() <= limits::RESULT_BYTES_MAX
            && let Some(frame) = body.frame().await
        {
            match frame {
                Ok(frame) => data.extend_from_slice(&frame.into_data().unwrap_or_default()),
                Err(error) if framed => return Err(error.into()),
                // It ends with the connection, which many servers close without TLS's last word.
                Err(_) => break,
            }
        }
        Ok(Response::from_parts(head, data))
    });
    tokio::select! {
        biased;
        answer = &mut answer => return answer,
        _ = connection => {}
    }
    // It has all that came, or hears why not.
    answer.await
}

async fn connect(tls: &TlsConnector, url: &Url) -> Result<Box<dyn Stream>, Broken> {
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
