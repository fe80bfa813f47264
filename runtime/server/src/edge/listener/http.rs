//! The HTTP port on real sockets: its connections, admission of requests, and compression.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::http::header::ACCEPT_ENCODING;
use axum::middleware::Next;
use axum::response::Response;
use dtask_client::api::{ApiError, Reason};
use dtask_core::limits::HEADERS_TIMEOUT;
use dtask_proto::Rpc;
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tower::ServiceExt as _;
use tower_http::compression::CompressionLayer;
use tower_http::compression::predicate::{DefaultPredicate, NotForContentType, Predicate as _};

use super::Socket;
use super::distribute::distribute;
use super::drain::DrainOnDrop;
use crate::edge::authn::Freshness;
use crate::edge::connections::{
    self, AdmittedRequest, Connection, LimitedStream, RequestBody, ResponseBody,
};
use crate::edge::context::RequestContext;
use crate::operations::{self, Permission, RequestClass};
use crate::threads::Spawners;

/// The interval between pings on an idle HTTP/2 connection.
const KEEP_ALIVE: Duration = Duration::from_secs(10);
/// The memory that compressing one response takes.
const COMPRESSOR_BYTES: usize = 256 << 10;

/// Compresses responses, which shrinks lists and the web UI's files to a quarter. Logs and events are
/// exempt, because clients read them line by line.
pub(crate) fn compress(router: Router) -> Router {
    let streams = NotForContentType::const_new("text/plain");
    router.layer(CompressionLayer::new().compress_when(DefaultPredicate::new().and(streams)))
}

/// Authorizes a request, applies the same limits as for gRPC, and attaches its [`RequestContext`].
/// `route` is the required permission and the matching RPC, or `None` for a public route.
pub(crate) async fn admit_http(
    route: Option<(Permission, Option<Rpc>)>,
    mut request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let Some(connection) = request.extensions().get::<Arc<Connection>>().cloned() else {
        // Only tests call the router without a connection.
        request.extensions_mut().insert(RequestContext::anonymous());
        return Ok(next.run(request).await);
    };
    // Public routes are served even under overload, and do not protect their connection.
    let Some((needs, rpc)) = route else { return Ok(next.run(request).await) };
    let context = match connection.admit(needs, &request, Freshness::Unchecked) {
        Err(error) if error.is(Reason::NoLeader) => {
            let freshness = Box::pin(connection.catch_up()).await;
            connection.admit(needs, &request, freshness)?
        }
        admitted => admitted?,
    };
    let kind = match rpc.map(operations::admission) {
        Some((_, RequestClass::Stream)) => RequestClass::Stream,
        // Each route limits the size of its own body.
        _ if request.uri().path().starts_with("/v1/") => RequestClass::Payload,
        _ => RequestClass::Internal,
    };
    let call = AdmittedRequest::new(connection, kind, context.clone())?;
    let compressed =
        kind != RequestClass::Stream && request.headers().contains_key(ACCEPT_ENCODING);
    let overhead = if compressed { COMPRESSOR_BYTES } else { 0 };
    if request.body().is_end_stream() {
        call.activate()?;
    }
    request.extensions_mut().insert(context);
    let request = request.map(|body| Body::new(RequestBody::new(body, call.clone())));
    let response = next.run(request).await;
    match call.refused().or_else(|| call.activate().err()) {
        Some(overloaded) => Err(overloaded.into()),
        None => Ok(response.map(|body| Body::new(ResponseBody::new(body, call, overhead)))),
    }
}

/// Serves `router` on the I/O threads. Dropping the future closes the port, but does not interrupt
/// requests in progress.
pub(crate) async fn serve_http(
    socket: Socket,
    router: Router,
    threads: &Spawners,
) -> std::io::Result<()> {
    let listener = tokio::net::TcpListener::from_std(socket.listener)?;
    let serve = move |stream| drop(tokio::spawn(serve_connection(stream, router.clone())));
    let threads = threads.io.iter().zip(std::iter::repeat(serve)).collect();
    match distribute(listener, &socket.limiter, threads).await {}
}

async fn serve_connection(stream: LimitedStream, router: Router) {
    let Some(stream) = connections::handshake(stream).await else { return };
    let connection = stream.connection().clone();
    let service = hyper::service::service_fn(move |mut request: hyper::Request<Incoming>| {
        // A load balancer may keep its connection: HTTP/1 has one probe at a time.
        let is_probe = ["/healthz", "/readyz", "/voterz"].contains(&request.uri().path());
        if !is_probe || request.version() >= hyper::Version::HTTP_2 {
            connection.count_unauthenticated();
        }
        request.extensions_mut().insert(connection.clone());
        router.clone().oneshot(request.map(|body| Body::new(DrainOnDrop::new(body))))
    });
    let mut server = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
    server.http1().timer(TokioTimer::new()).header_read_timeout(HEADERS_TIMEOUT);
    server.http2().timer(TokioTimer::new()).keep_alive_interval(KEEP_ALIVE);
    if let Err(error) = server.serve_connection(TokioIo::new(stream), service).await {
        tracing::debug!(%error, "HTTP connection failed");
    }
}
