//! The JSON surface of a node (docs/reference/http-api.md): the schema's messages in DTask's own mapping
//! over the same calls that gRPC has.
//!
//! It runs on a runtime of its own beside the node's, so that a long list or a slow reader never
//! delays a heartbeat.

mod cluster;
mod conditions;
mod edge;
mod events;
mod executions;
mod files;
pub mod input;
mod openapi;
pub mod origin;
mod overview;
mod page;
mod query;
#[cfg(not(madsim))]
mod rest;
mod routes;
mod script;
mod settings;
mod tasks;
#[cfg(all(test, not(madsim)))]
mod tests;
#[cfg(not(madsim))]
mod tokens;
mod trace;

use std::sync::Arc;

#[cfg(not(madsim))]
use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
#[cfg(not(madsim))]
use axum::http::header::ACCEPT_ENCODING;
use axum::middleware::Next;
#[cfg(not(madsim))]
use axum::response::IntoResponse as _;
use axum::response::Response;
use axum::{Router, middleware};
use tokio::sync::watch;
#[cfg(not(madsim))]
use tower_http::compression::CompressionLayer;
#[cfg(not(madsim))]
use tower_http::compression::predicate::{DefaultPredicate, NotForContentType, Predicate};

#[cfg(not(madsim))]
use self::edge::Problem;
use self::origin::Names;
use crate::edge::auth::RequestContext;
#[cfg(not(madsim))]
use crate::edge::connections;
use crate::edge::listener::Socket;
use crate::service::Service;

/// A silent HTTP/2 connection is probed this often.
#[cfg(not(madsim))]
const KEEP_ALIVE: std::time::Duration = std::time::Duration::from_secs(10);

/// What it takes to compress one answer.
#[cfg(not(madsim))]
const COMPRESSOR_BYTES: usize = 256 << 10;

/// What every route has.
#[derive(Clone)]
pub struct Surface {
    service: Arc<Service>,
    names: Names,
}

/// The routes over the calls of a node that goes by `names`.
pub fn router(service: Arc<Service>, names: Names) -> Router {
    let surface = Surface { service, names };
    let router = routes::router()
        .merge(page::routes())
        .fallback(edge::no_such_path)
        .method_not_allowed_fallback(edge::no_such_method)
        .layer(middleware::from_fn(let_in))
        .layer(middleware::from_fn_with_state(surface.clone(), origin::guard))
        .layer(middleware::from_fn_with_state(surface.clone(), edge::dress))
        .with_state(surface);
    #[cfg(not(madsim))]
    let router = router.layer(squeeze());
    router
}

/// Answers leave compressed for whoever takes that: lists and the page's files are a quarter then. Logs
/// and events are read line by line, and do not wait for more of them.
#[cfg(not(madsim))]
fn squeeze() -> CompressionLayer<impl Predicate> {
    let streams = NotForContentType::const_new("text/plain");
    CompressionLayer::new().compress_when(DefaultPredicate::new().and(streams))
}

/// A request shows who asks, waits for room and is weighed like one of gRPC.
#[cfg(not(madsim))]
async fn let_in(mut request: Request, next: Next) -> Response {
    let Some(guest) = request.extensions().get::<Arc<connections::Guest>>().cloned() else {
        // Tests ask without a connection.
        request.extensions_mut().insert(RequestContext::anonymous());
        return next.run(request).await;
    };
    // What everybody may ask is answered in any crowd, and keeps no place in one.
    let Some((needs, rpc)) = routes::needs(&request) else { return next.run(request).await };
    let visit = match guest.admit(needs, &request) {
        Ok(visit) => visit,
        Err(fault) => return Problem(fault).into_response(),
    };
    let kind = match rpc.map(connections::Kind::from) {
        Some(connections::Kind::Stream) => connections::Kind::Stream,
        // Each route bounds its body itself.
        _ if request.uri().path().starts_with("/v1/") => connections::Kind::Laden,
        _ => connections::Kind::Machine,
    };
    let call = match connections::Call::new(guest, kind, visit.clone()) {
        Ok(call) => call,
        Err(crowded) => return Problem(crowded.into()).into_response(),
    };
    let squeezed =
        kind != connections::Kind::Stream && request.headers().contains_key(ACCEPT_ENCODING);
    let beside = if squeezed { COMPRESSOR_BYTES } else { 0 };
    if request.body().is_end_stream()
        && let Err(crowded) = call.work()
    {
        return Problem(crowded.into()).into_response();
    }
    request.extensions_mut().insert(visit);
    let request = request.map(|body| Body::new(connections::Received::new(body, call.clone())));
    let answer = next.run(request).await;
    match call.refused().or_else(|| call.work().err()) {
        Some(crowded) => Problem(crowded.into()).into_response(),
        None => answer.map(|body| Body::new(connections::Answered::new(body, call, beside))),
    }
}

/// In simulation there is room for everybody.
#[cfg(madsim)]
async fn let_in(mut request: Request, next: Next) -> Response {
    request.extensions_mut().insert(RequestContext::anonymous());
    next.run(request).await
}

/// Serves until `shutdown` becomes true. Requests under way go on for as long as the runtime does.
#[cfg(not(madsim))]
pub async fn serve(
    socket: Socket,
    service: Arc<Service>,
    names: Names,
    mut shutdown: watch::Receiver<bool>,
) -> std::io::Result<()> {
    use dtask_core::limits::HEADERS_MAX;
    use hyper::body::Incoming;
    use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
    use tower::ServiceExt as _;

    let listener = tokio::net::TcpListener::from_std(socket.listener)?;
    let routes = router(service, names);
    let mut server = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
    server.http1().timer(TokioTimer::new()).header_read_timeout(HEADERS_MAX);
    server.http2().timer(TokioTimer::new()).keep_alive_interval(KEEP_ALIVE);
    loop {
        let connection = tokio::select! {
            biased;
            _or_dropped = shutdown.wait_for(|stop| *stop) => return Ok(()),
            connection = connections::accept(&listener, &socket.room) => connection,
        };
        let (routes, server) = (routes.clone(), server.clone());
        tokio::spawn(async move {
            let Some(connection) = connections::greet(connection).await else { return };
            let guest = connection.guest().clone();
            let service =
                hyper::service::service_fn(move |mut request: hyper::Request<Incoming>| {
                    // A balancer keeps its connection, on which it asks one question at a time.
                    let probes = ["/healthz", "/readyz"].contains(&request.uri().path());
                    if !probes || request.version() >= hyper::Version::HTTP_2 {
                        guest.knocks();
                    }
                    request.extensions_mut().insert(guest.clone());
                    routes.clone().oneshot(request.map(|body| Body::new(rest::Rest::new(body))))
                });
            if let Err(error) = server.serve_connection(TokioIo::new(connection), service).await {
                tracing::debug!(%error, "HTTP connection failed");
            }
        });
    }
}

/// The same over simulated sockets, which axum's own accept loop does not know.
#[cfg(madsim)]
pub async fn serve(
    socket: Socket,
    service: Arc<Service>,
    names: Names,
    mut shutdown: watch::Receiver<bool>,
) -> std::io::Result<()> {
    use hyper_util::rt::TokioIo;
    use hyper_util::service::TowerToHyperService;

    let listener = tokio::net::TcpListener::bind(socket).await?;
    let routes = router(service, names);
    loop {
        let (stream, _) = tokio::select! {
            biased;
            _or_dropped = shutdown.wait_for(|stop| *stop) => return Ok(()),
            accepted = listener.accept() => accepted?,
        };
        let service = TowerToHyperService::new(routes.clone());
        tokio::spawn(async move {
            let connection = hyper::server::conn::http1::Builder::new();
            if let Err(error) = connection.serve_connection(TokioIo::new(stream), service).await {
                tracing::debug!(%error, "HTTP connection failed");
            }
        });
    }
}
