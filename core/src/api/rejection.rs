//! The reasons for which a node refuses a request.

use alloc::boxed::Box;

use crate::id::NodeId;
use crate::state::view::TaskStatus;
use crate::state::{CalendarUse, DedupPosition};

/// Why a request was refused. docs/reference/errors.md lists every reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// A task with this id exists and has a different spec. HTTP 409.
    IdConflict { id: Box<str> },
    /// A task with another command, HTTP request or steps holds the unique key. HTTP 409.
    UniqueKeyConflict,
    /// The idempotency key was already used for a different request. HTTP 422.
    RequestReused,
    /// No task has this id. HTTP 404.
    NotFound { id: Box<str> },
    /// The task has already finished. HTTP 409.
    Terminal { status: TaskStatus },
    /// The task has changed since the revision that the request names. HTTP 412.
    Revision { is: u32 },
    /// The task's only run has started, so it keeps the spec that it started with. HTTP 409.
    Begun,
    /// A backfill of the task is in progress. HTTP 409.
    Backfilling,
    /// The calendar cannot be deleted, because these schedules name it. HTTP 409.
    CalendarInUse(CalendarUse),
    /// The fire time or payload of the run to retry is no longer known. HTTP 409.
    RunInputUnknown { detail: Box<str> },
    /// No run can receive the event now. HTTP 409.
    NotWaiting { detail: Box<str> },
    /// The task is running, and the request did not ask to cancel it. HTTP 409.
    Running,
    /// The request needs the leader but reached another node, whose host forwards it.
    NotLeader { leader: Option<(NodeId, Box<str>)> },
    /// The cluster has no leader. HTTP 503.
    NoLeader,
    /// Leadership was lost after the request was proposed. Retry with the same id. HTTP 503.
    OutcomeUnknown,
    /// A resend names an unknown id while ids are being forgotten early. The task may have run
    /// already, so it is not run now. HTTP 503.
    Forgotten,
    /// A resent submit names an unknown id while ids are being evicted early, and the history
    /// database can tell whether it was accepted. See [`StoredId`](super::StoredId). HTTP 503.
    Evicted(DedupPosition),
    /// A resend names a task that was deleted. It is not created again (P8.2). HTTP 410.
    Deleted { id: Box<str> },
    /// The task's outcome was lost in a history gap (P9.5), so the task is not changed. HTTP 409.
    InGap,
    /// Removing the node would leave no live quorum. HTTP 409.
    QuorumAtRisk { detail: Box<str> },
    /// The request is outside the scope of its access token, or the token was revoked. HTTP 403.
    Forbidden,
    /// The task depends on a task that is not in memory. The history database may have its outcome.
    UpstreamUnknown,
    /// A limit is reached. HTTP 429.
    Full { limit: Limit, what: Box<str>, retry_after_ms: u64 },
    /// The request failed for a temporary reason, such as a shutdown. HTTP 503.
    Unavailable { reason: Box<str> },
    /// The request is invalid, or does not apply to this task. HTTP 400.
    Invalid { field: Box<str>, detail: Box<str> },
}

impl Rejection {
    /// A [`Self::Full`] for a limit that no code needs to recognize.
    pub fn full(what: impl Into<Box<str>>, retry_after_ms: u64) -> Self {
        Self::Full { limit: Limit::Other, what: what.into(), retry_after_ms }
    }
}

/// The limit that a [`Rejection::Full`] describes in words.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// Too much is in memory that the history database has not stored.
    HistoryBacklog,
    /// The same, by the number of tasks and runs instead of their size.
    UnstoredRecords,
    /// The setting `live_tasks_max`.
    LiveTasks,
    /// The namespace's own entry in the setting `namespace_quotas`.
    OwnQuota,
    /// The task that holds the unique key is being stopped.
    UniqueKey,
    /// Too many requests wait for their commit.
    Overload,
    /// The node is busy with a snapshot.
    Snapshot,
    Other,
}
