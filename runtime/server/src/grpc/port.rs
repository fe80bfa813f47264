//! The gRPC port of a node: every service on one listener, with health and reflection.
//!
//! The services and their limits are the same text in simulation; only the listener differs there.

use std::sync::Arc;
use std::time::Duration;

use dtask_client::net::{FRAME_BYTES, WINDOW_BYTES};
use dtask_core::limits;
#[cfg(not(madsim))]
use dtask_proto::v1::access_service_server::AccessServiceServer;
use dtask_proto::v1::cluster_service_server::ClusterServiceServer;
use dtask_proto::v1::overview_service_server::OverviewServiceServer;
use dtask_proto::v1::peer_service_server::PeerServiceServer;
use dtask_proto::v1::queue_service_server::QueueServiceServer;
use dtask_proto::v1::task_service_server::TaskServiceServer;
use dtask_proto::v1::worker_admin_service_server::WorkerAdminServiceServer;
use dtask_proto::v1::worker_service_server::WorkerServiceServer;
#[cfg(not(madsim))]
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use tonic::transport::Server;
use tonic::transport::server::Router;
#[cfg(not(madsim))]
use tower::layer::util::{Identity, Stack};

#[cfg(not(madsim))]
use super::{AccessEdge, health};
use super::{
    ClusterEdge, OverviewEdge, PeerEdge, QueueEdge, SessionEdge, TaskEdge, WorkerAdminEdge,
};
#[cfg(not(madsim))]
use crate::edge::connections;
use crate::edge::listener::Socket;
use crate::service::{Api, Service};

/// A silent connection is probed this often, so that a vanished caller does not wait for ever.
const KEEP_ALIVE: Duration = Duration::from_secs(10);
/// Calls under way on one connection: a load generator multiplexes its clients.
const STREAMS_MAX: u32 = 10_000;

/// Serves until dropped.
pub fn serve(socket: Socket, service: Arc<Service>) -> BoxFuture<'static, ()> {
    // Boxed: so it is compiled here, beside the crate that awaits it and not in it.
    Box::pin(async move {
        if let Err(error) = accept(services(service.clone()), socket, &service.anonymous()).await {
            tracing::error!(error = ?error, "the gRPC server failed");
        }
    })
}

/// The port, whose calls are watched. Simulated connections are no open files.
#[cfg(not(madsim))]
type Port = Server<Stack<connections::Watch, Identity>>;
#[cfg(madsim)]
type Port = Server;

/// The port with its services.
#[cfg(not(madsim))]
type Services = Router<Stack<connections::Watch, Identity>>;
#[cfg(madsim)]
type Services = Router;

#[cfg(not(madsim))]
fn server() -> Port {
    Server::builder().layer(connections::Watch)
}

#[cfg(madsim)]
fn server() -> Port {
    Server::builder()
}

fn services(service: Arc<Service>) -> Services {
    let max = limits::MESSAGE_BYTES_MAX;
    let server = server()
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES)
        .http2_keepalive_interval(Some(KEEP_ALIVE))
        .max_concurrent_streams(STREAMS_MAX);
    let tasks = TaskServiceServer::new(TaskEdge(service.clone()))
        .max_decoding_message_size(max)
        .max_encoding_message_size(max);
    #[cfg(not(madsim))]
    let services = begin(server, tasks, service.clone());
    // The simulated transport carries nothing but gRPC.
    #[cfg(madsim)]
    let services = {
        let mut server = server;
        server.add_service(tasks)
    };
    #[cfg(not(madsim))]
    let services = services.add_service(AccessServiceServer::new(AccessEdge(service.clone())));
    services
        .add_service(ClusterServiceServer::new(ClusterEdge(service.clone())))
        .add_service(QueueServiceServer::new(QueueEdge(service.clone())))
        .add_service(OverviewServiceServer::new(OverviewEdge(service.clone())))
        .add_service(WorkerAdminServiceServer::new(WorkerAdminEdge(service.clone())))
        .add_service(
            WorkerServiceServer::new(SessionEdge(service.clone()))
                .max_decoding_message_size(max)
                .max_encoding_message_size(max),
        )
        .add_service(
            PeerServiceServer::new(PeerEdge::new(service))
                .max_decoding_message_size(max)
                .max_encoding_message_size(max),
        )
}

/// The first service, and a word for those who came for HTTP. `Watch` lets them no further: a web
/// page could send a call by HTTP/1.
#[cfg(not(madsim))]
fn begin(server: Port, tasks: TaskServiceServer<TaskEdge>, service: Arc<Service>) -> Services {
    use axum::extract::Request;
    use axum::http::StatusCode;
    use axum::http::header::CONTENT_TYPE;
    use axum::response::IntoResponse as _;

    let elsewhere = async move |request: Request| {
        let kind = request.headers().get(CONTENT_TYPE);
        if kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc")) {
            return tonic::Status::unimplemented("unknown gRPC service").into_http();
        }
        let at = service.anonymous().other_port(|node| node.http).await;
        let text = format!("this is the node's gRPC port; the HTTP API and web UI are at {at}\n");
        (StatusCode::MISDIRECTED_REQUEST, text).into_response()
    };
    let routes = tonic::service::Routes::from(axum::Router::new().fallback(elsewhere));
    server.accept_http1(true).add_routes(routes).add_service(tasks)
}

#[cfg(not(madsim))]
async fn accept(
    services: Services,
    socket: Socket,
    service: &Api,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let (reporter, health_service) = tonic_health::server::health_reporter();
    health::report(&reporter, false).await;
    // Many clients, grpcio's among them, still ask by the older name.
    let describe = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(dtask_proto::DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_types::pb::FILE_DESCRIPTOR_SET)
    };
    let (reflection, reflection_alpha) = (describe().build_v1()?, describe().build_v1alpha()?);
    let listener = tokio::net::TcpListener::from_std(socket.listener)?;
    let room = socket.room.clone();
    let connections = futures_util::stream::unfold((listener, socket.room), |door| async move {
        let connection = connections::accept(&door.0, &door.1).await;
        Some((connection, door))
    });
    // One that says nothing keeps nobody else waiting.
    let greeted = connections.map(connections::greet).buffer_unordered(room.connections_max());
    let admin = socket.admin.map(tokio::net::UnixListener::from_std).transpose()?;
    let admins = futures_util::stream::unfold((admin, room.clone()), |door| async move {
        let line = connections::accept_admin(door.0.as_ref()?, &door.1).await;
        Some((Some(line), door))
    });
    let greeted = futures_util::stream::select(greeted, admins)
        .filter_map(|line| std::future::ready(line.map(Ok::<_, std::convert::Infallible>)));
    let served = services
        .add_service(health_service)
        .add_service(reflection)
        .add_service(reflection_alpha)
        .serve_with_incoming(greeted.map(|line| line.map(dtask_client::net::Receipts::new)));
    tokio::select! {
        served = served => Ok(served?),
        () = room.send_away() => Ok(()),
        never = health::follow(&reporter, service) => match never {},
    }
}

/// The simulated transport binds by itself, and has neither health nor reflection.
#[cfg(madsim)]
async fn accept(
    services: Services,
    socket: Socket,
    _: &Api,
) -> Result<(), tonic::transport::Error> {
    services.serve(socket).await
}
