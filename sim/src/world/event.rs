//! The simulator's events, and the queue that orders them by true time and then by insertion.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;

use dtask_core::api::{Reply, Request};
use dtask_core::consensus::Envelope;
use dtask_core::frame::{LeaderFrame, WorkerFrame};
use dtask_core::id::{ClusterId, NodeId, SessionId, Ticket, Token};
use dtask_core::node::Input;
use dtask_core::state::outbox::HistoryBatch;
use dtask_core::worker::{ConnectionId, Input as WorkerInput};

use super::call::ClientCall;
use super::caller::CallerId;
use super::changes::ChangeKind;
use super::steering::FollowUp;
use crate::check::effects::RunKey;

/// One incarnation of a node or worker process. Its events are dropped once it has died.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProcessRef {
    /// The index of the node or worker.
    pub who: usize,
    /// How often that process has been started.
    pub incarnation: u32,
}

/// Something that happens at one instant of true time.
#[derive(Clone, Debug)]
pub enum SimEvent {
    /// A node's event-loop iteration ends.
    NodeTurn(ProcessRef),
    /// A node's timer fires.
    NodeWake(ProcessRef),
    NodeResume(ProcessRef),
    /// A node's log thread has synced a batch.
    LogSynced(ProcessRef),
    /// A node's log thread may have been idle since its log ended at this offset.
    LogIdle(ProcessRef, u64),
    /// A node's snapshot thread has finished a job.
    SnapshotJob(ProcessRef),
    /// A peer's message arrives at this node.
    Peer(usize, Box<Envelope>),
    /// A node learns that a peer is unreachable.
    Unreachable(ProcessRef, NodeId),
    /// A node probes the peer with this index, and may do so this many more times.
    PeerProbe(ProcessRef, usize, u32),
    /// The next chunk of this snapshot transfer is sent.
    Transfer(ProcessRef, u64),
    /// A request arrives at this node. The flag tells whether it was forwarded.
    Request(usize, Ticket, Box<Request>, bool),
    /// A reply arrives at its client.
    Reply(Ticket, Box<Reply>),
    /// The reader of an attempt's output checks its stream.
    ReaderPoll(Token),
    /// An input from a client's stream arrives at a node.
    StreamInput(ProcessRef, Box<Input>),
    /// A chunk of output arrives at its reader.
    OutputChunk(Ticket, Box<Reply>),
    CallTimeout(Ticket),
    /// The timer of a `Client` state machine fires.
    CallerWake(CallerId),
    /// This client sends its next request.
    ClientStep(usize),
    Change(ChangeKind),
    /// A client sends a request that is aimed at a recent event.
    FollowUp(FollowUp),
    /// A client sends a scheduled request or retry.
    Retry(Box<ClientCall>),
    /// The operator retries a membership change.
    MembershipRetry,
    /// A worker's frame arrives at a node.
    ToNode(ProcessRef, SessionId, Box<WorkerFrame>),
    /// A node notices that a worker's connection is backlogged, or no longer is.
    SessionBehind(ProcessRef, SessionId, bool),
    /// A node notices that a worker's connection ended.
    SessionGone(ProcessRef, SessionId),
    /// A worker's connection request arrives at this node.
    Connect(ProcessRef, ConnectionId, usize),
    /// A worker's connection is established.
    Connected(ProcessRef, ConnectionId),
    /// A worker notices that its connection ended.
    Disconnected(ProcessRef, ConnectionId),
    /// A node's frame arrives at a worker.
    ToWorker(ProcessRef, ConnectionId, Box<LeaderFrame>),
    /// A worker's event-loop iteration ends.
    WorkerTurn(ProcessRef),
    /// A worker's timer fires.
    WorkerWake(ProcessRef),
    WorkerResume(ProcessRef),
    /// A handler reaches its next stage.
    HandlerDue(ProcessRef, Token, u32),
    /// A worker receives what a handler reported while the worker was frozen.
    HandlerInput(ProcessRef, Box<WorkerInput>),
    /// A worker's watchdog checks its deadline.
    Watchdog(ProcessRef),
    /// A dead worker's watchdog kills these handlers. The flag tells whether it then reports the
    /// death.
    Orphans(ProcessRef, Vec<(RunKey, Token)>, bool),
    /// A try to connect to the history database completes.
    HistoryOpen(ProcessRef, u32, ClusterId),
    /// A transaction reaches the history database.
    HistoryStore(ProcessRef, u32, Box<HistoryBatch>),
    /// A transaction's outcome arrives: the epoch and the last stored change, or a failure.
    HistoryDone(ProcessRef, u32, Result<(u64, u64), ()>),
    Fault(OperatorAction),
    /// The overload phase sends its next submit.
    Flood,
    /// The periodic checks run.
    Sample,
    /// The periodic checks of L26 run.
    Service,
}

/// A fault that the operator injects, or another of its actions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperatorAction {
    /// Kills one node or all.
    Crash,
    Restart(usize),
    Partition,
    /// Freezes a node for a while.
    Pause,
    ClockStep,
    /// Moves the wall clocks of all nodes forward together.
    TimeJump,
    /// Installs another release on a node.
    Release,
    Members,
    Backup,
    WorkerDeath,
    WorkerStart(usize),
    /// Breaks a worker's connection.
    WorkerReset,
    WorkerPause,
    WorkerDrain,
    HistoryOutage,
    /// Breaks every connection to the database.
    HistoryReset,
    /// Backs the database up, or restores its latest backup.
    HistoryRestore,
    /// Replaces the database by an empty one.
    HistoryReplace,
    /// Ends the safety phase.
    Heal,
    /// Gives one node a permanent fault, some time after the healing.
    Degrade,
}

#[derive(Debug)]
struct Scheduled {
    at: u64,
    order: u64,
    event: SimEvent,
}

impl PartialEq for Scheduled {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Scheduled {}

impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Scheduled {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.at, self.order).cmp(&(other.at, other.order))
    }
}

/// The queue of future events.
#[derive(Debug, Default)]
pub struct EventQueue {
    heap: BinaryHeap<Reverse<Scheduled>>,
    order: u64,
}

impl EventQueue {
    pub fn push(&mut self, at: u64, event: SimEvent) {
        self.order += 1;
        self.heap.push(Reverse(Scheduled { at, order: self.order, event }));
    }

    pub fn pop(&mut self) -> Option<(u64, SimEvent)> {
        self.heap.pop().map(|Reverse(next)| (next.at, next.event))
    }

    pub fn len(&self) -> usize {
        self.heap.len()
    }

    pub fn is_empty(&self) -> bool {
        self.heap.is_empty()
    }
}
