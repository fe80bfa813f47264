//! The replies to client requests.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::api::QueueView;
use crate::api::{ClusterView, EventOutcome, Rejection, Trouble, WorkerView};
use crate::id::{ClusterId, Incarnation, NodeId, Serial, Token};
use crate::spec::calendars::Calendars;
use crate::state::view::{AttemptView, ProgressView, RunView, TaskStatus, TaskView};
use crate::state::{CalendarUse, DuePosition, SettingsRow, State};
use crate::time::Timestamp;

/// The reply to a `Request`. Each gets exactly one, but `Output`, `Results` and `BackupChunk` are
/// streamed.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// The result for each task of a submit, in order.
    Submitted(Vec<Result<Accepted, Rejection>>),
    Task(Box<TaskView>),
    Tasks {
        /// In slot order, or in the order of the requested ids. Missing tasks are left out.
        tasks: Vec<TaskView>,
        /// The requested ids whose latest task was deleted. History may not show that yet.
        deleted: Vec<Box<str>>,
        /// The cursor of the next page, or `None` at the end.
        next: Option<u64>,
    },
    /// One page of tasks, ordered by their next due time.
    Upcoming {
        tasks: Vec<TaskView>,
        next: Option<DuePosition>,
        /// The scan limit was reached, so later waiting tasks are missing.
        capped: bool,
    },
    /// A task's runs and attempts that are in memory, oldest first.
    Attempts {
        task: Box<TaskView>,
        runs: Vec<RunView>,
        attempts: Vec<AttemptView>,
        /// The progress of the open attempts. Only the leader has it.
        progress: Vec<(Token, ProgressView)>,
    },
    /// The task is not in memory, but the history database may have it.
    NotLive {
        /// The last change that has left memory. A database that has reached it has the row of
        /// every task that is not in memory (P8.7).
        stored: u64,
        /// The sequence number of the next task id that leaves memory.
        ended: u64,
    },
    /// The request is a repeat, and its task has left memory. The host replies with the task from
    /// the history database (P8.3).
    Repeated {
        stored: u64,
    },
    /// A chunk of an attempt's live output. More chunks follow until `end`.
    Output {
        token: Token,
        offset: u64,
        data: Bytes,
        /// The attempt has finished and all retained output was sent. The task has the outcome.
        end: bool,
        /// The chunk comes from stderr. Only attached readers get this distinction.
        stderr: bool,
    },
    /// Tasks that have finished, each with the result of its first run. Without a result, the
    /// client has to read the task.
    Results(Vec<(Serial, Option<Bytes>)>),
    Claimed {
        /// The key was already recorded, so each submit under it is a resend (P8.2).
        repeated: bool,
    },
    Event(EventOutcome),
    /// Queues, sorted by name.
    Queues(Vec<QueueView>),
    /// Workers, sorted by name.
    Workers(Vec<WorkerView>),
    Troubles {
        troubles: Vec<Trouble>,
        /// A scan limit was reached, so some troubles may be missing.
        capped: bool,
    },
    Cluster(Box<ClusterView>),
    Settings(Box<SettingsRow>),
    Calendars {
        calendars: Calendars,
        uses: BTreeMap<Box<str>, CalendarUse>,
    },
    /// A chunk of a backup file. More chunks follow until `end`.
    BackupChunk {
        data: Bytes,
        end: bool,
    },
    Joined(Box<Joined>),
    /// The request has taken effect on this node.
    Applied {
        index: u64,
        changes: u64,
    },
    Rejected(Rejection),
}

impl Reply {
    /// The reply for an id that is not in memory: `NotFound` if it was deleted, or else `NotLive`.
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

    pub fn not_live(state: &State) -> Self {
        Self::NotLive { stored: state.stored(), ended: state.next_dedup_number() }
    }
}

/// The data that a node needs to start as a new member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joined {
    pub id: NodeId,
    pub cluster: ClusterId,
    /// The founding members, from which the initial state is derived.
    pub founders: Vec<(NodeId, Incarnation)>,
    pub nodes: Vec<(NodeId, Box<str>)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Accepted {
    /// `false` if a task with the same id and spec was accepted earlier, or if there is a `holder`.
    pub new: bool,
    /// The id of the other task that holds the unique key. The following fields describe that task.
    pub holder: Option<Box<str>>,
    pub serial: u64,
    pub status: TaskStatus,
    /// When the task was accepted. For a repeat this is the original time, if it is still known.
    pub created_at: Timestamp,
    /// The task's next fire time or due time.
    pub next_run_at: Option<Timestamp>,
}
