//! Converts the node's replies to the types that their requests expect. This is the only place that
//! handles a reply of the wrong type.

use std::collections::BTreeMap;

use bytes::Bytes;
use dtask_client::api::ApiError;
use dtask_core::api::{
    Accepted, ClusterView, DuePosition, EventOutcome, Joined, QueueView, Rejection, Reply, Trouble,
    WorkerView,
};
use dtask_core::id::Token;
use dtask_core::spec::calendars::Calendars;
use dtask_core::state::view::{AttemptView, ProgressView, RunView, TaskView};
use dtask_core::state::{CalendarUse, SettingsRow};

use crate::convert::rejected;

/// The content of a successful [`Reply`], whose variants document the fields.
pub(super) trait FromReply: Sized {
    /// Fails if the reply is a rejection or has another type.
    fn from_reply(reply: Reply) -> Result<Self, ApiError>;
}

pub(super) struct Applied {
    pub(super) changes: u64,
}

pub(super) struct Claimed {
    pub(super) repeated: bool,
}

/// A task, or `None` if it is not in memory.
pub(super) type InMemory = Option<Box<TaskView>>;

/// The result of a mutation of one task.
pub(super) enum Mutated {
    Task(Box<TaskView>),
    Repeated { stored: u64 },
    NotLive { stored: u64, ended: u64 },
}

/// A task with the runs and attempts that are in memory.
pub(super) struct LiveTask {
    pub(super) task: TaskView,
    pub(super) runs: Vec<RunView>,
    pub(super) attempts: Vec<AttemptView>,
    pub(super) progress: Vec<(Token, ProgressView)>,
}

pub(super) struct TaskPage {
    pub(super) tasks: Vec<TaskView>,
    pub(super) deleted: Vec<Box<str>>,
    pub(super) next: Option<u64>,
}

pub(super) struct UpcomingPage {
    pub(super) tasks: Vec<TaskView>,
    pub(super) next: Option<DuePosition>,
    pub(super) capped: bool,
}

pub(super) struct Troubles {
    pub(super) troubles: Vec<Trouble>,
    pub(super) capped: bool,
}

pub(super) struct CalendarSet {
    pub(super) calendars: Calendars,
    pub(super) uses: BTreeMap<Box<str>, CalendarUse>,
}

pub(super) struct Output {
    pub(super) token: Token,
    pub(super) offset: u64,
    pub(super) data: Bytes,
    pub(super) end: bool,
    pub(super) stderr: bool,
}

/// A piece of a backup file, or `None` after the last.
pub(super) type BackupChunk = Option<Bytes>;

macro_rules! from_reply {
    ($($type:ty { $($arms:tt)* })*) => {$(
        impl FromReply for $type {
            fn from_reply(reply: Reply) -> Result<Self, ApiError> {
                Ok(match reply {
                    $($arms)*,
                    other => return Err(error_for(other)),
                })
            }
        }
    )*};
}

from_reply! {
    Vec<Result<Accepted, Rejection>> { Reply::Submitted(results) => results }
    Option<EventOutcome> {
        Reply::Event(outcome) => Some(outcome),
        Reply::Repeated { .. } => Some(EventOutcome::Repeated),
        Reply::NotLive { .. } => None
    }
    Applied { Reply::Applied { changes, .. } => Self { changes } }
    Claimed { Reply::Claimed { repeated } => Self { repeated } }
    Mutated {
        Reply::Task(task) => Self::Task(task),
        Reply::Repeated { stored } => Self::Repeated { stored },
        Reply::NotLive { stored, ended } => Self::NotLive { stored, ended }
    }
    InMemory { Reply::Task(task) => Some(task), Reply::NotLive { .. } => None }
    Option<LiveTask> {
        Reply::Attempts { task, runs, attempts, progress } => {
            Some(LiveTask { task: *task, runs, attempts, progress })
        },
        Reply::NotLive { .. } => None
    }
    TaskPage { Reply::Tasks { tasks, deleted, next } => Self { tasks, deleted, next } }
    UpcomingPage { Reply::Upcoming { tasks, next, capped } => Self { tasks, next, capped } }
    Troubles { Reply::Troubles { troubles, capped } => Self { troubles, capped } }
    Output {
        Reply::Output { token, offset, data, end, stderr } => {
            Self { token, offset, data, end, stderr }
        }
    }
    BackupChunk { Reply::BackupChunk { data, end } => (!end).then_some(data) }
    QueueView { Reply::Queues(mut queues) if queues.len() == 1 => queues.remove(0) }
    Vec<QueueView> { Reply::Queues(queues) => queues }
    Vec<WorkerView> { Reply::Workers(workers) => workers }
    Box<ClusterView> { Reply::Cluster(view) => view }
    CalendarSet { Reply::Calendars { calendars, uses } => Self { calendars, uses } }
    SettingsRow { Reply::Settings(row) => *row }
    Box<Joined> { Reply::Joined(joined) => joined }
}

fn error_for(reply: Reply) -> ApiError {
    if let Reply::Rejected(rejection) = reply {
        return rejected(rejection);
    }
    tracing::error!(?reply, "internal error: unexpected type of reply to a request");
    ApiError::internal("internal error: the node returned an unexpected type of reply")
}
