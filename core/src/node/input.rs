//! The inputs of a scheduler node.

use alloc::boxed::Box;

use crate::api::{Request, Requester};
use crate::consensus::Envelope;
use crate::frame::WorkerFrame;
use crate::id::{ClusterId, NodeId, SessionId, Ticket};

/// The epoch of a history database that a node has not read yet, or that no leader has set up.
pub const EPOCH_UNKNOWN: u64 = u64::MAX;

/// An event that the host feeds to a node. It is plain data, so a run can be replayed (P1.1).
#[derive(Clone, Debug, PartialEq)]
pub enum Input {
    /// A deadline may have passed.
    Wake,
    /// Ends the turn (event-loop iteration): the node plans, drains Raft and emits effects (P1.2).
    Flush,
    /// Every `Persist` up to and including this number is durable (P3.1).
    Persisted {
        n: u64,
    },
    Peer(Box<Envelope>),
    /// The stream to a peer broke, or could not be opened.
    PeerUnreachable {
        to: NodeId,
    },
    /// A peer's process seems to have died: its address refused a probe, and no stream from it is
    /// open. The host probes every `PEER_PROBE_INTERVAL` after it has lost a connection (P3.10).
    PeerRefused {
        to: NodeId,
    },
    SnapshotSent {
        to: NodeId,
        delivered: bool,
    },
    /// The total bytes of `SnapshotWrite` effects that are written since the node started,
    /// including those of aborted files. The node may then emit more.
    SnapshotWritten {
        bytes: u64,
    },
    /// The file of a `SnapshotFinish` effect is synced and renamed into place (P10.1).
    SnapshotSaved {
        index: u64,
    },
    Request {
        ticket: Ticket,
        request: Request,
        by: Requester,
    },
    /// The client no longer wants a reply, for example because its wait timed out.
    Abandon {
        ticket: Ticket,
    },
    /// An attached reader has consumed all output before `offset` (P7.9).
    OutputConsumed {
        ticket: Ticket,
        offset: u64,
    },
    /// A frame from a worker. The first frame of a session is its `Hello`.
    Worker {
        session: SessionId,
        frame: WorkerFrame,
    },
    /// The host's send queue for a worker is congested, or has drained again. A worker that is
    /// `behind` is sent no attempts.
    WorkerBehind {
        session: SessionId,
        behind: bool,
    },
    WorkerDisconnected {
        session: SessionId,
    },
    /// The history database is open, and its cursor row has these values (P9.2).
    HistoryReady {
        epoch: u64,
        /// The last change that the database has.
        through: u64,
    },
    /// A history transaction has committed and moved the cursor.
    HistoryStored {
        epoch: u64,
        through: u64,
    },
    /// The history database is unreachable or returned an error. The node offers the batch again
    /// after the next `HistoryReady`.
    HistoryFailed {
        why: Box<str>,
    },
    /// The history database belongs to the cluster `owner`.
    HistoryForeign {
        owner: ClusterId,
        epoch: u64,
    },
    /// The epoch of the database that this node is configured with, which it reports to its peers
    /// (P9.2): zero with `--history none`, or [`EPOCH_UNKNOWN`]. The host sends it at the start and
    /// after each change, also on a follower.
    HistorySeen {
        epoch: u64,
    },
    /// A reader waits for the history database to have this change, so the leader must not delay it
    /// (P9.6). The request can be lost, so the host repeats it while the reader waits.
    HistoryWanted {
        change: u64,
    },
    /// The process has become short of memory, and accepted work may grow by `headroom` more bytes.
    /// `None` ends the shortage. The host sends it after each change, also on a follower.
    MemoryShort {
        headroom: Option<u64>,
    },
    /// Stop taking work, and transfer leadership if a follower can take it.
    Shutdown,
}
