//! The gRPC port on real sockets: its servers, health checks and reflection.

use std::convert::Infallible;
use std::error::Error;
use std::sync::Arc;

use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse as _;
use dtask_client::api::ApiError;
use dtask_client::net::Receipts;
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::Server;
use tonic::transport::server::Router;
use tonic::{Request, Status};
use tower::layer::util::{Identity, Stack};

use super::distribute::distribute;
use super::placement::{PEER_CONNECTIONS_MAX, PlacedStream};
use super::{Socket, health};
use crate::edge::authn::unauthenticated;
use crate::edge::connections::{self, AdmissionLayer, AdmittedRequest, LimitedStream};
use crate::edge::context::RequestContext;
use crate::threads::{Spawner, Spawners};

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

/// Serves `router`, health checks and reflection on the I/O threads, for the port and the admin
/// socket. Connections that announce a peer get `peer_router` on the peers thread.
pub(crate) async fn serve_grpc<F: Future<Output = bool>>(
    router: GrpcRouter,
    peer_router: GrpcRouter,
    socket: Socket,
    threads: &Spawners,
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
    let admin = socket.admin.map(UnixListener::from_std).transpose()?;
    let router =
        router.add_service(health_service).add_service(reflection).add_service(reflection_alpha);
    let peers = start_server(&threads.peers, peer_router, PlacedStream::moved_to_this_thread);
    let peer_permits = Arc::new(Semaphore::new(PEER_CONNECTIONS_MAX));
    let mut servers = Vec::new();
    for thread in &threads.io {
        servers.push((thread, start_server(thread, router.clone(), Some)));
    }
    let mut openers = Vec::new();
    for (thread, own) in &servers {
        let (own, peers, permits) = (own.clone(), peers.clone(), peer_permits.clone());
        // Handshakes run concurrently, so that a silent client delays no other.
        openers.push((*thread, move |stream| {
            tokio::spawn(open(stream, own.clone(), peers.clone(), permits.clone()));
        }));
    }
    let admins = async {
        while let (Some(admin), Some((_, server))) = (&admin, servers.first()) {
            let stream = connections::accept_admin(admin, &limiter).await;
            let _stopping = server.send(PlacedStream::here(stream));
        }
        std::future::pending::<Infallible>().await
    };
    tokio::select! {
        never = distribute(listener, &limiter, openers) => match never {},
        never = admins => match never {},
        () = limiter.run_evictions() => Ok(()),
        never = health::report_changes(&reporter, is_ready) => match never {},
    }
}

/// The connections for one thread's server. The connection limit bounds the queue.
type ServerQueue = mpsc::UnboundedSender<PlacedStream>;

/// Serves `router` on `thread`, which first passes each connection through `prepare`.
fn start_server(
    thread: &Spawner,
    router: GrpcRouter,
    prepare: fn(PlacedStream) -> Option<PlacedStream>,
) -> ServerQueue {
    let (queue, streams) = mpsc::unbounded_channel();
    let incoming = UnboundedReceiverStream::new(streams)
        .filter_map(prepare)
        .map(|stream| Ok::<_, Infallible>(Receipts::new(stream)));
    thread.spawn_essential(async move {
        if let Err(error) = router.serve_with_incoming(incoming).await {
            tracing::error!(error = ?error, "the gRPC server failed");
        }
    });
    queue
}

/// Performs a connection's handshake, and passes it to this thread's server or to that for peers.
async fn open(
    stream: LimitedStream,
    own: ServerQueue,
    peers: ServerQueue,
    permits: Arc<Semaphore>,
) {
    let Some(stream) = connections::handshake(stream).await else { return };
    let Some(stream) = PlacedStream::place(stream, permits).await else { return };
    let server = if stream.is_for_peers_thread() { peers } else { own };
    let _stopping = server.send(stream);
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
