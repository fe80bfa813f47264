//! The bounded queue that feeds a node's event loop, and the channels that carry replies back.
//!
//! API services, peer streams, worker sessions and the disk and history threads each hold a
//! [`NodeHandle`]. Only the event loop holds the [`Inbox`]. A sender waits while the queue is full.
//! Each sender is the task of one connection, so the wait applies backpressure to that connection.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use dtask_client::api::Fault;
use dtask_core::ask::{Reply, Request};
use dtask_core::id::{SessionId, Ticket};
use dtask_core::node::Input;
use dtask_core::pass::Asker;
use tokio::sync::{mpsc, oneshot};

use super::session::{Hearing, Saying, session};
use crate::edge::quota::{Tab, Weight};

/// The capacity of the queue, which is a few milliseconds of work for the node.
pub const INBOX_MAX: usize = 8_192;
/// Chunks of live output that can wait for one reader. A slower reader is disconnected, and resumes
/// at its offset (P7.9).
pub const READER_PIECES_MAX: usize = 256;
/// Chunks of a backup that can wait for one reader. Each is 1 MiB.
const COPY_PIECES_MAX: usize = 4;

/// A message to the event loop.
#[derive(Debug)]
pub enum Arrival {
    /// An input that goes to the node unchanged.
    Input(Input),
    /// A client's request, and the channel for its replies.
    Ask {
        ticket: Ticket,
        request: Request,
        /// The authenticated sender. `None` for the node's own requests, and without
        /// authentication.
        by: Option<Arc<Asker>>,
        answer: Answer,
    },
    /// A worker has connected. Its frames follow as inputs.
    SessionOpened { session: SessionId, frames: Saying },
}

/// The channel for the reply to a request, or for its stream of replies.
#[derive(Debug)]
pub enum Answer {
    Once(oneshot::Sender<Reply>),
    Pieces(Reader),
}

/// The sending end of a [`ReplyStream`].
#[derive(Debug)]
pub struct Reader {
    pieces: mpsc::Sender<(Reply, Weight)>,
    tab: Option<Arc<Tab>>,
}

impl Reader {
    /// Sends a chunk without waiting. Returns false if the receiver is gone or too far behind.
    pub fn offer(&self, piece: Reply) -> bool {
        let bytes = if let Reply::Output { data, .. } = &piece { data.len() } else { 0 };
        self.pieces.try_send((piece, Weight::on(self.tab.as_ref(), bytes))).is_ok()
    }

    /// Sends a chunk once there is capacity. Returns false if the receiver is gone.
    pub(super) async fn give(&self, piece: Reply) -> bool {
        self.pieces.send((piece, Weight::default())).await.is_ok()
    }
}

impl Answer {
    /// Whether the client has stopped waiting.
    pub fn is_unwanted(&self) -> bool {
        match self {
            Self::Once(sender) => sender.is_closed(),
            Self::Pieces(reader) => reader.pieces.is_closed(),
        }
    }
}

/// The node is shutting down, so it did not process the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gone;

impl From<Gone> for Fault {
    fn from(_: Gone) -> Self {
        Self::stopping()
    }
}

/// The receiving end of the queue, which the event loop owns.
#[derive(Debug)]
pub struct Inbox {
    pub arrivals: mpsc::Receiver<Arrival>,
    shared: Arc<Shared>,
}

impl Inbox {
    /// Returns and clears the flag that an `Abandon` input did not fit into the queue. The event
    /// loop must then search for the reply channels that have closed.
    pub fn take_unheard(&self) -> bool {
        self.shared.unheard.load(Ordering::Relaxed)
            && self.shared.unheard.swap(false, Ordering::Acquire)
    }
}

/// The sending end of the queue. It is cheap to clone.
#[derive(Clone, Debug)]
pub struct NodeHandle {
    arrivals: mpsc::Sender<Arrival>,
    shared: Arc<Shared>,
}

/// State that the two ends of the queue share.
#[derive(Debug, Default)]
struct Shared {
    /// The last ticket issued.
    ticket: AtomicU64,
    /// The last session id issued.
    session: AtomicU64,
    /// Set when an `Abandon` input did not fit into the queue.
    unheard: AtomicBool,
}

pub fn inbox() -> (NodeHandle, Inbox) {
    let (sender, receiver) = mpsc::channel(INBOX_MAX);
    let shared = Arc::<Shared>::default();
    let handle = NodeHandle { arrivals: sender, shared: shared.clone() };
    (handle, Inbox { arrivals: receiver, shared })
}

impl NodeHandle {
    /// Sends a request on the node's own behalf and waits for the reply. Dropping the future
    /// cancels the request.
    pub async fn ask(&self, request: Request) -> Result<Reply, Gone> {
        self.ask_for(None, request).await
    }

    /// Like [`Self::request`], on behalf of an authenticated client.
    pub async fn ask_for(&self, by: Option<Arc<Asker>>, request: Request) -> Result<Reply, Gone> {
        self.ask_and_then(by, request, || {}).await
    }

    /// Like [`Self::request_as`], and calls `queued` once no later request can overtake this one.
    pub async fn ask_and_then(
        &self,
        by: Option<Arc<Asker>>,
        request: Request,
        queued: impl FnOnce(),
    ) -> Result<Reply, Gone> {
        let ticket = self.next_ticket();
        let (sender, receiver) = oneshot::channel();
        let answer = Answer::Once(sender);
        let ask = Arrival::Ask { ticket, request, by, answer };
        self.arrivals.send(ask).await.map_err(|_| Gone)?;
        queued();
        let mut guard = Withdraw { handle: self, ticket, answered: false };
        let reply = receiver.await;
        guard.answered = true;
        reply.map_err(|_| Gone)
    }

    /// Sends a request that has a stream of replies. Dropping the stream cancels the request.
    /// Unread chunks are charged to the connection's quota.
    pub async fn follow(&self, request: Request, tab: Option<Arc<Tab>>) -> Result<Pieces, Gone> {
        let ticket = self.next_ticket();
        let ahead = if request == Request::Backup { COPY_PIECES_MAX } else { READER_PIECES_MAX };
        let (sender, receiver) = mpsc::channel(ahead);
        let answer = Answer::Pieces(Reader { pieces: sender, tab });
        let ask = Arrival::Ask { ticket, request, by: None, answer };
        self.arrivals.send(ask).await.map_err(|_| Gone)?;
        Ok(Pieces { handle: self.clone(), ticket, receiver, first: None })
    }

    pub async fn tell(&self, input: Input) -> Result<(), Gone> {
        self.arrivals.send(Arrival::Input(input)).await.map_err(|_| Gone)
    }

    /// Sends an input from a thread outside the async runtime.
    #[cfg(not(madsim))]
    pub fn tell_blocking(&self, input: Input) -> Result<(), Gone> {
        self.arrivals.blocking_send(Arrival::Input(input)).map_err(|_| Gone)
    }

    /// Registers a worker's connection. Returns its id and the receiver of the node's frames.
    pub async fn open_session(&self, tab: Option<Arc<Tab>>) -> Result<(SessionId, Hearing), Gone> {
        let (frames, receiver) = session(tab);
        let session = SessionId(self.shared.session.fetch_add(1, Ordering::Relaxed) + 1);
        let opened = Arrival::SessionOpened { session, frames };
        self.arrivals.send(opened).await.map_err(|_| Gone)?;
        Ok((session, receiver))
    }

    fn next_ticket(&self) -> Ticket {
        Ticket(self.shared.ticket.fetch_add(1, Ordering::Relaxed) + 1)
    }
}

/// The replies to a streaming request, such as live output or a backup.
#[derive(Debug)]
pub struct Pieces {
    handle: NodeHandle,
    ticket: Ticket,
    receiver: mpsc::Receiver<(Reply, Weight)>,
    /// A reply that was read and then put back.
    first: Option<Reply>,
}

impl Pieces {
    /// Returns `None` once the stream is complete, or the node has dropped this reader.
    pub async fn next(&mut self) -> Option<Reply> {
        match self.first.take() {
            Some(first) => Some(first),
            None => self.receiver.recv().await.map(|(piece, _)| piece),
        }
    }

    /// Reports that an attached reader has received all output before `offset`.
    pub async fn taken(&self, offset: u64) {
        let input = Input::Taken { ticket: self.ticket, offset };
        // An error means that the node is stopping, which also ends the stream.
        let _ = self.handle.tell(input).await;
    }

    pub fn put_back(&mut self, piece: Reply) {
        self.first = Some(piece);
    }
}

impl Drop for Pieces {
    fn drop(&mut self) {
        self.receiver.close();
        withdraw(&self.handle, self.ticket);
    }
}

/// Cancels a request when dropped, unless it has been answered.
struct Withdraw<'a> {
    handle: &'a NodeHandle,
    ticket: Ticket,
    answered: bool,
}

impl Drop for Withdraw<'_> {
    fn drop(&mut self) {
        if !self.answered {
            withdraw(self.handle, self.ticket);
        }
    }
}

/// Cancels a request whose reply channel has closed. A destructor cannot wait for capacity, so if
/// the queue is full this sets a flag for the event loop instead.
fn withdraw(handle: &NodeHandle, ticket: Ticket) {
    if handle.arrivals.try_send(Arrival::Input(Input::Abandon { ticket })).is_err() {
        handle.shared.unheard.store(true, Ordering::Release);
    }
}
