//! Lists and drains workers.

use std::time::Duration;

use dtask_client::api::ApiError;
use dtask_core::api::{Request, WorkerView};
use dtask_proto::v1;
use tokio::time::{Instant, sleep};

use crate::convert::views;
use crate::service::replies::FromReply as _;
use crate::service::{Api, NotServed, op};

/// How long a worker gets to acknowledge a drain: several round trips and an election.
const ACK_MAX: Duration = Duration::from_secs(10);
/// The interval between checks for that acknowledgement, about one round trip.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Api {
    pub(in crate::service) async fn workers(
        &self,
        _: v1::ListWorkersRequest,
    ) -> Result<v1::ListWorkersResponse, ApiError> {
        self.list_workers(self.context.forwarded).await
    }

    /// Fetches the workers from the leader, unless the request was `forwarded` to this node.
    pub(super) async fn list_workers(
        &self,
        forwarded: bool,
    ) -> Result<v1::ListWorkersResponse, ApiError> {
        match self.ask_as(forwarded, Request::Workers).await {
            Ok(reply) => {
                let workers = Vec::<WorkerView>::from_reply(reply)?.into_iter().map(views::worker);
                Ok(v1::ListWorkersResponse { workers: workers.collect() })
            }
            Err(NotServed::Refused(error)) => Err(error),
            Err(NotServed::Forward(address)) => {
                self.forward::<op::ListWorkers>(&address, v1::ListWorkersRequest {}).await
            }
        }
    }

    /// Tells the workers with this name to finish their work and exit. A new leader does not know
    /// of the drain, so the request is repeated until the workers have acknowledged it.
    pub(in crate::service) async fn drain_worker(
        &self,
        request: &v1::DrainWorkerRequest,
    ) -> Result<v1::ListWorkersResponse, NotServed> {
        let name = request.name.as_str();
        let (begun, mut seen) = (Instant::now(), Vec::new());
        loop {
            let workers: Vec<WorkerView> =
                self.ask(Request::Dismiss { worker: name.into() }).await?;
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
