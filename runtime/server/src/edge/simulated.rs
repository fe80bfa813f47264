//! Replaces `listener` under madsim. A simulated node has no TLS, authentication, connection limits,
//! compression, health checks or reflection.

use std::sync::Arc;

use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use dtask_client::api::ApiError;
use dtask_proto::Rpc;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use tokio::sync::Semaphore;
use tonic::transport::Server;
use tonic::transport::server::Router;

use super::context::RequestContext;
use crate::operations::Permission;
use crate::threads::Spawners;

/// The address of one port of a node. It is bound when serving starts.
pub type Socket = std::net::SocketAddr;

pub fn proxy_permits(_: &Socket) -> Arc<Semaphore> {
    Arc::new(Semaphore::new(Semaphore::MAX_PERMITS))
}

pub(crate) fn grpc_router<F>(server: Server, _http_address: impl Fn() -> F) -> Server {
    server
}

pub(crate) async fn serve_grpc<F>(
    router: Router,
    _peer_router: Router,
    socket: Socket,
    _threads: &Spawners,
    _is_ready: impl Fn() -> F,
) -> Result<(), tonic::transport::Error> {
    router.serve(socket).await
}

pub(crate) const fn grpc_context<T>(_: &tonic::Request<T>) -> Result<RequestContext, ApiError> {
    Ok(RequestContext::anonymous())
}

pub(crate) fn request_releaser<T>(_: &tonic::Request<T>) -> impl Fn(usize) + Clone + use<T> {
    |_| {}
}

pub(crate) const fn compress(router: axum::Router) -> axum::Router {
    router
}

pub(crate) async fn admit_http(
    _route: Option<(Permission, Option<Rpc>)>,
    mut request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    request.extensions_mut().insert(RequestContext::anonymous());
    Ok(next.run(request).await)
}

/// Has its own accept loop, because axum's cannot use simulated sockets.
pub(crate) async fn serve_http(
    socket: Socket,
    router: axum::Router,
    _threads: &Spawners,
) -> std::io::Result<()> {
    let listener = tokio::net::TcpListener::bind(socket).await?;
    loop {
        let (stream, _) = listener.accept().await?;
        let service = TowerToHyperService::new(router.clone());
        tokio::spawn(async move {
            let connection = hyper::server::conn::http1::Builder::new();
            if let Err(error) = connection.serve_connection(TokioIo::new(stream), service).await {
                tracing::debug!(%error, "HTTP connection failed");
            }
        });
    }
}
