//! What enters a scheduler node.

use alloc::boxed::Box;
use alloc::sync::Arc;

use crate::ask::Request;
use crate::consensus::Envelope;
use crate::frame::WorkerFrame;
use crate::id::{ClusterId, NodeId, SessionId, Ticket};
use crate::pass::Asker;

/// What enters a node. Plain data: a node's life can be recorded and replayed (P1.1).
#[derive(Clone, Debug, PartialEq)]
pub enum Input {
    /// Time has passed.
    Wake,
    /// The turn ends: plan, propose, drain raft's Ready, emit (P1.2).
    Flush,
    /// Every `Persist` up to and including this number is durable (P3.1).
    Persisted {
        /// The newest durable number.
        n: u64,
    },
    /// A peer said something.
    Peer(Box<Envelope>),
    /// The stream to a peer broke, or could not be opened.
    PeerUnreachable {
        /// Who.
        to: NodeId,
    },
    /// `SendSnapshot` has ended.
    SnapshotSent {
        /// To whom.
        to: NodeId,
        /// Every piece was delivered.
        delivered: bool,
    },
    /// The disk has taken this many bytes of `SnapshotWrite`s since the node was made, oldest first,
    /// those of aborted files included: the next ones may follow.
    SnapshotWritten {
        /// The sum.
        bytes: u64,
    },
    /// The snapshot file of `SnapshotFinish` is in place, synced and renamed (P10.1).
    SnapshotSaved {
        /// Which.
        index: u64,
    },
    /// A caller's question.
    Ask {
        /// Names the answer.
        ticket: Ticket,
        /// The question.
        request: Request,
        /// Who asks, where passes are asked for (P12.4).
        by: Option<Arc<Asker>>,
    },
    /// The caller has gone (a wait timed out, a reader left).
    Abandon {
        /// Whose.
        ticket: Ticket,
    },
    /// The caller of an attached `Follow` has all output before `offset` (P7.9).
    Taken {
        /// Whose.
        ticket: Ticket,
        /// How far it has come.
        offset: u64,
    },
    /// A worker said something; the first frame of a session is its Hello.
    Worker {
        /// Which connection.
        session: SessionId,
        /// What it said.
        frame: WorkerFrame,
    },
    /// The host has more for a worker than the network takes, or has no longer: no attempt is said to one
    /// that is behind.
    WorkerBehind {
        /// Which.
        session: SessionId,
        /// False once it has caught up.
        behind: bool,
    },
    /// A worker's connection ended.
    WorkerGone {
        /// Which.
        session: SessionId,
    },
    /// The history writer is ready: the cursor row that it found or made (P9.2).
    HistoryReady {
        /// The database's epoch.
        epoch: u64,
        /// The last change that it holds.
        through: u64,
    },
    /// A history transaction committed, cursor included.
    HistoryStored {
        /// The database's epoch.
        epoch: u64,
        /// The last change that it holds.
        through: u64,
    },
    /// The history database cannot be reached or refused; the node offers the batch again after
    /// the next `HistoryReady`.
    HistoryFailed {
        /// For people: what happened, and what to do.
        why: Box<str>,
    },
    /// The history database that was to be opened is another cluster's.
    HistoryForeign {
        /// Whose.
        owner: ClusterId,
        /// Which database.
        epoch: u64,
    },
    /// Stop leading and stop taking work: hand leadership on if there is a follower to take it.
    Shutdown,
}
