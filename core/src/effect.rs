//! The effects that a scheduler node emits for its host to perform, including log events.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::api::{Rejection, Reply};
pub use crate::cause::{HaltCause, Topic};
use crate::consensus::Envelope;
use crate::frame::LeaderFrame;
use crate::grant::TokenGrants;
use crate::id::{ClusterId, NodeId, SessionId, Ticket};
use crate::log::Persist;
use crate::spec::StrictDedup;
use crate::state::AttemptSample;
use crate::state::outbox::HistoryBatch;

/// An action that the host performs for a node. Effects of the same kind are performed in order.
/// The host must acknowledge each `Persist` and `SnapshotWrite`, or exit. Any other effect may be
/// lost, delayed or duplicated.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Write these records durably and in order, then send `Persisted` (P3.1). Crash on failure.
    Persist(Persist),
    Send(Box<Envelope>),
    /// Send the local snapshot file `index` to a peer in chunks, then send `SnapshotSent`.
    SendSnapshot {
        to: NodeId,
        index: u64,
        term: u64,
    },
    /// Stream `head` and then the local snapshot file `index` to a client as `Reply::BackupChunk`.
    SendBackup {
        ticket: Ticket,
        index: u64,
        head: Bytes,
    },
    /// Append to the temporary snapshot file `index`, then send `SnapshotWritten`.
    SnapshotWrite {
        index: u64,
        data: Bytes,
    },
    /// Sync the temporary file, rename it into place, sync the directory, then send `SnapshotSaved`
    /// (P4.3). Older snapshot files may be deleted once the log no longer names them.
    SnapshotFinish {
        index: u64,
    },
    SnapshotAbort {
        index: u64,
    },
    /// Reply to a client. More replies follow a `Reply::Output` without `end`.
    Reply {
        ticket: Ticket,
        reply: Reply,
    },
    ToWorker {
        session: SessionId,
        frame: LeaderFrame,
    },
    /// Close a worker's connection after the earlier frames have been sent.
    CloseSession {
        session: SessionId,
    },
    /// Open the history database, migrate it and claim its cursor row. Then send `HistoryReady`, or
    /// `HistoryFailed` after each failed try. Only a leader emits this.
    OpenHistory {
        cluster: ClusterId,
    },
    /// Store the rows and advance the cursor in one transaction, then send `HistoryStored` or
    /// `HistoryFailed` (P9.2). Without a database (epoch zero), the rows are only counted and the
    /// node expects no response.
    StoreHistory(Box<HistoryBatch>),
    /// Close the history database, because this node no longer leads.
    CloseHistory,
    /// Keep connections to exactly these peers. Try each peer's addresses in order (P13.6).
    Links(PeerAddresses),
    /// From now on, accept exactly these access tokens (P12.1).
    SetTokenGrants(Box<TokenGrants>),
    Note(LogEvent),
    /// Exit the process because the node cannot continue. `reason` is one line with the remedy.
    Halt {
        cause: HaltCause,
        reason: String,
    },
}

impl Effect {
    pub(crate) const fn reject(ticket: Ticket, why: Rejection) -> Self {
        Self::Reply { ticket, reply: Reply::Rejected(why) }
    }
}

/// The candidate gRPC addresses of each peer.
pub type PeerAddresses = BTreeMap<NodeId, Vec<Box<str>>>;

/// An event that operators care about. The host logs it or counts it in the metrics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogEvent {
    /// This node leads `term` and has applied the term's first entry (P2.4).
    Leading {
        term: u64,
    },
    /// This node stopped leading, or learned of a new term or leader.
    Following {
        term: u64,
        leader: Option<NodeId>,
    },
    /// The setting `strict_dedup` has a new value. The host keeps a copy of the submits that it
    /// covers, to check them in history (P8.2).
    StrictDedup(StrictDedup),
    /// Submits with chosen ids have begun or ceased to need history (P8.2). While they do, the host
    /// keeps later tasks from overtaking them.
    ChosenIdsChecked(bool),
    Formed {
        cluster: ClusterId,
    },
    /// Entries were applied up to `index`. For metrics, at most once per turn.
    Applied {
        index: u64,
    },
    /// Attempts started or finished. For metrics, at most once per turn.
    Attempts(Vec<AttemptSample>),
    LeaseExpired {
        token: crate::id::Token,
        task: Box<str>,
        worker: Box<str>,
    },
    /// A run failed permanently. These events are rate-limited.
    RunFailed {
        task: Box<str>,
        run: crate::id::RunNumber,
        attempts: u16,
        /// The error of the last attempt.
        why: Box<str>,
        /// The number of failures that the rate limit suppressed since the previous event.
        suppressed: u64,
    },
    /// A report with a stale fencing token was refused (S12).
    Fenced {
        token: crate::id::Token,
    },
    SnapshotTaken {
        index: u64,
    },
    SnapshotInstalled {
        index: u64,
    },
    /// This node is unfit to lead and is transferring leadership.
    TransferringLeadership {
        to: NodeId,
        why: UnfitReason,
    },
    /// This node's state differs from that of a majority of the voters (P5.3). Until it restarts,
    /// it serves no requests and never leads. [`DIVERGED`] has the remedy.
    Diverged {
        /// The log index of the digest checkpoint or snapshot that showed the difference.
        index: u64,
    },
    /// The history database does not belong to this log, so nothing is stored until an operator
    /// configures another one (P9.2, P9.3). `text` includes the remedy.
    HistoryRefused {
        misfit: HistoryMisfit,
        text: String,
    },
    Warning {
        topic: Topic,
        text: String,
    },
}

/// Why a history database is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HistoryMisfit {
    /// It has changes that the log lacks.
    NewerThanLog,
    /// The cluster has replaced it.
    Replaced,
    /// The log did not accept its position, which is read again.
    Position,
}

/// The message and remedy for [`LogEvent::Diverged`].
pub const DIVERGED: &str = "this node's state has diverged from the majority, so it serves no requests and cannot become \
     leader. Keep a copy of its data directory and restart it. If it diverges again, remove it \
     with `dtask cluster remove` and start it with an empty data directory to rejoin";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnfitReason {
    /// The node's wall clock is more than 1 second from the voters' median (P6.2).
    Clock,
    /// The node's state differs from that of a majority of the voters (P5.3).
    State,
    /// For 3 seconds, fsyncs have taken longer than half the election timeout (P3.9).
    Disk,
    /// The node is being removed from the cluster (P13.2).
    Removed,
}

impl UnfitReason {
    pub const fn reason(self) -> &'static str {
        match self {
            Self::Clock => "its clock differs from the voters' median by more than 1 second",
            Self::State => "its state has diverged from the majority",
            Self::Disk => "fsync on its disk takes longer than half the election timeout",
            Self::Removed => "it is being removed from the cluster",
        }
    }
}
