//! The open connections of a client, and the gRPC stubs that use them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dtask_core::limits;
use dtask_proto::v1::access_service_client::AccessServiceClient;
use dtask_proto::v1::calendar_service_client::CalendarServiceClient;
use dtask_proto::v1::cluster_service_client::ClusterServiceClient;
use dtask_proto::v1::overview_service_client::OverviewServiceClient;
use dtask_proto::v1::queue_service_client::QueueServiceClient;
use dtask_proto::v1::task_service_client::TaskServiceClient;
use dtask_proto::v1::worker_admin_service_client::WorkerAdminServiceClient;
use tonic::transport::Endpoint;

use crate::cause::cause;
use crate::net::{Channel, ClientConfig, socket_path_of};

/// A connection that is idle this long is pinged, and closed after as long without a reply.
const KEEP_ALIVE: Duration = Duration::from_secs(5);

/// The gRPC services of one node, with which a request is sent once.
#[derive(Clone, Debug)]
pub struct Services {
    pub tasks: TaskServiceClient<Channel>,
    pub overview: OverviewServiceClient<Channel>,
    pub queues: QueueServiceClient<Channel>,
    pub calendars: CalendarServiceClient<Channel>,
    pub workers: WorkerAdminServiceClient<Channel>,
    pub cluster: ClusterServiceClient<Channel>,
    pub access: AccessServiceClient<Channel>,
    /// Tells this connection from all others of the process.
    pub connection: u64,
    /// The request was sent before and may have been applied (P8.2).
    pub is_resend: bool,
}

/// One connection for each node, which the tokio runtime that opened it drives.
#[derive(Debug)]
pub(crate) struct ConnectionPool {
    pub(crate) config: ClientConfig,
    entries: Mutex<BTreeMap<Box<str>, Services>>,
}

impl ConnectionPool {
    pub(crate) fn new(config: ClientConfig) -> Self {
        Self { config, entries: Mutex::default() }
    }

    /// Returns the services of `server`, and connects first if necessary.
    pub(crate) async fn get(&self, server: &str) -> Result<Services, String> {
        if let Some(services) = self.entries().get(server) {
            return Ok(services.clone());
        }
        let services = Services::new(self.connect(server).await?);
        self.entries().insert(server.into(), services.clone());
        Ok(services)
    }

    pub(crate) fn remove(&self, server: &str) {
        self.entries().remove(server);
    }

    pub(crate) fn clear(&self) {
        self.entries().clear();
    }

    async fn connect(&self, address: &str) -> Result<Channel, String> {
        let socket = socket_path_of(address);
        let host = if socket.is_some() { "localhost" } else { address };
        let endpoint = Endpoint::from_shared(format!("http://{host}"))
            .map_err(|_| "invalid address; use HOST:PORT".to_owned())?
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE);
        self.config.dial(endpoint, socket).await.map_err(|error| cause(&error))
    }

    fn entries(&self) -> MutexGuard<'_, BTreeMap<Box<str>, Services>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Services {
    fn new(channel: Channel) -> Self {
        static CONNECTIONS: AtomicU64 = AtomicU64::new(0);
        let max = limits::MESSAGE_BYTES_MAX;
        Self {
            tasks: TaskServiceClient::new(channel.clone())
                .max_decoding_message_size(max)
                .max_encoding_message_size(max),
            overview: OverviewServiceClient::new(channel.clone()).max_decoding_message_size(max),
            queues: QueueServiceClient::new(channel.clone()).max_decoding_message_size(max),
            calendars: CalendarServiceClient::new(channel.clone()),
            workers: WorkerAdminServiceClient::new(channel.clone()).max_decoding_message_size(max),
            cluster: ClusterServiceClient::new(channel.clone()).max_decoding_message_size(max),
            access: AccessServiceClient::new(channel).max_decoding_message_size(max),
            connection: CONNECTIONS.fetch_add(1, Ordering::Relaxed),
            is_resend: false,
        }
    }
}
