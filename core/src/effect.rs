//! What a scheduler node asks of its host, and what it tells an operator.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::ask::Reply;
use crate::consensus::Envelope;
use crate::frame::LeaderFrame;
use crate::id::{ClusterId, NodeId, SessionId, Ticket};
use crate::log::Persist;
use crate::pass::Passes;
use crate::state::AttemptSample;
use crate::state::outbox::HistoryBatch;

/// What a node asks of its host. Effects of a kind are performed in the order of emission.
/// `Persist` and `SnapshotWrite` are answered, or the process dies; everything else may be lost,
/// delayed or duplicated.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Make these durable, in order, then answer `Persisted` (P3.1). A failure is a crash.
    Persist(Persist),
    /// Say this to a peer.
    Send(Box<Envelope>),
    /// Send the local snapshot file (index) to a peer in pieces; answer `SnapshotSent`.
    SendSnapshot {
        /// To whom.
        to: NodeId,
        /// Which file.
        index: u64,
        /// Its term.
        term: u64,
    },
    /// Give a caller the local snapshot file (index), by pieces of `Reply::Copy`, the first of which is
    /// `head`.
    Copy {
        /// Whose question.
        ticket: Ticket,
        /// Which file.
        index: u64,
        /// What stands in front of it.
        head: Bytes,
    },
    /// Append to the temporary snapshot file `index`, then answer `SnapshotWritten`.
    SnapshotWrite {
        /// Which.
        index: u64,
        /// What follows.
        data: Bytes,
    },
    /// fsync the temporary file, rename it into place, fsync the directory, then answer
    /// `SnapshotSaved` (P4.3). Older snapshot files may go once the log says so.
    SnapshotFinish {
        /// Which.
        index: u64,
    },
    /// Throw the temporary file away.
    SnapshotAbort {
        /// Which.
        index: u64,
    },
    /// Answer a caller. `Reply::Output` without `end` is followed by more.
    Answer {
        /// Whose question.
        ticket: Ticket,
        /// The answer.
        reply: Reply,
    },
    /// Say this to a worker.
    ToWorker {
        /// Which connection.
        session: SessionId,
        /// What to say.
        frame: LeaderFrame,
    },
    /// End a worker's connection once what was said has been sent.
    CloseSession {
        /// Which.
        session: SessionId,
    },
    /// This node leads: open the history database (migrate, claim the cursor row), answer
    /// `HistoryReady` or, after each failed try, `HistoryFailed`.
    OpenHistory {
        /// Whose database it must be.
        cluster: ClusterId,
    },
    /// Store these rows and move the cursor in one transaction; answer `HistoryStored` or
    /// `HistoryFailed` (P9.2). Without a database (epoch zero): they have ended, and no answer is waited
    /// for.
    StoreHistory(Box<HistoryBatch>),
    /// This node no longer leads: let go of the history database.
    CloseHistory,
    /// Keep links to these nodes and to nobody else; a link tries their addresses in this order (P13.6).
    Links(Links),
    /// From now on this node's door lets in the holders of these passes, and nobody else (P12.1).
    Passes(Box<Passes>),
    /// Something an operator cares about.
    Note(Note),
    /// Stop the process: the node cannot go on, and says what to do.
    Halt {
        /// One line with the remedy.
        reason: String,
    },
}

/// Other nodes, and where each may be reached by gRPC.
pub type Links = BTreeMap<NodeId, Vec<Box<str>>>;

/// What an operator cares about, as plain data; the host logs and counts it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Note {
    /// This node began to lead this term and has woken (P2.4).
    Leading {
        /// The term.
        term: u64,
    },
    /// This node stopped leading.
    Following {
        /// The term.
        term: u64,
        /// Who leads, if known.
        leader: Option<NodeId>,
    },
    /// The cluster is formed.
    Formed {
        /// Its id.
        cluster: ClusterId,
    },
    /// Entries were applied (for metrics; at most one a turn).
    Applied {
        /// The newest applied index.
        index: u64,
    },
    /// Attempts started or finished (for metrics; at most one a turn).
    Attempts(Vec<AttemptSample>),
    /// A lease ended without a word from its worker.
    LeaseExpired {
        /// The attempt.
        token: crate::id::Token,
        /// The id of its task.
        task: Box<str>,
        /// The worker's name.
        worker: Box<str>,
    },
    /// A run failed and gets no further attempt. Some a second are told.
    Failed {
        /// The id of its task.
        task: Box<str>,
        /// The run.
        run: crate::id::RunNumber,
        /// How many attempts it had.
        attempts: u16,
        /// What the last one said.
        why: Box<str>,
        /// How many others have failed since the last one that was told.
        untold: u64,
    },
    /// A stale report was refused (S12).
    Fenced {
        /// The attempt.
        token: crate::id::Token,
    },
    /// A snapshot was taken.
    SnapshotTaken {
        /// Its index.
        index: u64,
    },
    /// A snapshot was installed.
    SnapshotInstalled {
        /// Its index.
        index: u64,
    },
    /// This node is not fit to lead, and hands leadership on.
    HandsOn {
        /// To whom.
        to: NodeId,
        /// For what reason.
        why: Unfit,
    },
    /// This node's state is not what a majority of the voters has (P5.3): it serves nothing and
    /// never leads until it is restarted. [`DIVERGED`] names the remedy.
    Diverged {
        /// Where that was seen: a marked index, or that of a snapshot.
        index: u64,
    },
    /// The history database is not this log's: nothing is stored until an operator has given
    /// another one (P9.2, P9.3).
    HistoryRefused {
        /// One line with the remedy.
        text: String,
    },
    /// Odd, but we go on.
    Warning {
        /// One line.
        text: String,
    },
}

/// What an operator does about [`Note::Diverged`].
pub const DIVERGED: &str = "this node's state has diverged from the majority, so it serves no requests and cannot become \
     leader. Keep a copy of its data directory and restart it. If it diverges again, remove it \
     with `dtask cluster remove` and start it with an empty data directory to rejoin";

/// Why a node should not lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unfit {
    /// Its wall clock is more than a second from the voters' median (P6.2).
    Clock,
    /// Its state is not what a majority of the voters has (P5.3).
    State,
    /// Its disk takes longer than half an election timeout to sync (P3.9).
    Disk,
    /// It is to be removed from the cluster (P13.2).
    Leaves,
}

impl Unfit {
    /// For people.
    pub const fn reason(self) -> &'static str {
        match self {
            Self::Clock => "its clock differs from the voters' median by more than 1 second",
            Self::State => "its state has diverged from the majority",
            Self::Disk => "fsync on its disk takes longer than half the election timeout",
            Self::Leaves => "it is being removed from the cluster",
        }
    }
}
