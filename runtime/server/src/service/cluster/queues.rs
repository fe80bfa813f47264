//! Lists, pauses and limits queues, and pauses the whole cluster. None of this changes a task.

use dtask_client::api::Fault;
use dtask_core::ask::{Mutation, Reply, Request};
use dtask_core::namespace;
use dtask_core::spec::draft::check_name;
use dtask_core::state::Missed;
use dtask_proto::v1;
use dtask_proto::v1::cluster_service_client::ClusterServiceClient;
use dtask_proto::v1::queue_service_client::QueueServiceClient;

use super::served::with_workers;
use crate::convert::edit::check_note;
use crate::convert::limits::limits;
use crate::convert::spec::wrong_fields;
use crate::convert::views;
use crate::service::writes::edit::missed;
use crate::service::{Api, No, odd};

impl Api {
    /// Lists the queues that are paused or limited, or have ready or running runs.
    pub async fn queues(
        &self,
        request: v1::ListQueuesRequest,
    ) -> Result<v1::ListQueuesResponse, Fault> {
        match self.ask_here(Request::Queues { stale: request.stale }).await? {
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
            reply => Err(odd(&reply)),
        }
    }

    /// Stops a queue from starting runs.
    pub async fn pause_queue(
        &self,
        mut request: v1::PauseQueueRequest,
    ) -> Result<v1::Queue, Fault> {
        self.qualify(&mut [&mut request.name]);
        let paused = self.set_queue(&request.name, Some(&request.note)).await;
        let forward = |channel| async move {
            QueueServiceClient::new(channel).pause_queue(self.signed(request)).await
        };
        self.or_leader_over(paused, forward).await
    }

    pub async fn resume_queue(
        &self,
        mut request: v1::ResumeQueueRequest,
    ) -> Result<v1::Queue, Fault> {
        self.qualify(&mut [&mut request.name]);
        let resumed = self.set_queue(&request.name, None).await;
        let forward = |channel| async move {
            QueueServiceClient::new(channel).resume_queue(self.signed(request)).await
        };
        self.or_leader_over(resumed, forward).await
    }

    /// Sets a queue's concurrency and rate limits.
    pub async fn limit_queue(
        &self,
        mut request: v1::LimitQueueRequest,
    ) -> Result<v1::Queue, Fault> {
        self.qualify(&mut [&mut request.name]);
        let limited = self.set_limit(&request).await;
        let forward = |channel| async move {
            QueueServiceClient::new(channel).limit_queue(self.signed(request)).await
        };
        self.or_leader_over(limited, forward).await
    }

    /// Stops all runs from starting and all schedules from firing.
    pub async fn pause_cluster(
        &self,
        request: v1::PauseClusterRequest,
    ) -> Result<v1::Cluster, Fault> {
        let paused = self.cluster_after(self.set_valve("", Some(&request.note)).await).await;
        let forward = |channel| async move {
            ClusterServiceClient::new(channel).pause_cluster(self.signed(request)).await
        };
        self.shown_here(self.or_leader_over(paused, forward).await).await
    }

    pub async fn resume_cluster(
        &self,
        request: v1::ResumeClusterRequest,
    ) -> Result<v1::Cluster, Fault> {
        let resumed = match missed(request.missed, Missed::Run)? {
            Missed::Run => self.set_valve("", None).await,
            Missed::Skip => self.ask_about_queue(Request::Mutate(Mutation::SkipAhead)).await,
        };
        let resumed = self.cluster_after(resumed).await;
        let forward = |channel| async move {
            ClusterServiceClient::new(channel).resume_cluster(self.signed(request)).await
        };
        self.shown_here(self.or_leader_over(resumed, forward).await).await
    }

    /// Replaces the leader's response with this node's view once it has applied the change, so that
    /// the client's next read here sees it too.
    pub(super) async fn shown_here(
        &self,
        done: Result<v1::Cluster, Fault>,
    ) -> Result<v1::Cluster, Fault> {
        let told = done?;
        match self.put(Request::Barrier).await {
            Ok(_) => self.cluster().await,
            Err(_) => Ok(told),
        }
    }

    async fn set_queue(&self, name: &str, pause: Option<&str>) -> Result<v1::Queue, No> {
        check_queue(name)?;
        self.set_valve(name, pause).await
    }

    async fn set_limit(&self, asked: &v1::LimitQueueRequest) -> Result<v1::Queue, No> {
        check_queue(&asked.name)?;
        let (queue, new) = (asked.name.as_str().into(), limits(asked)?);
        self.ask_about_queue(Request::Mutate(Mutation::Limit { queue, new })).await
    }

    async fn cluster_after(&self, valve: Result<v1::Queue, No>) -> Result<v1::Cluster, No> {
        valve?;
        Ok(self.cluster().await?)
    }

    /// Pauses a queue, or resumes it if `pause` is `None`. The empty name means the whole cluster.
    async fn set_valve(&self, queue: &str, pause: Option<&str>) -> Result<v1::Queue, No> {
        check_note(pause.unwrap_or_default())?;
        let question =
            Request::Mutate(Mutation::Valve { queue: queue.into(), pause: pause.map(Into::into) });
        self.ask_about_queue(question).await
    }

    async fn ask_about_queue(&self, question: Request) -> Result<v1::Queue, No> {
        match self.put(question).await? {
            Reply::Queues(mut queues) if queues.len() == 1 => Ok(views::queue(queues.remove(0))),
            reply => Err(odd(&reply).into()),
        }
    }
}

fn check_queue(name: &str) -> Result<(), Fault> {
    if name.is_empty() {
        return Err(Fault::invalid("name", "must not be empty", "specify a queue name"));
    }
    if namespace::stem(name).is_some() {
        return Err(Fault::invalid(
            "name",
            "refers to a whole namespace, not to a queue",
            "specify a single queue",
        ));
    }
    check_name("name", name).map_err(|wrong| wrong_fields(&[wrong]))
}
