//! The gRPC port on real sockets: the accept loop, health checks and reflection.

use std::convert::Infallible;
use std::error::Error;
use std::sync::Arc;

use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse as _;
use dtask_client::api::ApiError;
use dtask_client::net::Receipts;
use futures_util::{StreamExt as _, stream};
use tokio::net::{TcpListener, UnixListener};
use tonic::transport::Server;
use tonic::transport::server::Router;
use tonic::{Request, Status};
use tower::layer::util::{Identity, Stack};

use super::{Socket, health};
use crate::edge::authn::unauthenticated;
use crate::edge::connections::{self, AdmissionLayer, AdmittedRequest};
use crate::edge::context::RequestContext;

type GrpcRouter = Router<Stack<AdmissionLayer, Identity>>;

/// An empty router that admits each request before a service sees it. A client that does not speak
/// gRPC is referred to `http_address`.
pub(crate) fn grpc_router<F: Future<Output = String> + Send + 'static>(
    server: Server,
    http_address: impl Fn() -> F + Clone + Send + Sync + 'static,
) -> GrpcRouter {
    let fallback = move |request: axum::extract::Request| async move {
        let kind = request.headers().get(CONTENT_TYPE);
        if kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc")) {
            return Status::unimplemented("unknown gRPC service").into_http();
        }
        let at = http_address().await;
        let text = format!("this is the node's gRPC port; the HTTP API and web UI are at {at}\n");
        (StatusCode::MISDIRECTED_REQUEST, text).into_response()
    };
    let routes = tonic::service::Routes::from(axum::Router::new().fallback(fallback));
    // Any web page can send HTTP/1 requests, so `AdmissionLayer` sends them all to the fallback.
    server.layer(AdmissionLayer).accept_http1(true).add_routes(routes)
}

/// Serves `router`, health checks and reflection on the port and on the admin socket.
pub(crate) async fn serve_grpc<F: Future<Output = bool>>(
    router: GrpcRouter,
    socket: Socket,
    is_ready: impl Fn() -> F,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let (reporter, health_service) = tonic_health::server::health_reporter();
    health::report(&reporter, false).await;
    let describe = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(dtask_proto::DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_types::pb::FILE_DESCRIPTOR_SET)
    };
    // Many clients, including grpcio, still use v1alpha.
    let (reflection, reflection_alpha) = (describe().build_v1()?, describe().build_v1alpha()?);
    let (listener, limiter) = (TcpListener::from_std(socket.listener)?, socket.limiter);
    let accepted = stream::unfold((listener, limiter.clone()), |(listener, limiter)| async move {
        Some((connections::accept(&listener, &limiter).await, (listener, limiter)))
    });
    // Handshakes run concurrently, so that a silent client delays no other.
    let clients = accepted.map(connections::handshake).buffer_unordered(limiter.connections_max());
    let admin = socket.admin.map(UnixListener::from_std).transpose()?;
    let admins = stream::unfold((admin, limiter.clone()), |(admin, limiter)| async move {
        let stream = connections::accept_admin(admin.as_ref()?, &limiter).await;
        Some((Some(stream), (admin, limiter)))
    });
    let incoming = stream::select(clients, admins)
        .filter_map(std::future::ready)
        .map(|stream| Ok::<_, Infallible>(Receipts::new(stream)));
    let served = router
        .add_service(health_service)
        .add_service(reflection)
        .add_service(reflection_alpha)
        .serve_with_incoming(incoming);
    tokio::select! {
        served = served => Ok(served?),
        () = limiter.run_evictions() => Ok(()),
        never = health::report_changes(&reporter, is_ready) => match never {},
    }
}

/// The context that `request` was admitted with. Fails if it bypassed admission.
pub(crate) fn grpc_context<T>(request: &Request<T>) -> Result<RequestContext, ApiError> {
    let call = request.extensions().get::<Arc<AdmittedRequest>>().ok_or_else(unauthenticated)?;
    Ok(call.context().clone())
}

/// Returns a function that releases a stream's processed bytes from the node's limit.
pub(crate) fn request_releaser<T>(request: &Request<T>) -> impl Fn(usize) + Clone + use<T> {
    let call = request.extensions().get::<Arc<AdmittedRequest>>().cloned();
    move |bytes| call.iter().for_each(|call| call.release(bytes))
}
