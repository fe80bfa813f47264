//! The life of one stream: it sends the queued tasks in batches, and hands out their responses.

use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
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
const BATCH_TASKS_MAX: usize = 100;
/// Further tasks wait in the queue, where they can still be cancelled or sent elsewhere.
const BATCHES_MAX: usize = 32;
/// The results that are still expected. Beyond this, the oldest is forgotten.
const OWED_MAX: usize = 10_000;
/// A stream is closed after this long without a response, so that the node can evict the connection.
const IDLE: Duration = Duration::from_secs(2);
/// How long submits go without a stream after one has failed, and after a node has lacked the call.
const FAILED_PAUSE: Duration = Duration::from_secs(2);
const UNKNOWN_CALL_PAUSE: Duration = Duration::from_secs(3_600);

/// Dropping it tells the caller that the task was certainly not applied.
type Reply = oneshot::Sender<Result<v1::SubmitTaskResponse, Status>>;

pub(super) struct Entry {
    pub(super) spec: Box<v1::TaskSpec>,
    pub(super) reply: Reply,
    pub(super) push: Option<PushSender>,
}

/// The reply of a task that has been sent, and the task's type if its result is wanted.
type Sent = (Reply, Option<(PushSender, String)>);

#[derive(Default)]
struct Exchange {
    /// The unanswered batches, oldest first.
    sent: VecDeque<Vec<Sent>>,
    /// The results that the node is to push, by incarnation. Their output is still empty.
    owed: BTreeMap<u64, (PushSender, Pushed)>,
}

/// Runs a stream until it is idle or fails. Returns how long no other should be opened.
pub(super) async fn run(
    mut tasks: TaskServiceClient<Channel>,
    mut queue: mpsc::UnboundedReceiver<Entry>,
) -> Duration {
    let (requests, mut unsent) = mpsc::unbounded_channel();
    let call = tasks.submit_with_results(stream::poll_fn(move |context| unsent.poll_recv(context)));
    let was_opened = AtomicBool::new(false);
    let opened = stream::once(call).inspect_ok(|_| was_opened.store(true, Ordering::Relaxed));
    let mut responses = pin!(opened.map_ok(Response::into_inner).try_flatten());
    let (mut exchange, mut entries, mut is_used) = (Exchange::default(), Vec::new(), true);
    let mut idle = pin!(sleep(IDLE));
    let status = loop {
        let has_room = is_used && exchange.sent.len() < BATCHES_MAX;
        tokio::select! {
            biased;
            response = responses.next() => {
                let response = response.unwrap_or_else(|| Err(lost("the stream was closed")));
                if let Err(status) = response.and_then(|it| exchange.receive(it)) {
                    break status;
                }
                idle.as_mut().reset(Instant::now() + IDLE);
            }
            count = queue.recv_many(&mut entries, BATCH_TASKS_MAX), if has_room => {
                is_used = count > 0;
                // If the call has failed, its response says why.
                drop(exchange.batch(entries.drain(..)).map(|batch| requests.send(batch)));
            }
            () = &mut idle => {
                if exchange.sent.iter().flatten().all(|(reply, _)| reply.is_closed()) {
                    return if exchange.sent.is_empty() { Duration::ZERO } else { FAILED_PAUSE };
                }
                idle.as_mut().reset(Instant::now() + IDLE);
            }
        }
    };
    exchange.fail(&status, was_opened.load(Ordering::Relaxed));
    if status.code() == Code::Unimplemented { UNKNOWN_CALL_PAUSE } else { FAILED_PAUSE }
}

impl Exchange {
    /// The message for the entries whose callers still wait, if there are any.
    fn batch(
        &mut self,
        entries: impl Iterator<Item = Entry>,
    ) -> Option<v1::SubmitWithResultsRequest> {
        let (mut request, mut sent) = (v1::SubmitWithResultsRequest::default(), Vec::new());
        for Entry { spec, reply, push } in entries.filter(|it| !it.reply.is_closed()) {
            request.push_results |= push.is_some();
            sent.push((reply, push.map(|push| (push, spec.r#type.clone()))));
            request.tasks.push(*spec);
        }
        (!sent.is_empty()).then(|| {
            self.sent.push_back(sent);
            request
        })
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
        let sent = self.sent.pop_front_if(|sent| sent.len() == batch.results.len());
        let sent = sent.ok_or_else(|| lost("the node's response does not match its request"))?;
        for ((reply, push), result) in sent.into_iter().zip(batch.results) {
            let created = result.accepted.as_ref().filter(|it| it.created && it.incarnation != 0);
            if let Some((task, (push, kind))) = created.zip(push) {
                let pushed = Pushed { id: task.id.clone(), kind, output: Vec::new() };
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

    /// A refusal concerns the whole stream, or else its oldest batch. Any other batch may have been
    /// accepted.
    fn fail(self, status: &Status, was_opened: bool) {
        let is_refusal = match ApiError::from_status(status) {
            Some(error) => !error.is(Reason::OutcomeUnknown),
            None => {
                !was_opened && matches!(status.code(), Code::Unimplemented | Code::Unauthenticated)
            }
        };
        let refused = if was_opened { 1 } else { self.sent.len() };
        for (reply, _) in self.sent.into_iter().skip(if is_refusal { refused } else { 0 }).flatten()
        {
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
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    /// For each of two batches, whether it counts as possibly applied after `status`.
    fn may_be_applied(status: &Status, was_opened: bool) -> [bool; 2] {
        let mut exchange = Exchange::default();
        let replies = [(); 2].map(|()| {
            let (reply, replied) = oneshot::channel();
            exchange.batch([Entry { spec: Box::default(), reply, push: None }].into_iter());
            replied
        });
        exchange.fail(status, was_opened);
        replies.map(|mut replied| match replied.try_recv() {
            Ok(result) => result.is_err_and(|status| status.code() == Code::Unavailable),
            Err(error) => error != TryRecvError::Closed,
        })
    }

    #[test]
    fn only_a_refused_batch_is_sent_again_as_a_new_request() {
        let no_leader = ApiError::no_leader().into_status();
        assert_eq!(may_be_applied(&no_leader, false), [false, false]);
        assert_eq!(may_be_applied(&no_leader, true), [false, true]);
        assert_eq!(may_be_applied(&Status::unimplemented(""), false), [false, false]);
        assert_eq!(may_be_applied(&ApiError::outcome_unknown().into_status(), true), [true, true]);
        assert_eq!(may_be_applied(&Status::out_of_range("a proxy's limit"), false), [true, true]);
    }
}
