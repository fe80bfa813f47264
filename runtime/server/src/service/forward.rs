//! Forwards requests to the leader over the client API, for one hop only (P3.6).

use std::collections::HashMap;
use std::future::Future;
use std::sync::{Arc, Mutex, PoisonError};

use dtask_client::api::{Fault, Reason};
use dtask_client::net::{Channel, ClientConfig};
use dtask_core::ask::{Reply, Request as Ask};
use dtask_core::limits;
use dtask_proto::v1;
use dtask_proto::v1::cluster_service_client::ClusterServiceClient;
use dtask_proto::v1::task_service_client::TaskServiceClient;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::{Code, Response, Status};

use crate::host::inbox::NodeHandle;

/// A client of the leader's `TaskService`.
pub(super) type Tasks = TaskServiceClient<Channel>;

/// The most cached connections. Elections are rare, so more than this means that some are stale.
const CHANNELS_MAX: usize = 8;

/// Decides which error a lost connection gives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// The request can safely be retried.
    Read,
    /// The request may have been applied, so its outcome is unknown.
    Write,
}

/// A cache of connections to current and former leaders, by address.
#[derive(Debug)]
pub(super) struct Leaders {
    node: NodeHandle,
    client: ClientConfig,
    channels: Mutex<HashMap<Box<str>, Channel>>,
    /// Permits for the dedicated connections of streams.
    streams: Arc<Semaphore>,
}

/// Keeps a stream's dedicated connection to the leader open.
#[derive(Debug)]
pub struct Line {
    _client: Tasks,
    _place: OwnedSemaphorePermit,
}

impl Leaders {
    pub(super) fn new(node: NodeHandle, client: ClientConfig, streams: Arc<Semaphore>) -> Self {
        Self { node, client, channels: Mutex::default(), streams }
    }

    /// Calls the `TaskService` of the leader at `address`.
    pub(super) async fn call<T, F>(
        &self,
        address: &str,
        kind: Kind,
        call: impl FnOnce(Tasks) -> F,
    ) -> Result<T, Fault>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        self.call_over(address, kind, |channel| call(tasks(channel))).await
    }

    /// Calls any service of the leader at `address`.
    pub(super) async fn call_over<T, F>(
        &self,
        address: &str,
        kind: Kind,
        call: impl FnOnce(Channel) -> F,
    ) -> Result<T, Fault>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        // Boxed, or every request's future would be large enough for a TLS handshake, even on the
        // leader.
        let channel = Box::pin(self.channel(address)).await?;
        self.judge(address, kind, Box::pin(call(channel)).await)
    }

    /// Opens a stream on a dedicated connection. On the shared one, a slow reader would fill the
    /// HTTP/2 window for all requests.
    pub(super) async fn stream<T, F>(
        &self,
        address: &str,
        call: impl FnOnce(Tasks) -> F,
    ) -> Result<(T, Line), Fault>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let Ok(place) = self.streams.clone().try_acquire_owned() else {
            let detail = format!(
                "this node has reached its limit of output streams proxied from the leader; \
                 connect to the leader at {address}"
            );
            let full = Fault::new(Code::ResourceExhausted, Reason::QueueFull, detail);
            return Err(full.retry_after_ms(1_000));
        };
        let channel = self.connect(address).await?;
        let client = tasks(channel);
        let answer = self.judge(address, Kind::Read, call(client.clone()).await)?;
        Ok((answer, Line { _client: client, _place: place }))
    }

    fn judge<T>(
        &self,
        address: &str,
        kind: Kind,
        result: Result<Response<T>, Status>,
    ) -> Result<T, Fault> {
        let status = match result {
            Ok(response) => return Ok(response.into_inner()),
            Err(status) => status,
        };
        if let Some(fault) = Fault::from_status(&status) {
            return Err(fault);
        }
        // The error comes from the connection and not from the leader, so a write may have reached
        // the log.
        self.channels.lock().unwrap_or_else(PoisonError::into_inner).remove(address);
        tracing::debug!(
            address,
            error = status.message(),
            "lost the connection while forwarding a request to the leader"
        );
        match kind {
            Kind::Read => Err(Fault::no_leader()),
            Kind::Write => Err(Fault::outcome_unknown()),
        }
    }

    /// Connects, and checks the cluster id. If a configuration file was copied, the leader may
    /// advertise the address of another cluster with the same key, and the request must not run
    /// there.
    async fn connect(&self, address: &str) -> Result<Channel, Fault> {
        let channel = self.client.connect(address).await.map_err(|_| Fault::no_leader())?;
        let mut client = ClusterServiceClient::new(channel.clone());
        let there = client.get_cluster(v1::GetClusterRequest {}).await;
        let there = there.map_err(|_| Fault::no_leader())?.into_inner().cluster_id;
        let Ok(Reply::Cluster(own)) = self.node.ask(Ask::Cluster).await else {
            return Err(Fault::no_leader());
        };
        if own.cluster.is_some_and(|own| format!("{:016x}", own.0) == there) {
            return Ok(channel);
        }
        let mut fault = Fault::no_leader();
        fault.0.detail = format!(
            "the leader advertises the address {address}, but a node of another cluster is \
             listening there; fix the leader's --advertise-grpc or --peer"
        );
        Err(fault)
    }

    async fn channel(&self, address: &str) -> Result<Channel, Fault> {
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
pub(super) fn tasks(channel: Channel) -> Tasks {
    TaskServiceClient::new(channel)
        .max_decoding_message_size(limits::MESSAGE_BYTES_MAX)
        .max_encoding_message_size(limits::MESSAGE_BYTES_MAX)
}
