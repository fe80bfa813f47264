//! Lists, pauses and limits queues, and pauses the whole cluster. None of this changes a task.

use dtask_client::api::ApiError;
use dtask_core::api::{Mutation, Reply, Request};
use dtask_core::namespace;
use dtask_core::spec::draft::check_name;
use dtask_core::state::MissedFires;
use dtask_proto::v1;
use dtask_proto::v1::cluster_service_client::ClusterServiceClient;
use dtask_proto::v1::queue_service_client::QueueServiceClient;

use super::capacity::with_workers;
use crate::convert::edit::check_note;
use crate::convert::limits::parse_limits;
use crate::convert::spec::invalid_fields;
use crate::convert::views;
use crate::service::writes::edit::missed_policy;
use crate::service::{Api, NotServed, unexpected_reply};

impl Api {
    /// Lists the queues that are paused or limited, or have ready or running runs.
    pub async fn queues(
        &self,
        request: v1::ListQueuesRequest,
    ) -> Result<v1::ListQueuesResponse, ApiError> {
        match self.ask_local(Request::Queues { stale: request.stale }).await? {
            Reply::Queues(queues) => {
                // The entry with the empty name is the cluster's own pause state.
                let queues = queues.into_iter().filter(|queue| !queue.name.is_empty());
                // Only the leader knows the workers. Without one, the queues are listed without them.
                let known = if request.stale { None } else { self.list_workers(false).await.ok() };
                let queues = queues.map(|queue| match &known {
                    Some(known) => with_workers(queue, &known.workers),
                    None => views::queue(queue),
                });
                Ok(v1::ListQueuesResponse { queues: queues.collect() })
            }
            reply => Err(unexpected_reply(&reply)),
        }
    }

    pub async fn pause_queue(
        &self,
        mut request: v1::PauseQueueRequest,
    ) -> Result<v1::Queue, ApiError> {
        self.qualify(&mut [&mut request.name]);
        let paused = self.set_queue(&request.name, Some(&request.note)).await;
        let forward = |channel| async move {
            QueueServiceClient::new(channel).pause_queue(self.forwarded_request(request)).await
        };
        self.or_forward_over(paused, forward).await
    }

    pub async fn resume_queue(
        &self,
        mut request: v1::ResumeQueueRequest,
    ) -> Result<v1::Queue, ApiError> {
        self.qualify(&mut [&mut request.name]);
        let resumed = self.set_queue(&request.name, None).await;
        let forward = |channel| async move {
            QueueServiceClient::new(channel).resume_queue(self.forwarded_request(request)).await
        };
        self.or_forward_over(resumed, forward).await
    }

    pub async fn limit_queue(
        &self,
        mut request: v1::LimitQueueRequest,
    ) -> Result<v1::Queue, ApiError> {
        self.qualify(&mut [&mut request.name]);
        let limited = self.set_limit(&request).await;
        let forward = |channel| async move {
            QueueServiceClient::new(channel).limit_queue(self.forwarded_request(request)).await
        };
        self.or_forward_over(limited, forward).await
    }

    /// Stops all runs from starting and all schedules from firing.
    pub async fn pause_cluster(
        &self,
        request: v1::PauseClusterRequest,
    ) -> Result<v1::Cluster, ApiError> {
        let paused = self.cluster_after(self.set_pause("", Some(&request.note)).await).await;
        let forward = |channel| async move {
            ClusterServiceClient::new(channel).pause_cluster(self.forwarded_request(request)).await
        };
        self.local_cluster_after(self.or_forward_over(paused, forward).await).await
    }

    pub async fn resume_cluster(
        &self,
        request: v1::ResumeClusterRequest,
    ) -> Result<v1::Cluster, ApiError> {
        let resumed = match missed_policy(request.missed, MissedFires::Run)? {
            MissedFires::Run => self.set_pause("", None).await,
            MissedFires::Skip => self.change_queue(Request::Mutate(Mutation::SkipAhead)).await,
        };
        let resumed = self.cluster_after(resumed).await;
        let forward = |channel| async move {
            ClusterServiceClient::new(channel).resume_cluster(self.forwarded_request(request)).await
        };
        self.local_cluster_after(self.or_forward_over(resumed, forward).await).await
    }

    /// Replaces the leader's response with this node's view once it has applied the change, so that
    /// the client's next read here sees it too.
    pub(super) async fn local_cluster_after(
        &self,
        done: Result<v1::Cluster, ApiError>,
    ) -> Result<v1::Cluster, ApiError> {
        let from_leader = done?;
        match self.ask(Request::Barrier).await {
            Ok(_) => self.cluster().await,
            Err(_) => Ok(from_leader),
        }
    }

    async fn set_queue(&self, name: &str, pause: Option<&str>) -> Result<v1::Queue, NotServed> {
        check_queue(name)?;
        self.set_pause(name, pause).await
    }

    async fn set_limit(&self, asked: &v1::LimitQueueRequest) -> Result<v1::Queue, NotServed> {
        check_queue(&asked.name)?;
        let (queue, new) = (asked.name.as_str().into(), parse_limits(asked)?);
        self.change_queue(Request::Mutate(Mutation::SetQueueLimits { queue, new })).await
    }

    async fn cluster_after(
        &self,
        changed: Result<v1::Queue, NotServed>,
    ) -> Result<v1::Cluster, NotServed> {
        changed?;
        Ok(self.cluster().await?)
    }

    /// Pauses a queue, or resumes it if `pause` is `None`. The empty name means the whole cluster.
    async fn set_pause(&self, queue: &str, pause: Option<&str>) -> Result<v1::Queue, NotServed> {
        check_note(pause.unwrap_or_default())?;
        let request = Request::Mutate(Mutation::SetQueuePause {
            queue: queue.into(),
            pause: pause.map(Into::into),
        });
        self.change_queue(request).await
    }

    async fn change_queue(&self, request: Request) -> Result<v1::Queue, NotServed> {
        match self.ask(request).await? {
            Reply::Queues(mut queues) if queues.len() == 1 => Ok(views::queue(queues.remove(0))),
            reply => Err(unexpected_reply(&reply).into()),
        }
    }
}

fn check_queue(name: &str) -> Result<(), ApiError> {
    if name.is_empty() {
        return Err(ApiError::invalid("name", "must not be empty", "specify a queue name"));
    }
    if namespace::wildcard_prefix(name).is_some() {
        return Err(ApiError::invalid(
            "name",
            "refers to a whole namespace, not to a queue",
            "specify a single queue",
        ));
    }
    check_name("name", name).map_err(|wrong| invalid_fields(&[wrong]))
}
