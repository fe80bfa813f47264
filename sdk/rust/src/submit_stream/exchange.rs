//! The life of one stream: it sends the queued tasks in batches, and hands out their responses.
//!
//! Only one batch is in flight. A node ends the stream when it refuses a batch, and the outcome of
//! any later one would be unknown.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use dtask_client::api::{ApiError, Reason};
use dtask_client::net::Channel;
use dtask_proto::v1;
use dtask_proto::v1::task_service_client::TaskServiceClient;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};
use tonic::{Code, Response, Status};

use super::push::{PushSender, Pushed};

/// A node shortens the errors of a batch's tasks after the first 100.
pub(super) const BATCH_TASKS_MAX: usize = 100;
/// The results that are still expected. Beyond this, the oldest is forgotten.
const OWED_MAX: usize = 10_000;
/// A stream is closed after this long without a response, so that the node can evict the connection.
const IDLE: Duration = Duration::from_secs(2);
/// How long submits go without a stream after one has failed.
const FAILED_PAUSE: Duration = Duration::from_secs(2);
/// The same after one that has never worked, as with a proxy that blocks the call.
const UNUSABLE_PAUSE: Duration = Duration::from_secs(60);

/// Dropping it tells the caller that the task was certainly not applied.
type Reply = oneshot::Sender<Result<v1::SubmitTaskResponse, Status>>;

pub(super) struct Entry {
    pub(super) spec: Box<v1::TaskSpec>,
    pub(super) reply: Reply,
    pub(super) push: Option<PushSender>,
}

/// The reply of a task that has been sent, and the receiver of its result if that is wanted.
type Sent = (Reply, Option<PushSender>);

#[derive(Default)]
struct Exchange {
    /// The batch in flight, or nothing.
    sent: Vec<Sent>,
    has_worked: bool,
    /// The results that the node is to push, by incarnation. Their output is still empty.
    owed: BTreeMap<u64, (PushSender, Pushed)>,
}

/// Runs a stream until it is idle or unused. If it fails, returns how long no other should be opened.
pub(super) async fn run(
    mut tasks: TaskServiceClient<Channel>,
    queue: &mut mpsc::Receiver<Entry>,
) -> Option<Duration> {
    let (requests, mut unsent) = mpsc::unbounded_channel();
    let call = tasks.submit_with_results(stream::poll_fn(move |context| unsent.poll_recv(context)));
    let mut responses = pin!(stream::once(call).map_ok(Response::into_inner).try_flatten());
    let (mut exchange, mut entries) = (Exchange::default(), Vec::new());
    let mut idle = pin!(sleep(IDLE));
    let status = loop {
        tokio::select! {
            biased;
            response = responses.next() => {
                let response = response.unwrap_or_else(|| Err(lost("the stream was closed")));
                if let Err(status) = response.and_then(|it| exchange.receive(it)) {
                    break status;
                }
            }
            count = queue.recv_many(&mut entries, BATCH_TASKS_MAX), if exchange.sent.is_empty() => {
                // The client has been dropped, or uses another connection.
                if count == 0 {
                    return None;
                }
                // If the call has failed, its response says why.
                drop(exchange.batch(entries.drain(..)).map(|batch| requests.send(batch)));
            }
            () = &mut idle => {
                if exchange.sent.is_empty() {
                    return None;
                }
                if exchange.sent.iter().all(|(reply, _)| reply.is_closed()) {
                    break lost("the node did not respond in time");
                }
            }
        }
        idle.as_mut().reset(Instant::now() + IDLE);
    };
    let pause = if exchange.has_worked { FAILED_PAUSE } else { UNUSABLE_PAUSE };
    exchange.fail(&status);
    Some(pause)
}

impl Exchange {
    /// The message for the entries whose callers still wait, if there are any.
    fn batch(
        &mut self,
        entries: impl Iterator<Item = Entry>,
    ) -> Option<v1::SubmitWithResultsRequest> {
        let mut request = v1::SubmitWithResultsRequest::default();
        for Entry { spec, reply, push } in entries.filter(|it| !it.reply.is_closed()) {
            request.push_results |= push.is_some();
            self.sent.push((reply, push));
            request.tasks.push(*spec);
        }
        (!self.sent.is_empty()).then_some(request)
    }

    fn receive(&mut self, response: v1::SubmitWithResultsResponse) -> Result<(), Status> {
        for result in response.pushed {
            if let Some((push, pushed)) = self.owed.remove(&result.incarnation)
                && result.has_output
            {
                // The copy does not keep the rest of the message in memory.
                push.send(Pushed { output: result.output.to_vec(), ..pushed });
            }
        }
        let Some(batch) = response.batch else { return Ok(()) };
        if batch.results.len() != self.sent.len() {
            return Err(lost("the node's response does not match its request"));
        }
        self.has_worked = true;
        for ((reply, push), result) in self.sent.drain(..).zip(batch.results) {
            let created = result.accepted.as_ref().filter(|it| it.created && it.incarnation != 0);
            if let Some((task, push)) = created.zip(push) {
                let pushed = Pushed { id: task.id.clone(), output: Vec::new() };
                self.owed.insert(task.incarnation, (push, pushed));
            }
            let refusal = || ApiError::from(result.error.unwrap_or_default()).into_status();
            drop(reply.send(result.accepted.ok_or_else(refusal)));
        }
        while self.owed.len() > OWED_MAX {
            self.owed.pop_first();
        }
        Ok(())
    }

    /// Unless the status is a refusal, the batch in flight may have been accepted.
    fn fail(self, status: &Status) {
        let refuses_call = matches!(
            status.code(),
            Code::Unimplemented | Code::Unauthenticated | Code::PermissionDenied
        );
        let is_refusal = match ApiError::from_status(status) {
            Some(error) => !error.is(Reason::OutcomeUnknown),
            None => refuses_call && !self.has_worked,
        };
        for (reply, _) in self.sent.into_iter().filter(|_| !is_refusal) {
            drop(reply.send(Err(lost(status.message()))));
        }
    }
}

/// The status that makes the client resend a request as one that may have been applied.
fn lost(why: &str) -> Status {
    Status::unavailable(why)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the batch in flight counts as possibly applied after `status`.
    fn may_be_applied(status: &Status, has_worked: bool) -> bool {
        let mut exchange = Exchange { has_worked, ..Exchange::default() };
        let (reply, mut replied) = oneshot::channel();
        exchange.batch([Entry { spec: Box::default(), reply, push: None }].into_iter());
        exchange.fail(status);
        matches!(replied.try_recv(), Ok(Err(status)) if status.code() == Code::Unavailable)
    }

    #[test]
    fn only_a_refused_batch_is_sent_again_as_a_new_request() {
        assert!(!may_be_applied(&ApiError::no_leader().into_status(), true));
        assert!(!may_be_applied(&Status::unimplemented(""), false));
        assert!(may_be_applied(&Status::unimplemented(""), true));
        assert!(may_be_applied(&ApiError::outcome_unknown().into_status(), true));
        assert!(may_be_applied(&Status::out_of_range("a proxy's limit"), false));
    }
}
