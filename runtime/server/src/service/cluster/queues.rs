//! Lists, pauses and limits queues, and pauses the whole cluster. None of this changes a task.

use dtask_client::api::ApiError;
use dtask_core::api::{Mutation, QueueView, Request};
use dtask_core::namespace;
use dtask_core::spec::draft::check_name;
use dtask_core::state::MissedFires;
use dtask_proto::v1;

use super::capacity::with_workers;
use crate::convert::edit::check_note;
use crate::convert::limits::parse_limits;
use crate::convert::spec::invalid_fields;
use crate::convert::views;
use crate::service::replies::Applied;
use crate::service::writes::edit::missed_policy;
use crate::service::{Api, NotServed, op};

impl Api {
    /// Lists the queues that are paused or limited, or have unfinished runs.
    pub(in crate::service) async fn queues(
        &self,
        request: v1::ListQueuesRequest,
    ) -> Result<v1::ListQueuesResponse, ApiError> {
        let stale = request.stale;
        let queues: Vec<QueueView> = self.ask_local(Request::Queues { only: None, stale }).await?;
        // The entry with the empty name is the cluster's own pause state.
        let queues = queues.into_iter().filter(|queue| !queue.name.is_empty());
        let known = if stale { None } else { self.list_workers(false).await.ok() };
        let queues = queues.map(|queue| describe(queue, known.as_ref()));
        Ok(v1::ListQueuesResponse { queues: queues.collect() })
    }

    pub(in crate::service) async fn queue(
        &self,
        request: v1::GetQueueRequest,
    ) -> Result<v1::Queue, ApiError> {
        check_queue(&request.name)?;
        let finished = self.finished_counts(&request).await?;
        let only = Some(request.name.into());
        let queue = self.ask_local(Request::Queues { only, stale: false }).await?;
        let queue = describe(queue, self.list_workers(false).await.ok().as_ref());
        Ok(v1::Queue { finished, ..queue })
    }

    pub(in crate::service) async fn pause_queue(
        &self,
        request: &v1::PauseQueueRequest,
    ) -> Result<v1::Queue, NotServed> {
        check_queue(&request.name)?;
        self.set_pause(&request.name, Some(&request.note)).await
    }

    pub(in crate::service) async fn resume_queue(
        &self,
        request: &v1::ResumeQueueRequest,
    ) -> Result<v1::Queue, NotServed> {
        check_queue(&request.name)?;
        self.set_pause(&request.name, None).await
    }

    pub(in crate::service) async fn limit_queue(
        &self,
        request: &v1::LimitQueueRequest,
    ) -> Result<v1::Queue, NotServed> {
        check_queue(&request.name)?;
        let (queue, new) = (request.name.as_str().into(), parse_limits(request)?);
        self.change_queue(Mutation::SetQueueLimits { queue, new }).await
    }

    /// Stops all runs from starting and all schedules from firing.
    pub(in crate::service) async fn pause_cluster(
        &self,
        request: v1::PauseClusterRequest,
    ) -> Result<v1::Cluster, ApiError> {
        let paused = self.cluster_after(self.set_pause("", Some(&request.note)).await).await;
        self.local_cluster_after(self.or_forward::<op::PauseCluster>(paused, request).await).await
    }

    pub(in crate::service) async fn resume_cluster(
        &self,
        request: v1::ResumeClusterRequest,
    ) -> Result<v1::Cluster, ApiError> {
        let resumed = match missed_policy(request.missed, MissedFires::Run)? {
            MissedFires::Run => self.set_pause("", None).await,
            MissedFires::Skip => self.change_queue(Mutation::SkipAhead).await,
        };
        let resumed = self.cluster_after(resumed).await;
        self.local_cluster_after(self.or_forward::<op::ResumeCluster>(resumed, request).await).await
    }

    /// Replaces the leader's response with this node's view once it has applied the change, so that
    /// the client's next read here sees it too.
    pub(super) async fn local_cluster_after(
        &self,
        done: Result<v1::Cluster, ApiError>,
    ) -> Result<v1::Cluster, ApiError> {
        let from_leader = done?;
        match self.ask::<Applied>(Request::Barrier).await {
            Ok(_) => self.cluster().await,
            Err(_) => Ok(from_leader),
        }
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
        let (queue, pause) = (queue.into(), pause.map(Into::into));
        self.change_queue(Mutation::SetQueuePause { queue, pause }).await
    }

    async fn change_queue(&self, mutation: Mutation) -> Result<v1::Queue, NotServed> {
        Ok(views::queue(self.ask(Request::Mutate(mutation)).await?))
    }
}

/// Only the leader knows the workers. Without one, a queue is described without them.
fn describe(queue: QueueView, known: Option<&v1::ListWorkersResponse>) -> v1::Queue {
    match known {
        Some(known) => with_workers(queue, &known.workers),
        None => views::queue(queue),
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
