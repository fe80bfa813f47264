//! Assembles all gRPC services into one server, and sets its HTTP/2 and message size limits.

use std::sync::Arc;
use std::time::Duration;

use dtask_client::net::{FRAME_BYTES, WINDOW_BYTES};
use dtask_core::limits;
use dtask_proto::v1::access_service_server::AccessServiceServer;
use dtask_proto::v1::calendar_service_server::CalendarServiceServer;
use dtask_proto::v1::cluster_service_server::ClusterServiceServer;
use dtask_proto::v1::overview_service_server::OverviewServiceServer;
use dtask_proto::v1::peer_service_server::PeerServiceServer;
use dtask_proto::v1::queue_service_server::QueueServiceServer;
use dtask_proto::v1::task_service_server::TaskServiceServer;
use dtask_proto::v1::worker_admin_service_server::WorkerAdminServiceServer;
use dtask_proto::v1::worker_service_server::WorkerServiceServer;
use futures_util::FutureExt as _;
use tonic::transport::Server;

use super::{AdminGrpc, PeerGrpc, TaskGrpc, WorkerGrpc};
use crate::edge::listener::{self, Socket};
use crate::service::Service;
use crate::threads::Spawners;

/// The interval between pings on an idle connection, which detect a client that has vanished.
const KEEP_ALIVE: Duration = Duration::from_secs(10);
/// Concurrent requests on one connection. A load generator multiplexes many clients over one.
const STREAMS_MAX: u32 = 10_000;

fn server() -> Server {
    Server::builder()
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES)
        .http2_keepalive_interval(Some(KEEP_ALIVE))
        .max_concurrent_streams(STREAMS_MAX)
}

/// Serves every gRPC service on `socket`. It must run on the first I/O thread, and dropping the
/// future closes the port. `peer_service` is for the peers thread alone, so that no connection that
/// forwards client requests is ever opened there.
pub async fn serve(
    socket: Socket,
    service: Arc<Service>,
    peer_service: Arc<Service>,
    threads: Spawners,
) {
    let max = limits::MESSAGE_BYTES_MAX;
    let api = service.anonymous();
    let http_address = move || {
        let api = api.clone();
        async move { api.other_port(|node| node.http).await }
    };
    // The I/O threads serve Raft too, because a proxy can hide that a connection is a peer's.
    let raft = PeerServiceServer::new(PeerGrpc::new(service.clone()))
        .max_decoding_message_size(max)
        .max_encoding_message_size(max);
    // A peer calls `GetCluster` to check that it has reached the right node.
    let peer_router = listener::grpc_router(server(), http_address.clone())
        .add_service(raft.clone())
        .add_service(ClusterServiceServer::new(AdminGrpc(peer_service)));
    let router = listener::grpc_router(server(), http_address)
        .add_service(
            TaskServiceServer::new(TaskGrpc(service.clone()))
                .max_decoding_message_size(max)
                .max_encoding_message_size(max),
        )
        .add_service(AccessServiceServer::new(AdminGrpc(service.clone())))
        .add_service(ClusterServiceServer::new(AdminGrpc(service.clone())))
        .add_service(CalendarServiceServer::new(AdminGrpc(service.clone())))
        .add_service(QueueServiceServer::new(AdminGrpc(service.clone())))
        .add_service(OverviewServiceServer::new(AdminGrpc(service.clone())))
        .add_service(WorkerAdminServiceServer::new(AdminGrpc(service.clone())))
        .add_service(
            WorkerServiceServer::new(WorkerGrpc(service.clone()))
                .max_decoding_message_size(max)
                .max_encoding_message_size(max),
        )
        .add_service(raft);
    let api = service.anonymous();
    let is_ready = || api.ready().map(|ready| ready.is_ok());
    if let Err(error) = listener::serve_grpc(router, peer_router, socket, &threads, is_ready).await
    {
        tracing::error!(error = ?error, "the gRPC server failed");
    }
}
