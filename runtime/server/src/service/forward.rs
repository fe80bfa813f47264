//! Forwards requests to the leader over the client API, for one hop only (P3.6).

use std::collections::HashMap;
use std::future::Future;
use std::sync::{Arc, Mutex, PoisonError};

use dtask_client::api::{ApiError, Reason, level};
use dtask_client::net::{Channel, ClientConfig};
use dtask_core::api::{Reply, Request as Ask};
use dtask_core::limits;
use dtask_proto::v1;
use dtask_proto::v1::cluster_service_client::ClusterServiceClient;
use dtask_proto::v1::task_service_client::TaskServiceClient;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::{Code, Response, Status};

use super::op::{ForwardKind, Forwarded};
use super::{Api, NotServed};
use crate::host::inbox::NodeHandle;

pub(super) type TaskClient = TaskServiceClient<Channel>;

/// The most cached connections. Elections are rare, so more than this means that some are stale.
const CHANNELS_MAX: usize = 8;

impl Api {
    /// Returns this node's result for a write, or sends the request to the leader.
    pub(super) async fn or_forward<O: Forwarded>(
        &self,
        here: Result<O::Response, NotServed>,
        request: O::Request,
    ) -> Result<O::Response, ApiError> {
        match here {
            Ok(response) => Ok(response),
            Err(NotServed::Refused(error)) => Err(self.count_refusal(error)),
            Err(NotServed::Forward(leader)) => self.forward::<O>(&leader, request).await,
        }
    }

    /// Sends a request to the leader at `address`.
    pub(super) async fn forward<O: Forwarded>(
        &self,
        address: &str,
        request: O::Request,
    ) -> Result<O::Response, ApiError> {
        // Boxed, or every request's future, even on the leader, would have to fit a TLS handshake.
        let channel = Box::pin(self.leaders.channel(address)).await?;
        if let Some(field) = O::newer_field(&request) {
            Box::pin(super::levels::check_leader_knows(channel.clone(), &field)).await?;
        }
        let result = O::send(channel, self.forwarded_request(request)).await;
        self.leaders.map_result(address, O::KIND, result)
    }

    /// Wraps a message for forwarding to the leader on the caller's behalf.
    pub(super) fn forwarded_request<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        self.context.mark_forwarded(request.metadata_mut());
        request
    }
}

/// A cache of connections to current and former leaders, by address.
#[derive(Debug)]
pub(super) struct LeaderPool {
    node: NodeHandle,
    client: ClientConfig,
    channels: Mutex<HashMap<Box<str>, Channel>>,
    /// Permits for the dedicated connections of streams.
    streams: Arc<Semaphore>,
}

/// Keeps a stream's dedicated connection to the leader open.
#[derive(Debug)]
pub struct StreamConnection {
    _client: TaskClient,
    _permit: OwnedSemaphorePermit,
}

impl LeaderPool {
    pub(super) fn new(node: NodeHandle, client: ClientConfig, streams: Arc<Semaphore>) -> Self {
        Self { node, client, channels: Mutex::default(), streams }
    }

    /// Opens a stream on a dedicated connection. On the shared one, a slow reader would fill the
    /// HTTP/2 window for all requests.
    pub(super) async fn stream<T, F>(
        &self,
        address: &str,
        call: impl FnOnce(TaskClient) -> F,
    ) -> Result<(T, StreamConnection), ApiError>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let Ok(permit) = self.streams.clone().try_acquire_owned() else {
            let detail = format!(
                "this node has reached its limit of output streams proxied from the leader; \
                 connect to the leader at {address}"
            );
            let full = ApiError::new(Code::ResourceExhausted, Reason::QueueFull, detail);
            return Err(full.retry_after_ms(1_000));
        };
        let channel = self.connect(address).await?;
        let client = task_client(channel);
        let answer = self.map_result(address, ForwardKind::Read, call(client.clone()).await)?;
        Ok((answer, StreamConnection { _client: client, _permit: permit }))
    }

    fn map_result<T>(
        &self,
        address: &str,
        kind: ForwardKind,
        result: Result<Response<T>, Status>,
    ) -> Result<T, ApiError> {
        result.map(Response::into_inner).map_err(|status| self.map_error(address, kind, &status))
    }

    fn map_error(&self, address: &str, kind: ForwardKind, status: &Status) -> ApiError {
        if let Some(api_error) = ApiError::from_status(status) {
            return api_error;
        }
        if status.code() == Code::Unimplemented {
            return level::unknown_operation("leader");
        }
        // This is a transport error, so a write may have reached the log.
        self.channels.lock().unwrap_or_else(PoisonError::into_inner).remove(address);
        tracing::debug!(
            address,
            error = status.message(),
            "lost the connection while forwarding a request to the leader"
        );
        match kind {
            ForwardKind::Read => ApiError::no_leader(),
            ForwardKind::Write => ApiError::outcome_unknown(),
        }
    }

    /// Connects, and checks the cluster id. With a copied configuration file, the leader may
    /// advertise the address of another cluster with the same key, which must not run the request.
    async fn connect(&self, address: &str) -> Result<Channel, ApiError> {
        let channel = self.client.connect(address).await.map_err(|_| ApiError::no_leader())?;
        let mut client = ClusterServiceClient::new(channel.clone());
        let there = client.get_cluster(v1::GetClusterRequest {}).await;
        let there = there.map_err(|_| ApiError::no_leader())?.into_inner().cluster_id;
        let Ok(Reply::Cluster(own)) = self.node.request(Ask::Cluster).await else {
            return Err(ApiError::no_leader());
        };
        if own.cluster.is_some_and(|own| format!("{:016x}", own.0) == there) {
            return Ok(channel);
        }
        let mut error = ApiError::no_leader();
        error.0.detail = format!(
            "the leader advertises the address {address}, but a node of another cluster is \
             listening there; fix the leader's --advertise-grpc or --peer"
        );
        Err(error)
    }

    async fn channel(&self, address: &str) -> Result<Channel, ApiError> {
        let known = {
            let channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
            channels.get(address).cloned()
        };
        if let Some(channel) = known {
            return Ok(channel);
        }
        // Nothing has been sent yet, so a failure here has a known outcome.
        let channel = self.connect(address).await?;
        let mut channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        if channels.len() >= CHANNELS_MAX {
            channels.clear();
        }
        channels.insert(address.into(), channel.clone());
        Ok(channel)
    }
}

/// A client that accepts messages up to DTask's own size limit.
fn task_client(channel: Channel) -> TaskClient {
    TaskServiceClient::new(channel)
        .max_decoding_message_size(limits::MESSAGE_BYTES_MAX)
        .max_encoding_message_size(limits::MESSAGE_BYTES_MAX)
}
