//! The bounded inboxes that feed a node's event loop, and the channels that carry replies back.
//!
//! API services, peer streams, worker sessions and the disk and history threads each hold a
//! [`NodeHandle`]. Only the event loop holds the [`Inbox`]. A sender waits while its inbox is full.
//! Each sender is the task of one connection, so the wait applies backpressure to that connection.

mod arrivals;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use dtask_client::api::ApiError;
use dtask_core::api::{Reply, Request, Requester};
use dtask_core::fair_queue;
use dtask_core::grant::Principal;
use dtask_core::id::{SessionId, Ticket};
use dtask_core::node::Input;
use tokio::sync::{mpsc, oneshot};

pub use arrivals::Arrivals;
use arrivals::Senders;

use super::session::{FrameReceiver, FrameSender, frame_channel};
use crate::edge::quota::{ConnectionQuota, MemoryCharge};
use crate::threads::batched;

/// Chunks of live output that can wait for one reader. A slower reader is disconnected, and resumes
/// at its offset (P7.9).
pub const OUTPUT_CHUNKS_MAX: usize = 256;
/// Chunks of a backup that can wait for one reader. Each is 1 MiB.
const BACKUP_CHUNKS_MAX: usize = 4;

#[derive(Debug)]
pub enum HostMessage {
    /// An input that goes to the node unchanged.
    Input(Input),
    Request {
        ticket: Ticket,
        request: Request,
        by: Requester,
        reply_to: ReplySender,
    },
    /// A worker has connected. Its frames follow as inputs.
    SessionOpened {
        session: SessionId,
        frames: FrameSender,
    },
}

#[derive(Debug)]
pub enum ReplySender {
    Once(oneshot::Sender<Reply>),
    Stream(StreamSender),
}

/// The sending end of a [`ReplyStream`].
#[derive(Clone, Debug)]
pub struct StreamSender {
    pieces: mpsc::Sender<(Reply, MemoryCharge)>,
    quota: Option<Arc<ConnectionQuota>>,
}

impl StreamSender {
    /// Sends a chunk without waiting. Returns false if the receiver is gone or too far behind.
    pub fn try_send(&self, piece: Reply) -> bool {
        let bytes = match &piece {
            Reply::Output { data, .. } => data.len(),
            Reply::Results(results) => {
                let outputs = results.iter().filter_map(|(_, output)| output.as_ref());
                size_of_val(&**results) + outputs.map(|output| output.len()).sum::<usize>()
            }
            _ => 0,
        };
        self.pieces.try_send((piece, MemoryCharge::new(self.quota.as_ref(), bytes))).is_ok()
    }

    /// Sends a chunk once there is capacity. Returns false if the receiver is gone.
    pub(super) async fn send(&self, piece: Reply) -> bool {
        self.pieces.send((piece, MemoryCharge::default())).await.is_ok()
    }
}

impl ReplySender {
    pub fn is_closed(&self) -> bool {
        match self {
            Self::Once(sender) => sender.is_closed(),
            Self::Stream(reader) => reader.pieces.is_closed(),
        }
    }
}

/// The node is shutting down, so it did not process the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeStopped;

impl From<NodeStopped> for ApiError {
    fn from(_: NodeStopped) -> Self {
        Self::stopping()
    }
}

/// The receiving end of the inboxes, which the event loop owns.
#[derive(Debug)]
pub struct Inbox {
    pub arrivals: Arrivals,
    shared: Arc<InboxState>,
}

impl Inbox {
    /// Returns and clears the flag that an `Abandon` input did not fit into the queue. The event
    /// loop must then search for the reply channels that have closed.
    pub fn take_missed_cancel(&self) -> bool {
        self.shared.missed_cancel.load(Ordering::Relaxed)
            && self.shared.missed_cancel.swap(false, Ordering::Acquire)
    }
}

/// The sending end of the inboxes. It is cheap to clone.
#[derive(Clone, Debug)]
pub struct NodeHandle {
    arrivals: Arc<Senders>,
    shared: Arc<InboxState>,
    /// The party that requests are charged to.
    principal: fair_queue::Principal,
}

#[derive(Debug, Default)]
struct InboxState {
    /// The last ticket issued.
    ticket: AtomicU64,
    /// The last session id issued.
    session: AtomicU64,
    /// Set when an `Abandon` input did not fit into the queue.
    missed_cancel: AtomicBool,
}

pub fn inbox() -> (NodeHandle, Inbox) {
    let (senders, arrivals) = arrivals::channels();
    let (shared, principal) = (Arc::<InboxState>::default(), fair_queue::Principal::Reserved);
    let handle = NodeHandle { arrivals: Arc::new(senders), shared: shared.clone(), principal };
    (handle, Inbox { arrivals, shared })
}

impl NodeHandle {
    /// A handle whose requests use the fair share of `principal` instead of the node's own.
    #[must_use]
    pub fn charged_to(&self, principal: fair_queue::Principal) -> Self {
        Self { arrivals: self.arrivals.clone(), shared: self.shared.clone(), principal }
    }

    /// Sends the node's own request and waits for the reply. Dropping the future cancels it.
    pub async fn request(&self, request: Request) -> Result<Reply, NodeStopped> {
        self.request_as(None, request).await
    }

    /// Like [`Self::request`], on behalf of an authenticated client.
    pub async fn request_as(
        &self,
        by: Option<Arc<Principal>>,
        request: Request,
    ) -> Result<Reply, NodeStopped> {
        self.request_and_then(by, request, || {}).await
    }

    /// Like [`Self::request_as`], and calls `queued` once no later submit of the same principal
    /// can overtake this one.
    pub async fn request_and_then(
        &self,
        actor: Option<Arc<Principal>>,
        request: Request,
        queued: impl FnOnce(),
    ) -> Result<Reply, NodeStopped> {
        let ticket = self.next_ticket();
        let (sender, receiver) = oneshot::channel();
        let reply_to = ReplySender::Once(sender);
        let by = Requester { actor, principal: self.principal.clone() };
        let ask = HostMessage::Request { ticket, request, by, reply_to };
        self.arrivals.send(ask).await?;
        queued();
        let mut guard = CancelGuard { handle: self, ticket, answered: false };
        let reply = batched(receiver).await;
        guard.answered = true;
        reply.map_err(|_| NodeStopped)
    }

    /// Sends a request that has a stream of replies. Dropping the stream cancels the request.
    /// Unread chunks are charged to the connection's quota.
    pub async fn request_stream(
        &self,
        request: Request,
        quota: Option<Arc<ConnectionQuota>>,
    ) -> Result<ReplyStream, NodeStopped> {
        let ahead = if request == Request::Backup { BACKUP_CHUNKS_MAX } else { OUTPUT_CHUNKS_MAX };
        let (requests, replies) = self.open_stream(ahead, quota);
        self.arrivals.send(requests.message(request)).await?;
        Ok(replies)
    }

    /// Opens a stream in which up to `ahead` replies can wait, and sends no request yet.
    pub fn open_stream(
        &self,
        ahead: usize,
        quota: Option<Arc<ConnectionQuota>>,
    ) -> (StreamRequests, ReplyStream) {
        let (ticket, (pieces, receiver)) = (self.next_ticket(), mpsc::channel(ahead));
        let sender = StreamSender { pieces, quota };
        let replies = ReplyStream { handle: self.clone(), ticket, receiver, first: None };
        (StreamRequests { handle: self.clone(), ticket, sender }, replies)
    }

    pub async fn send(&self, input: Input) -> Result<(), NodeStopped> {
        self.arrivals.send(HostMessage::Input(input)).await
    }

    /// Sends an input from a thread outside the async runtime.
    #[cfg(not(madsim))]
    pub fn send_blocking(&self, input: Input) -> Result<(), NodeStopped> {
        let message = HostMessage::Input(input);
        self.arrivals.of(&message).blocking_send(message).map_err(|_| NodeStopped)
    }

    /// Registers a worker's connection. Returns its id and the receiver of the node's frames.
    pub async fn open_session(
        &self,
        quota: Option<Arc<ConnectionQuota>>,
    ) -> Result<(SessionId, FrameReceiver), NodeStopped> {
        let (frames, receiver) = frame_channel(quota);
        let session = SessionId(self.shared.session.fetch_add(1, Ordering::Relaxed) + 1);
        let opened = HostMessage::SessionOpened { session, frames };
        self.arrivals.send(opened).await?;
        Ok((session, receiver))
    }

    fn next_ticket(&self) -> Ticket {
        Ticket(self.shared.ticket.fetch_add(1, Ordering::Relaxed) + 1)
    }
}

/// Sends requests whose replies all go to one [`ReplyStream`].
#[derive(Debug)]
pub struct StreamRequests {
    handle: NodeHandle,
    ticket: Ticket,
    sender: StreamSender,
}

impl StreamRequests {
    /// Sends a request, unless the node's inbox is full or closed.
    pub fn offer(&self, request: Request) {
        let message = self.message(request);
        let _or_dropped = self.handle.arrivals.of(&message).try_send(message);
    }

    fn message(&self, request: Request) -> HostMessage {
        let by = Requester { actor: None, principal: self.handle.principal.clone() };
        let reply_to = ReplySender::Stream(self.sender.clone());
        HostMessage::Request { ticket: self.ticket, request, by, reply_to }
    }
}

/// The replies to a streaming request, such as live output or a backup.
#[derive(Debug)]
pub struct ReplyStream {
    handle: NodeHandle,
    ticket: Ticket,
    receiver: mpsc::Receiver<(Reply, MemoryCharge)>,
    /// A reply that was read and then put back.
    first: Option<Reply>,
}

impl ReplyStream {
    /// Returns `None` once the stream is complete, or the node has dropped this reader.
    pub async fn next(&mut self) -> Option<Reply> {
        match self.first.take() {
            Some(first) => Some(first),
            None => batched(self.receiver.recv()).await.map(|(piece, _)| piece),
        }
    }

    /// Reports that an attached reader has received all output before `offset`.
    pub async fn acknowledge(&self, offset: u64) {
        let input = Input::OutputConsumed { ticket: self.ticket, offset };
        // An error means that the node is stopping, which also ends the stream.
        let _ = self.handle.send(input).await;
    }

    pub fn put_back(&mut self, piece: Reply) {
        self.first = Some(piece);
    }
}

impl Drop for ReplyStream {
    fn drop(&mut self) {
        self.receiver.close();
        cancel(&self.handle, self.ticket);
    }
}

/// Cancels a request when dropped, unless it has been answered.
struct CancelGuard<'a> {
    handle: &'a NodeHandle,
    ticket: Ticket,
    answered: bool,
}

impl Drop for CancelGuard<'_> {
    fn drop(&mut self) {
        if !self.answered {
            cancel(self.handle, self.ticket);
        }
    }
}

/// Cancels a request whose reply channel has closed. A destructor cannot wait for capacity, so if
/// the queue is full this sets a flag for the event loop instead.
fn cancel(handle: &NodeHandle, ticket: Ticket) {
    let message = HostMessage::Input(Input::Abandon { ticket });
    if handle.arrivals.of(&message).try_send(message).is_err() {
        handle.shared.missed_cancel.store(true, Ordering::Release);
    }
}
