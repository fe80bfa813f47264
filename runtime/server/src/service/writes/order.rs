//! Keeps the batches of one `SubmitStream` in the order in which they were sent.
//!
//! Batches are validated concurrently. Each then waits for its predecessor's turn to end, enters the
//! leader's queue, and ends its own turn without waiting for the commit, so several are in flight. A
//! follower forwards them over one stream to the leader, which orders them in the same way.

use dtask_client::api::ApiError;
use dtask_proto::v1;
use futures_util::stream;
use tokio::sync::{mpsc, oneshot};
use tonic::Streaming;

use crate::service::forward::{StreamConnection, TaskClient};
use crate::service::{Api, op};

/// Gives each batch of a stream its turn.
#[derive(Default)]
pub(crate) struct BatchOrder {
    last: Option<oneshot::Receiver<ForwardPath>>,
}

/// A batch's position in its stream. If it is dropped before it ends, the batch has failed, and the
/// batches behind it fail without being submitted.
pub(crate) struct BatchTurn {
    previous: Option<oneshot::Receiver<ForwardPath>>,
    route: ForwardPath,
    next: Option<oneshot::Sender<ForwardPath>>,
}

/// How the previous batch reached the leader.
#[derive(Default)]
enum ForwardPath {
    /// No batch has been forwarded yet.
    #[default]
    Local,
    /// Over a stream to the leader at this address.
    Stream(Box<str>, Relay),
    /// One call at a time, because no stream could be opened to this address.
    Unary(Box<str>),
}

struct Relay {
    /// Limited by the number of batches that the client's stream has in flight.
    requests: mpsc::UnboundedSender<v1::SubmitTasksRequest>,
    /// Yields the responses once every earlier batch has read its own.
    responses: oneshot::Receiver<Responses>,
}

type Responses = Box<(Streaming<v1::SubmitTasksResponse>, StreamConnection)>;

impl BatchOrder {
    pub(crate) fn next_turn(&mut self) -> BatchTurn {
        let (next, last) = oneshot::channel();
        BatchTurn { previous: self.last.replace(last), route: ForwardPath::Local, next: Some(next) }
    }
}

impl BatchTurn {
    /// Waits until every earlier batch is queued at the leader. Fails if one of them has failed.
    pub(super) async fn wait(&mut self) -> Result<(), ApiError> {
        if let Some(previous) = self.previous.take() {
            self.route = previous
                .await
                .map_err(|_| ApiError::busy("an earlier batch in this stream failed"))?;
        }
        Ok(())
    }

    /// Lets the next batch proceed. Call it after [`Self::wait`].
    pub(super) fn end(&mut self) {
        if let Some(next) = self.next.take() {
            // There may be no next batch.
            let _unused = next.send(std::mem::take(&mut self.route));
        }
    }
}

impl Api {
    /// Forwards a batch of a stream to the leader at `address`. It must be the batch's turn.
    pub(super) async fn forward_in_order(
        &self,
        address: Box<str>,
        request: v1::SubmitTasksRequest,
        turn: &mut BatchTurn,
    ) -> Result<v1::SubmitTasksResponse, ApiError> {
        let relay = match std::mem::take(&mut turn.route) {
            ForwardPath::Stream(to, relay) if to == address && !relay.requests.is_closed() => {
                Some(relay)
            }
            ForwardPath::Unary(to) if to == address => None,
            ForwardPath::Local | ForwardPath::Stream(..) | ForwardPath::Unary(_) => {
                self.open_relay(&address).await
            }
        };
        let Some(Relay { requests, responses }) = relay else {
            turn.route = ForwardPath::Unary(address.clone());
            return self.forward::<op::SubmitTasks>(&address, request).await;
        };
        requests.send(request).map_err(|_| ApiError::no_leader())?;
        let (pass_on, rest) = oneshot::channel();
        turn.route = ForwardPath::Stream(address, Relay { requests, responses: rest });
        turn.end();
        let mut responses = responses.await.map_err(|_| ApiError::outcome_unknown())?;
        match responses.0.message().await {
            Ok(Some(response)) => {
                // There may be no next batch.
                let _unused = pass_on.send(responses);
                Ok(response)
            }
            Ok(None) => Err(ApiError::outcome_unknown()),
            Err(status) => {
                Err(ApiError::from_status(&status).unwrap_or_else(ApiError::outcome_unknown))
            }
        }
    }

    /// `None` if the leader is unreachable, or either node has no capacity for another stream.
    async fn open_relay(&self, address: &str) -> Option<Relay> {
        let (requests, queued) = mpsc::unbounded_channel();
        let queued = stream::unfold(queued, |mut queued| async move {
            queued.recv().await.map(|request: v1::SubmitTasksRequest| (request, queued))
        });
        let open = |mut client: TaskClient| async move {
            client.submit_stream(self.forwarded_request(queued)).await
        };
        let opened = Box::pin(self.leaders.stream(address, open)).await.ok()?;
        let (first, responses) = oneshot::channel();
        first.send(Box::new(opened)).ok()?;
        Some(Relay { requests, responses })
    }
}
