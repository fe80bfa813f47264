//! Counts, pauses, limits and purges a queue, and lists the workers.

use std::collections::BTreeMap;

use dtask_client::api::ApiError;
use dtask_core::client::ResendPolicy;
use dtask_core::namespace;
use dtask_proto::v1;

use crate::{Action, BulkResult, Client, Error, Filter};

/// A handle to a queue, from [`Client::queue`]. A queue needs no creation.
///
/// Each method fails with `FIELD_INVALID` if the queue's name is invalid.
#[derive(Clone, Debug)]
pub struct Queue {
    client: Client,
    name: String,
}

/// The numbers of a queue's unfinished runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueueCounts {
    /// The runs that are delayed or paused, or wait for a retry or for another task.
    pub waiting: u64,
    /// The runs that are due and wait for a worker.
    pub ready: u64,
    /// The runs that are due and wait for other runs with the same concurrency key.
    pub blocked: u64,
    /// The running attempts.
    pub running: u64,
}

/// The numbers of a queue's finished tasks that have not been deleted or expired.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct FinishedCounts {
    /// The tasks that succeeded.
    pub succeeded: u64,
    /// The tasks that failed.
    pub failed: u64,
    /// The tasks that were cancelled.
    pub cancelled: u64,
    /// The tasks that were skipped.
    pub skipped: u64,
}

/// Changes for [`Queue::limit`]. A limit that you do not set keeps its value, and `None` removes it.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Limits(v1::LimitQueueRequest);

/// A worker that the leader knows.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct WorkerInfo {
    /// The worker's name, which need not be unique.
    pub name: String,
    /// The task types that it can run.
    pub types: Vec<String>,
    /// The queues that it serves. Empty means all queues.
    pub queues: Vec<String>,
    /// Its labels by name.
    pub labels: BTreeMap<String, String>,
    /// Its capacity in slots.
    pub slots: u32,
    /// The number of attempts that it is running.
    pub running: u32,
    /// False if it is disconnected, draining or unresponsive, and therefore gets no new attempts.
    pub available: bool,
}

impl Client {
    /// Returns a handle to the queue `name`, without sending a request.
    pub fn queue(&self, name: &str) -> Queue {
        Queue { client: self.clone(), name: name.to_owned() }
    }

    /// Lists the workers.
    ///
    /// # Errors
    /// Only those of any request; see [`Client`].
    pub async fn workers(&self) -> Result<Vec<WorkerInfo>, Error> {
        let listed = self.call(ResendPolicy::Read, async |mut to| {
            to.workers.list_workers(v1::ListWorkersRequest {}).await
        });
        let info = |it: v1::Worker| WorkerInfo {
            available: it.connected && !it.draining && !it.unresponsive,
            name: it.name,
            types: it.types,
            queues: it.queues,
            labels: it.labels,
            slots: it.slots,
            running: it.running,
        };
        Ok(listed.await?.workers.into_iter().map(info).collect())
    }
}

impl Queue {
    /// Counts the unfinished runs, in constant time.
    ///
    /// # Errors
    /// `FIELD_INVALID` if the name is empty or a wildcard.
    pub async fn counts(&self) -> Result<QueueCounts, Error> {
        let v1::Queue { waiting, ready, behind, running, .. } = self.get(false).await?;
        let waiting = waiting.unwrap_or_default();
        Ok(QueueCounts { waiting, ready, blocked: behind, running: running.into() })
    }

    /// Counts the finished tasks in the history database.
    ///
    /// # Errors
    /// `HISTORY_UNAVAILABLE` if the counts could be too low, and the errors of [`Queue::counts`].
    pub async fn finished_counts(&self) -> Result<FinishedCounts, Error> {
        let v1::FinishedCounts { succeeded, failed, cancelled, skipped } =
            self.get(true).await?.finished.unwrap_or_default();
        Ok(FinishedCounts { succeeded, failed, cancelled, skipped })
    }

    /// Returns whether the queue is paused.
    ///
    /// # Errors
    /// The same as for [`Queue::counts`].
    pub async fn is_paused(&self) -> Result<bool, Error> {
        Ok(self.get(false).await?.paused.is_some())
    }

    /// Pauses the queue. It still accepts tasks and running attempts continue, but no attempt
    /// starts. `note` explains the pause and may be empty.
    ///
    /// # Errors
    /// `FORBIDDEN` without the role `operate`.
    pub async fn pause(&self, note: &str) -> Result<(), Error> {
        let request = v1::PauseQueueRequest { name: self.name()?, note: note.to_owned() };
        let send =
            async |mut to: dtask_client::Services| to.queues.pause_queue(request.clone()).await;
        self.client.call(ResendPolicy::SameId, send).await.map(drop)
    }

    /// Resumes the queue.
    ///
    /// # Errors
    /// The same as for [`Queue::pause`].
    pub async fn resume(&self) -> Result<(), Error> {
        let request = v1::ResumeQueueRequest { name: self.name()? };
        let send =
            async |mut to: dtask_client::Services| to.queues.resume_queue(request.clone()).await;
        self.client.call(ResendPolicy::SameId, send).await.map(drop)
    }

    /// Changes the queue's limits, which apply across all workers.
    ///
    /// # Errors
    /// `FIELD_INVALID` if a limit is invalid.
    pub async fn limit(&self, limits: Limits) -> Result<(), Error> {
        let request = v1::LimitQueueRequest { name: self.name()?, ..limits.0 };
        let send =
            async |mut to: dtask_client::Services| to.queues.limit_queue(request.clone()).await;
        self.client.call(ResendPolicy::SameId, send).await.map(drop)
    }

    /// Cancels the queue's one-off tasks that are not running. Schedules are not affected.
    ///
    /// # Errors
    /// The same as for [`Client::act_on`].
    pub async fn purge(&self) -> Result<BulkResult, Error> {
        let mut filter = Filter::new().queue(&self.name()?).one_off();
        filter.0.status.push(v1::TaskStatus::Pending.into());
        self.client.act_on(filter, Action::Cancel).await
    }

    async fn get(&self, count_finished: bool) -> Result<v1::Queue, Error> {
        let request = v1::GetQueueRequest { name: self.name()?, count_finished };
        let send =
            async |mut to: dtask_client::Services| to.queues.get_queue(request.clone()).await;
        self.client.call(ResendPolicy::Read, send).await
    }

    /// Refuses the names that would match several queues in a filter.
    pub(super) fn name(&self) -> Result<String, Error> {
        if self.name.is_empty() || namespace::wildcard_prefix(&self.name).is_some() {
            let detail = format!("{:?} is not the name of one queue", self.name);
            return Err(Error::refused(ApiError::invalid("queue", detail, "name a single queue")));
        }
        Ok(self.name.clone())
    }
}

impl Limits {
    /// Creates a value that changes no limit.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the maximum number of attempts that run at once.
    pub fn concurrency(mut self, count: impl Into<Option<u32>>) -> Self {
        self.0.concurrency = self.set("concurrency", count.into());
        self
    }

    /// Sets the maximum number of runs with the same concurrency key that run at once, initially 1.
    pub fn per_key(mut self, count: impl Into<Option<u32>>) -> Self {
        self.0.per_key = self.set("per_key", count.into());
        self
    }

    /// Sets the maximum rate at which attempts start, such as `100/1m`.
    pub fn rate<'a>(mut self, rate: impl Into<Option<&'a str>>) -> Self {
        self.0.rate = self.set("rate", rate.into()).map(str::to_owned);
        self
    }

    /// Sets the maximum rate at which attempts with the same concurrency key start.
    pub fn key_rate<'a>(mut self, rate: impl Into<Option<&'a str>>) -> Self {
        self.0.key_rate = self.set("key_rate", rate.into()).map(str::to_owned);
        self
    }

    /// Sets how many attempts the rates let start at once after an idle time, initially 1.
    pub fn burst(self, count: u32) -> Self {
        Self(v1::LimitQueueRequest { burst: Some(count), ..self.0 })
    }

    /// Makes a run keep its concurrency key between attempts, so runs with one key finish in order.
    pub fn ordered(self, is_ordered: bool) -> Self {
        Self(v1::LimitQueueRequest { ordered: Some(is_ordered), ..self.0 })
    }

    /// Records whether the limit `name` is removed, and returns its value.
    fn set<T>(&mut self, name: &str, value: Option<T>) -> Option<T> {
        self.0.reset.retain(|other| other != name);
        self.0.reset.extend(value.is_none().then(|| name.to_owned()));
        value
    }
}
