//! Sends submit requests to the leader, and resends them through backpressure and elections.
//!
//! `ClusterClient` is not used, because it stays with a follower that forwards its requests, which
//! would change what is measured after an election.

use std::sync::{Arc, Once};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use dtask_client::api::{ApiError, Reason};
use dtask_client::net::{Channel, ClientConfig, status_text};
use dtask_proto::v1::task_service_client::TaskServiceClient;
use dtask_proto::v1::{SubmitTaskRequest, SubmitTasksRequest, TaskSpec};
use tokio::sync::{Mutex, watch};
use tonic::{Code, Status};

use crate::BenchConfig;
use crate::leader::{OUTAGE_MAX, RETRY_DELAY, connect, is_transient};

/// The connections that all clients share. A single one would be limited by its HTTP/2 task.
const CONNECTIONS: usize = 4;
/// How long a request is resent before the user is told why. An election is usually over by then.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// Submits tasks to the latest known leader. Clones share their connections.
#[derive(Clone, Debug)]
pub(super) struct Submitter {
    config: ClientConfig,
    leader: watch::Receiver<String>,
    /// Each connection with its address. It reconnects to that address by itself.
    connections: Arc<[Mutex<(String, Channel)>]>,
    warn: fn(&str),
    /// All clients wait for the same reason, so only the first one reports it.
    warned: Arc<Once>,
}

/// Why a task or a whole request was not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Failure {
    /// The request had no effect, and may succeed later.
    Busy,
    /// The request may have been applied. A resend finds out.
    Interrupted,
    /// The cluster cannot tell whether a resent task was accepted before.
    Forgotten,
    Rejected,
}

impl Submitter {
    pub(super) async fn connect(
        config: &BenchConfig,
        leader: watch::Receiver<String>,
        warn: fn(&str),
    ) -> Result<Self> {
        let address = leader.borrow().clone();
        let mut connections = Vec::new();
        for _ in 0..CONNECTIONS.min(config.clients) {
            connections
                .push(Mutex::new((address.clone(), connect(&config.client, &address).await?)));
        }
        Ok(Self {
            config: config.client.clone(),
            leader,
            connections: connections.into(),
            warn,
            warned: Arc::new(Once::new()),
        })
    }

    /// Submits the tasks `spec(0..count)` for the client with the number `client`. Returns the
    /// indexes of those whose outcome remains unknown; all others were accepted.
    pub(super) async fn send(
        &self,
        client: usize,
        count: usize,
        spec: impl Fn(usize) -> TaskSpec,
    ) -> Result<Vec<usize>> {
        let mut first_failure = None;
        let (mut pending, mut unknown, mut retry) = (Vec::from_iter(0..count), Vec::new(), false);
        loop {
            let tasks = pending.iter().map(|index| spec(*index)).collect();
            let failures = match self.channel(client).await {
                Ok(channel) => send_once(channel, tasks, retry).await,
                Err(error) => for_all(pending.len(), Failure::Busy, &format!("{error:#}")),
            };
            let (sent, mut cause) = (std::mem::take(&mut pending), String::new());
            for (position, failure, message) in failures {
                match failure {
                    Failure::Rejected => bail!("the cluster rejected a submit request: {message}"),
                    Failure::Forgotten => unknown.push(sent[position]),
                    Failure::Busy | Failure::Interrupted => {
                        retry |= failure == Failure::Interrupted;
                        pending.push(sent[position]);
                        cause = message.to_string();
                    }
                }
            }
            if pending.is_empty() {
                return Ok(unknown);
            }
            let waited = first_failure.get_or_insert_with(Instant::now).elapsed();
            if waited >= SILENCE_MAX {
                self.warned.call_once(|| {
                    (self.warn)(&format!(
                        "warning: the cluster is not accepting tasks; retrying for up to \
                         {OUTAGE_MAX:?}: {cause}"
                    ));
                });
            }
            ensure!(
                waited < OUTAGE_MAX,
                "the cluster did not accept a submit request within {OUTAGE_MAX:?}: {cause}"
            );
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn channel(&self, client: usize) -> Result<Channel> {
        let mut connection = self.connections[client % self.connections.len()].lock().await;
        let has_moved = *self.leader.borrow() != connection.0;
        if has_moved {
            let address = self.leader.borrow().clone();
            let channel = connect(&self.config, &address).await?;
            *connection = (address, channel);
        }
        Ok(connection.1.clone())
    }
}

/// The position in the request, the failure and the message of each task that was not accepted.
type Failures = Vec<(usize, Failure, Arc<str>)>;

async fn send_once(channel: Channel, mut tasks: Vec<TaskSpec>, retry: bool) -> Failures {
    let mut client = TaskServiceClient::new(channel).max_decoding_message_size(16 << 20);
    let count = tasks.len();
    let response = if count == 1 {
        let task = tasks.pop().map(Box::new);
        let request = SubmitTaskRequest { task, retry, ..Default::default() };
        client.submit_task(request).await.map(|_| Vec::new())
    } else {
        let request = SubmitTasksRequest { tasks, retry, ..Default::default() };
        client.submit_tasks(request).await.map(|response| response.into_inner().results)
    };
    match response {
        Ok(results) => {
            let errors = results.into_iter().enumerate();
            let errors = errors.filter_map(|(position, it)| Some((position, ApiError(it.error?))));
            errors.map(|(position, it)| (position, classify(&it), it.message().into())).collect()
        }
        Err(status) => for_all(count, classify_status(&status), status_text(&status)),
    }
}

fn for_all(count: usize, failure: Failure, message: &str) -> Failures {
    let message: Arc<str> = message.into();
    (0..count).map(|position| (position, failure, message.clone())).collect()
}

fn classify_status(status: &Status) -> Failure {
    match ApiError::from_status(status) {
        Some(error) => classify(&error),
        None if is_transient(status.code()) => Failure::Interrupted,
        None if status.code() == Code::ResourceExhausted => Failure::Busy,
        None => Failure::Rejected,
    }
}

fn classify(error: &ApiError) -> Failure {
    match (error.is(Reason::OutcomeUnknown), error.0.retry_after) {
        (true, Some(_)) => Failure::Interrupted,
        (true, None) => Failure::Forgotten,
        (false, _) if error.is(Reason::QueueFull) || error.code() == Code::Unavailable => {
            Failure::Busy
        }
        (false, _) => Failure::Rejected,
    }
}
