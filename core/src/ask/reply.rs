//! The one answer that each question gets.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::ask::QueueView;
use crate::ask::{ClusterView, Rejection, Trouble, WorkerView};
use crate::id::{ClusterId, Incarnation, NodeId, Token};
use crate::state::view::{AttemptView, RunView, TaskStatus, TaskView};
use crate::state::{Moment, SettingsRow, State};
use crate::time::Timestamp;

/// The answer to a `Request`.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// Each task of the submit, in order.
    Submitted(Vec<Result<Accepted, Rejection>>),
    /// One task.
    Task(Box<TaskView>),
    /// Many tasks, and where the walk stopped (`None`: at the end).
    Tasks {
        /// In slot order, or in the order of the ids asked for (missing ones left out).
        tasks: Vec<TaskView>,
        /// The ids asked for whose newest creation was deleted: history may learn of it later.
        deleted: Vec<Box<str>>,
        /// Where to go on.
        next: Option<u64>,
    },
    /// Tasks by what comes next.
    Upcoming {
        /// In this order.
        tasks: Vec<TaskView>,
        /// Where to go on; `None` at the end.
        next: Option<Moment>,
        /// So many wait that those which lie further back were not looked at.
        capped: bool,
    },
    /// Runs and attempts in memory, oldest first.
    Attempts {
        /// The task, without its payload.
        task: Box<TaskView>,
        /// Its runs in memory (for a one-shot, the one).
        runs: Vec<RunView>,
        /// Their attempts in memory.
        attempts: Vec<AttemptView>,
        /// How far the open ones have come; only the leader knows.
        progress: Vec<ProgressView>,
    },
    /// The id is not in memory; history may know it.
    NotLive {
        /// The last change number that has left memory: a database that covers it has the row of
        /// whatever is not in memory (P8.7).
        stored: u64,
        /// The number that the next id gets which leaves memory.
        ended: u64,
    },
    /// The request came before and was answered then; its task is not in memory by now: the shell
    /// answers with what history has (P8.3).
    Repeated {
        /// As of [`Reply::NotLive`].
        stored: u64,
    },
    /// A piece of live output; more follow until `end`.
    Output {
        /// Which attempt.
        token: Token,
        /// Where this piece begins.
        offset: u64,
        /// What was written.
        data: Bytes,
        /// The attempt has ended and everything kept was sent; the final outcome follows from
        /// the task.
        end: bool,
        /// Written to stderr; told to an attached reader alone.
        stderr: bool,
    },
    /// The request id stands for this request.
    Claimed {
        /// It came before: whatever is submitted in its name is a re-send (P8.2).
        before: bool,
    },
    /// Queues by name.
    Queues(Vec<QueueView>),
    /// Workers by name.
    Workers(Vec<WorkerView>),
    /// What is wrong with tasks.
    Troubles {
        /// The worst kinds first.
        troubles: Vec<Trouble>,
        /// There are so many that some were not looked at.
        capped: bool,
    },
    /// The cluster.
    Cluster(Box<ClusterView>),
    /// The cluster's settings.
    Settings(Box<SettingsRow>),
    /// A piece of a backup; more follow until `end`.
    Copy {
        /// What follows in the file.
        data: Bytes,
        /// It is whole.
        end: bool,
    },
    /// A node belongs to the cluster.
    Joined(Box<Joined>),
    /// Applied.
    Applied {
        /// This node's applied index.
        index: u64,
        /// The last change number that exists.
        changes: u64,
    },
    /// The answer is no.
    Rejected(Rejection),
}

impl Reply {
    /// The answer about an id that is not in memory: history may know it, unless it was deleted.
    pub fn missing(id: &str, state: &State) -> Self {
        if state.is_deleted(id) {
            return Self::Rejected(Rejection::NotFound { id: id.into() });
        }
        Self::not_live(state)
    }

    /// The cluster's settings, which have their defaults if they were never changed.
    pub fn settings(state: &State) -> Self {
        Self::Settings(Box::new(state.settings().cloned().unwrap_or_default()))
    }

    /// The answer about what is not in memory.
    pub fn not_live(state: &State) -> Self {
        Self::NotLive { stored: state.stored(), ended: state.ended_end() }
    }
}

/// How far a handler has come, by its own word.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProgressView {
    /// Which attempt.
    pub token: Token,
    /// 0 to 100.
    pub percent: u8,
    /// For people.
    pub note: Box<str>,
    /// When the leader heard it.
    pub at: Timestamp,
}

/// What a node must know that has joined.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joined {
    /// The id that it was given.
    pub id: NodeId,
    /// The cluster.
    pub cluster: ClusterId,
    /// Who formed it: the first state follows from them.
    pub founders: Vec<(NodeId, Incarnation)>,
    /// The others, and where they are reached.
    pub nodes: Vec<(NodeId, Box<str>)>,
}

/// An accepted task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Accepted {
    /// False when the same id and spec was accepted before.
    pub new: bool,
    /// The task's serial.
    pub serial: u64,
    /// Its status just after acceptance.
    pub status: TaskStatus,
    /// When it was accepted (of the first acceptance when it is still known).
    pub created_at: Timestamp,
    /// Its next fire time or due time.
    pub next_run_at: Option<Timestamp>,
}
