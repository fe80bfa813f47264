//! The way into a node: one bounded queue of inputs, and callers' questions with the place where
//! their answer goes.
//!
//! Everything that talks to a node (services, peers' streams, worker sessions, disk and history)
//! holds a [`NodeHandle`]; the host loop (`turns.rs`) alone holds the [`Inbox`]. Full means wait:
//! each sender is one connection's task, so the wait is that connection's backpressure.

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

/// Inputs that wait for the node: some milliseconds of its work.
pub const INBOX_MAX: usize = 8_192;
/// Pieces of live output that wait for one reader; a reader further behind is cut off and resumes
/// by offset (P7.9).
pub const READER_PIECES_MAX: usize = 256;
/// Pieces of a backup that wait for one reader: each is a megabyte.
const COPY_PIECES_MAX: usize = 4;

/// What arrives at the host.
#[derive(Debug)]
pub enum Arrival {
    /// For the node, as it is.
    Input(Input),
    /// A question, and where its answers go.
    Ask {
        /// Names the answer.
        ticket: Ticket,
        /// The question.
        request: Request,
        /// Who asks, where passes are asked for.
        by: Option<Arc<Asker>>,
        /// Where the answer goes.
        answer: Answer,
    },
    /// A worker has connected; its frames follow as inputs.
    SessionOpened {
        /// Its number.
        session: SessionId,
        /// Where the node's frames go.
        frames: Saying,
    },
}

/// Where an answer goes.
#[derive(Debug)]
pub enum Answer {
    /// One answer.
    Once(oneshot::Sender<Reply>),
    /// Pieces of output until the end.
    Pieces(Reader),
}

/// Where the pieces of an answer go.
#[derive(Debug)]
pub struct Reader {
    pieces: mpsc::Sender<(Reply, Weight)>,
    tab: Option<Arc<Tab>>,
}

impl Reader {
    /// False when it is gone, or too far behind.
    pub fn offer(&self, piece: Reply) -> bool {
        let bytes = if let Reply::Output { data, .. } = &piece { data.len() } else { 0 };
        self.pieces.try_send((piece, Weight::on(self.tab.as_ref(), bytes))).is_ok()
    }

    /// Waits for room; false when it is gone.
    pub(super) async fn give(&self, piece: Reply) -> bool {
        self.pieces.send((piece, Weight::default())).await.is_ok()
    }
}

impl Answer {
    /// Whether nobody waits for it any more.
    pub fn is_unwanted(&self) -> bool {
        match self {
            Self::Once(sender) => sender.is_closed(),
            Self::Pieces(reader) => reader.pieces.is_closed(),
        }
    }
}

/// The node is shutting down: the question was not put, nothing was done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gone;

impl From<Gone> for Fault {
    fn from(_: Gone) -> Self {
        Self::stopping()
    }
}

/// The host's end.
#[derive(Debug)]
pub struct Inbox {
    /// What has arrived and was not fed yet.
    pub arrivals: mpsc::Receiver<Arrival>,
    shared: Arc<Shared>,
}

impl Inbox {
    /// Whether callers have gone, since the last call, whose `Abandon` found the queue full. The
    /// host then looks for answers that nobody wants any more.
    pub fn take_unheard(&self) -> bool {
        self.shared.unheard.load(Ordering::Relaxed)
            && self.shared.unheard.swap(false, Ordering::Acquire)
    }
}

/// Everybody else's end: cheap to clone.
#[derive(Clone, Debug)]
pub struct NodeHandle {
    arrivals: mpsc::Sender<Arrival>,
    shared: Arc<Shared>,
}

/// What both ends know.
#[derive(Debug, Default)]
struct Shared {
    /// The last ticket given.
    ticket: AtomicU64,
    /// The last session given.
    session: AtomicU64,
    /// An `Abandon` found the queue full; the host takes it back.
    unheard: AtomicBool,
}

/// A queue into a node, and its two ends.
pub fn inbox() -> (NodeHandle, Inbox) {
    let (sender, receiver) = mpsc::channel(INBOX_MAX);
    let shared = Arc::<Shared>::default();
    let handle = NodeHandle { arrivals: sender, shared: shared.clone() };
    (handle, Inbox { arrivals: receiver, shared })
}

impl NodeHandle {
    /// Puts a question of this node's own and waits for its one answer. Dropping the future withdraws it.
    pub async fn ask(&self, request: Request) -> Result<Reply, Gone> {
        self.ask_for(None, request).await
    }

    /// The same for a caller.
    pub async fn ask_for(&self, by: Option<Arc<Asker>>, request: Request) -> Result<Reply, Gone> {
        self.ask_and_then(by, request, || {}).await
    }

    /// Like [`Self::ask_for`], and calls `queued` once no later request can overtake this one.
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

    /// Puts a question that is answered piece by piece. Dropping the answer withdraws it. Unread
    /// pieces are charged to `tab`.
    pub async fn follow(&self, request: Request, tab: Option<Arc<Tab>>) -> Result<Pieces, Gone> {
        let ticket = self.next_ticket();
        let ahead = if request == Request::Backup { COPY_PIECES_MAX } else { READER_PIECES_MAX };
        let (sender, receiver) = mpsc::channel(ahead);
        let answer = Answer::Pieces(Reader { pieces: sender, tab });
        let ask = Arrival::Ask { ticket, request, by: None, answer };
        self.arrivals.send(ask).await.map_err(|_| Gone)?;
        Ok(Pieces { handle: self.clone(), ticket, receiver, first: None })
    }

    /// Hands an input to the node.
    pub async fn tell(&self, input: Input) -> Result<(), Gone> {
        self.arrivals.send(Arrival::Input(input)).await.map_err(|_| Gone)
    }

    /// Hands an input to the node from a thread outside the runtime.
    #[cfg(not(madsim))]
    pub fn tell_blocking(&self, input: Input) -> Result<(), Gone> {
        self.arrivals.blocking_send(Arrival::Input(input)).map_err(|_| Gone)
    }

    /// Registers a worker's connection; the frames that the node says to it arrive at the receiver.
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

/// The answer to a question that is answered piece by piece.
#[derive(Debug)]
pub struct Pieces {
    handle: NodeHandle,
    ticket: Ticket,
    receiver: mpsc::Receiver<(Reply, Weight)>,
    /// A piece that was looked at and put back.
    first: Option<Reply>,
}

impl Pieces {
    /// The next piece; `None` when the node has said everything, or cut this reader off.
    pub async fn next(&mut self) -> Option<Reply> {
        match self.first.take() {
            Some(first) => Some(first),
            None => self.receiver.recv().await.map(|(piece, _)| piece),
        }
    }

    /// Tells the node that an attached reader has everything before `offset`.
    pub async fn taken(&self, offset: u64) {
        let input = Input::Taken { ticket: self.ticket, offset };
        // An error means that the node stops, which ends the pieces too.
        let _ = self.handle.tell(input).await;
    }

    /// Makes `piece` the next one again.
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

/// Tells the node that a caller has gone, unless it was answered.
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

/// Called once the answer's receiver has closed. A caller that leaves cannot wait for room in the
/// queue: when there is none, the host is told to look who has gone.
fn withdraw(handle: &NodeHandle, ticket: Ticket) {
    if handle.arrivals.try_send(Arrival::Input(Input::Abandon { ticket })).is_err() {
        handle.shared.unheard.store(true, Ordering::Release);
    }
}
