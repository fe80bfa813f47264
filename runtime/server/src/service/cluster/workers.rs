//! Lists and drains workers.

use std::time::Duration;

use dtask_client::api::ApiError;
use dtask_client::net::Channel;
use dtask_core::api::{Reply, Request};
use dtask_core::limits;
use dtask_proto::v1;
use dtask_proto::v1::worker_admin_service_client::WorkerAdminServiceClient;
use tokio::time::{Instant, sleep};

use crate::convert::views;
use crate::service::forward::ForwardKind;
use crate::service::{Api, NotServed, unexpected_reply};

/// How long a worker gets to acknowledge a drain: several round trips and an election.
const ACK_MAX: Duration = Duration::from_secs(10);
/// The interval between checks for that acknowledgement, about one round trip.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Api {
    pub async fn workers(&self) -> Result<v1::ListWorkersResponse, ApiError> {
        self.list_workers(self.context.forwarded).await
    }

    /// Fetches the workers from the leader, unless the request was `forwarded` to this node.
    pub(super) async fn list_workers(
        &self,
        forwarded: bool,
    ) -> Result<v1::ListWorkersResponse, ApiError> {
        match self.ask_as(forwarded, Request::Workers).await {
            Ok(Reply::Workers(workers)) => {
                let workers = workers.into_iter().map(views::worker).collect();
                Ok(v1::ListWorkersResponse { workers })
            }
            Ok(reply) => Err(unexpected_reply(&reply)),
            Err(NotServed::Refused(error)) => Err(error),
            Err(NotServed::Forward(address)) => {
                let list = |channel| async move {
                    client(channel)
                        .list_workers(self.forwarded_request(v1::ListWorkersRequest {}))
                        .await
                };
                let mut list = self.leaders.call_over(&address, ForwardKind::Read, list).await?;
                // A leader of an earlier release does not report the slots.
                for worker in &mut list.workers {
                    worker.used_slots = worker.used_slots.max(worker.running);
                }
                Ok(list)
            }
        }
    }

    /// Tells the workers with this name to finish their work and exit. A new leader does not know
    /// of the drain, so the request is repeated until the workers have acknowledged it.
    pub async fn drain_worker(
        &self,
        request: v1::DrainWorkerRequest,
    ) -> Result<v1::ListWorkersResponse, ApiError> {
        let drained = self.drain(&request.name).await;
        let forward = |channel| async move {
            client(channel).drain_worker(self.forwarded_request(request)).await
        };
        self.or_forward_over(drained, forward).await
    }

    async fn drain(&self, name: &str) -> Result<v1::ListWorkersResponse, NotServed> {
        let (begun, mut seen) = (Instant::now(), Vec::new());
        loop {
            let workers = match self.ask(Request::Dismiss { worker: name.into() }).await? {
                Reply::Workers(workers) => workers,
                reply => return Err(unexpected_reply(&reply).into()),
            };
            if workers.is_empty() && seen.is_empty() {
                return Err(ApiError::not_found("connected worker", name).into());
            }
            let acknowledged = workers.iter().all(|worker| worker.draining);
            if !workers.is_empty() {
                seen = workers.into_iter().map(views::worker).collect();
            } else {
                // Idle workers have already exited.
                seen.iter_mut().for_each(|worker: &mut v1::Worker| worker.draining = true);
            }
            if acknowledged || begun.elapsed() > ACK_MAX {
                return Ok(v1::ListWorkersResponse { workers: seen });
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn client(channel: Channel) -> WorkerAdminServiceClient<Channel> {
    WorkerAdminServiceClient::new(channel).max_decoding_message_size(limits::MESSAGE_BYTES_MAX)
}
