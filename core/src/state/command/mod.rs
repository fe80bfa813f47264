//! The commands in the replicated log. Each records a decision of the leader and the state that it
//! assumed, so that `apply` can refuse it if that state has changed (P2.2).
//!
//! `codec` encodes one command, and `entry` encodes the log entry that contains several.

mod calendars;
pub mod codec;
mod decode;
pub(super) mod durable;
pub mod entry;
mod fire;
pub mod limits;
mod rerun;
#[cfg(test)]
mod tests;

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::grant::TokenGrant;
use crate::id::{InstanceId, NodeId, RecordRef, Serial, Slot, Token};
use crate::member::FeatureLevels;
use crate::spec::ArchivedUpstreams;
use crate::spec::calendars::Position;
use crate::spec::durable::{JournalWrite, Suspension};
use crate::spec::{AttemptOutcome, Recurrence, SettingsUpdate};
use crate::state::ProgressRef;
use crate::state::rows::settings::ClusterFault;
use crate::state::rows::troubles::TroubleNotice;
use crate::state::rows::waits::WaitEntry;
use crate::state::view::{BackfillView, RunView, ScheduleProgress, TaskStatus, TaskView};
use crate::time::Timestamp;

pub use self::calendars::{CalendarStep, SetCalendar};
pub use self::durable::SendEvent;
pub use fire::{Fire, Reschedule};
pub use limits::{LimitsPatch, Patch};
pub use rerun::{OriginalRun, Rerun, RerunKind};

/// A client's idempotency key. A second command with the same key changes nothing (P8.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestId<'a> {
    pub request: &'a str,
    /// A hash of the request, which distinguishes a resend from a different request with this id.
    pub content: u64,
    /// The client sent this request before and does not know the outcome (P8.2).
    pub is_resend: bool,
}

/// One operation on the replicated state. It borrows from the log entry that contains it.
#[derive(Clone, Debug, PartialEq)]
pub enum Command<'a> {
    /// Creates a task. `apply` deduplicates it by id (P8.2).
    Create(Create<'a>),
    Open(Open),
    Close(Close<'a>),
    Fire(Fire<'a>),
    /// Moves a next fire time that was computed with other time zone tables or calendars. Level 2.
    Reschedule(Reschedule),
    Backfill(Backfill<'a>),
    /// Cancels a waiting task immediately, or asks a running attempt to stop (P7.6). For a
    /// schedule, this ends the schedule and its unfinished runs.
    Cancel {
        /// A task, or one of its child runs.
        target: RecordRef,
        key: Option<RequestId<'a>>,
    },
    /// Records a request id and its content hash before tasks are created for it (P8.3).
    Claim {
        request: &'a str,
        content: u64,
    },
    /// Asks an attempt to stop after its run timeout, in case the worker's own timer fails.
    TimeOut {
        token: Token,
        target: RecordRef,
    },
    /// Creates a manual run of a task in memory, or starts a waiting one-off task now (P8.5).
    Trigger {
        target: RecordRef,
        rerun: Rerun<'a>,
    },
    /// Like [`Self::Trigger`], for an archived task (P8.5). Its finished runs do not change.
    Rerun {
        archived: Box<ArchivedTaskRef<'a>>,
        rerun: Rerun<'a>,
    },
    /// Like [`Self::Delete`], for an archived task. Its history row is marked as deleted.
    DeleteArchived {
        archived: Box<ArchivedTaskRef<'a>>,
        /// Whether to stop the task if it is running again by now.
        cancel: bool,
    },
    /// Lets a cancelled schedule fire again, and keeps its history. Level 2.
    Revive {
        archived: Box<ArchivedTaskRef<'a>>,
        next: Timestamp,
    },
    Update(Box<Update<'a>>),
    /// Holds a task's runs and keeps it from firing.
    Pause {
        target: RecordRef,
        note: &'a str,
    },
    Resume {
        target: RecordRef,
        /// Skips the fire times missed during the pause. `None` leaves them to the misfire policy.
        resume_point: Option<ResumePoint>,
    },
    SetQueuePause {
        /// The empty name is the whole cluster.
        queue: &'a str,
        /// The note for the pause, or `None` to resume.
        pause: Option<&'a str>,
    },
    /// Resumes the cluster and skips the fire times that it missed.
    SkipAhead,
    Limit {
        queue: &'a str,
        new: LimitsPatch,
    },
    /// Marks a task as deleted and cancels it if it is unfinished.
    Delete {
        target: RecordRef,
        /// Whether to stop running attempts. Without this, the command is refused while one runs.
        cancel: bool,
    },
    /// Registers one lifetime of a worker process (P7.2). The command is idempotent.
    RegisterInstance {
        instance: InstanceId,
        /// The worker's name, as shown in executions.
        name: &'a str,
        /// The lease duration, replicated so that every leader uses the same one (P7.4). It is 0 in
        /// older logs, which means the default.
        lease_ms: u32,
    },
    /// Unregisters a worker instance that has no running attempt.
    RetireInstance {
        instance: InstanceId,
    },
    /// The history database has committed every change up to and including `through` (P9.1).
    HistoryStored {
        /// The database's epoch, from its cursor row.
        epoch: u64,
        through: u64,
    },
    /// Drops changes up to and including `through`, although history has not stored them (P9.5).
    HistoryDropped {
        through: u64,
    },
    /// Announces the addresses at which peers, workers and clients reach a node (P3.6).
    SetAddresses {
        node: NodeId,
        /// The gRPC address as `host:port`.
        grpc: &'a str,
        /// The HTTP address as `host:port`.
        http: &'a str,
        /// The feature levels that the node's binary supports (P15.2).
        levels: FeatureLevels,
    },
    /// Creates, rotates or revokes the access token with this name (P12.1). The command is idempotent.
    SetGrant {
        name: &'a str,
        /// The token's hash and permissions, or `None` to revoke it.
        grant: Option<Box<TokenGrant>>,
    },
    /// Updates the cluster's settings. Level 2.
    Settings(Box<SettingsUpdate>),
    /// Records the start or end of a fault, and sends a notification if that is a change. Level 2.
    Fault {
        fault: ClusterFault,
        /// False if the fault has ended.
        active: bool,
        text: &'a str,
    },
    /// Like [`Self::Fault`], for a trouble of a queue. Level 3.
    Trouble(Box<TroubleNotice>),
    /// Makes history erase a task once it is deleted, and earlier ones with its id. Level 3.
    Erase {
        id: &'a str,
        serial: Serial,
    },
    /// Records in history why a line waits, or that a leader has begun planning (P9.7). Level 2.
    Observe(Box<WaitEntry>),
    /// Sets the principal for the entry's following commands. `None`, the default, is the leader.
    OnBehalfOf(Option<PrincipalRef<'a>>),
    /// Raises the feature level (P15.3). It is refused unless it is the first command of its entry.
    RaiseLevel(RaiseLevel<'a>),
    /// Starts a queued workflow or broadcast run (P18.2).
    Begin {
        target: RecordRef,
        /// For a broadcast, the names of the workers that each get a step.
        workers: Vec<&'a str>,
    },
    /// Saves a checkpoint of an open attempt for the run's next attempt (P17.6).
    Save {
        token: Token,
        data: &'a [u8],
    },
    /// Changes the journal of an open attempt's run (P19.1). Level 3.
    Write(Box<JournalWrite>),
    /// Level 3.
    SendEvent(SendEvent<'a>),
    /// Level 3.
    SetCalendar(Box<SetCalendar>),
}

/// Identifies the authenticated client on whose behalf commands are applied (P12.4).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PrincipalRef<'a> {
    pub name: &'a str,
    /// The SHA-256 of the access token, or `None` if the client used the cluster key.
    pub hash: Option<[u8; 32]>,
    /// The id and filter of the bulk action that the commands belong to. Level 3.
    pub bulk: Option<(u64, &'a str)>,
}

/// Raises the feature level. It is refused unless every member has announced support for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaiseLevel<'a> {
    /// The current level plus 1.
    pub to: u32,
    /// The first release that supports the level. An older binary names it in its error.
    pub release: &'a str,
    pub members: Vec<NodeId>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Create<'a> {
    pub id: &'a str,
    /// The display name. If it is empty, the id is shown.
    pub name: &'a str,
    pub payload: &'a [u8],
    /// An index into the entry's profile table.
    pub profile: u16,
    /// From 0 to 9, where 9 runs first.
    pub priority: u8,
    /// The client sent this submit before and does not know the outcome. It is refused if the id is
    /// unknown but may have been evicted from the dedup table (P8.2).
    pub is_resend: bool,
    /// History had no recent task with this id when this was the next dedup entry's number. The
    /// evictions of earlier entries then do not refuse a resend. Level 2.
    pub absent_as_of: Option<u64>,
    /// The id was generated for this submit. It is evicted before chosen ids, and only a resend is
    /// checked in history. Level 5.
    pub is_id_generated: bool,
    pub start: Start,
    /// The worker on which to start the task if it becomes ready (P2.2). The leader sets it when it
    /// knows a free slot and no compatible run is queued or in flight.
    pub open: Option<InstanceId>,
    /// The outcomes of upstream tasks that only history has.
    pub archived_upstreams: ArchivedUpstreams,
    /// The stored form of the task's trace context, or empty. Level 2.
    pub trace: &'a str,
}

/// Replaces a task's spec. Runs that have started keep the old one.
#[derive(Clone, Debug, PartialEq)]
pub struct Update<'a> {
    pub target: RecordRef,
    /// The revision on which this edit is based.
    pub revision: u32,
    /// The display name. If it is empty, the id is shown.
    pub name: &'a str,
    pub payload: &'a [u8],
    /// An index into the entry's profile table.
    pub profile: u16,
    /// From 0 to 9, where 9 runs first.
    pub priority: u8,
    /// A one-off task stays one, and so does a schedule. `next` applies only to a new rule.
    pub start: Start,
    /// The due fire times to skip. With `None`, a change of the rule is refused while one is due.
    pub skipped: Option<SkippedFires>,
}

/// Consecutive fire times that are recorded as one skipped run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SkippedFires {
    /// The first of them. The command is refused if this is no longer the due fire time (P2.2).
    pub due: Timestamp,
    /// The time from which calendars have moved the first. Level 4.
    pub moved_from: Option<Timestamp>,
    pub also_missed: u32,
}

impl SkippedFires {
    /// Fire times of which the first has not moved.
    pub const fn new(due: Timestamp, also_missed: u32) -> Self {
        Self { due, moved_from: None, also_missed }
    }
}

/// Where a resumed schedule continues after skipping the fire times that it missed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResumePoint {
    /// The revision of the spec from which `next` was computed.
    pub revision: u32,
    /// The next fire time, in the future. `None` ends the schedule.
    pub next: Option<Timestamp>,
    pub skipped: SkippedFires,
    /// The position at `next`. Level 3, unless it is empty.
    pub position: Position,
}

/// When a task's first run is due, as computed by the leader.
#[derive(Clone, Debug, PartialEq)]
pub enum Start {
    /// A one-off task without a start time.
    Ready,
    /// A one-off task that waits until this time. The time is part of the spec, so a resend must
    /// carry it even after it has passed (P8.2).
    At(Timestamp),
    Recurring {
        recurrence: Box<Recurrence>,
        /// The first fire time, or `None` if the rule has none.
        next: Option<Timestamp>,
        /// The position at `next`. It is encoded only if the schedule names calendars.
        position: Position,
    },
}

/// What a resume does with the fire times that passed during the pause.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MissedFires {
    /// They are recorded as one skipped run, and the schedule continues from now.
    #[default]
    Skip,
    /// The task's misfire policy handles them.
    Run,
}

/// A finished task that has left memory, copied from its history row into a command. It has
/// everything that `apply` needs to recreate the record.
#[derive(Clone, Debug, PartialEq)]
pub struct ArchivedTaskRef<'a> {
    pub id: &'a str,
    /// The task's incarnation. The command is refused if the id now belongs to another one.
    pub serial: Serial,
    /// The display name. If it is empty, the id is shown.
    pub name: &'a str,
    pub payload: &'a [u8],
    /// An index into the entry's profile table.
    pub profile: u16,
    pub priority: u8,
    /// The start time of a one-off task.
    pub at: Option<Timestamp>,
    pub recurrence: Option<Box<Recurrence>>,
    pub created_at: Timestamp,
    pub finished_at: Timestamp,
    pub status: TaskStatus,
    pub revision: u32,
    pub runs: u32,
    pub last_success_at: Option<Timestamp>,
    pub last_failure_at: Option<Timestamp>,
    /// Failures since the latest success.
    pub failures: u32,
    pub last_run: Option<RunView>,
    /// The next dedup entry number before the row was read. If the task's entry has this number or
    /// a later one, or such entries were evicted, the row may predate the task's latest run.
    pub as_of: u64,
    /// The stored form of the task's trace context, or empty. Level 2.
    pub trace: &'a str,
    /// Level 3, unless it is empty.
    pub progress: ScheduleProgress,
}

impl<'a> ArchivedTaskRef<'a> {
    /// Borrows a task from its history row. The caller must set `profile`.
    pub fn of(view: &'a TaskView, as_of: u64) -> Self {
        Self {
            id: &view.id,
            serial: Serial(view.serial),
            // The row of a task without a name has the id as its name.
            name: if view.name == view.id { "" } else { &view.name },
            payload: &view.payload,
            profile: 0,
            priority: view.priority,
            at: view.at,
            recurrence: view.recurrence.clone().map(Box::new),
            created_at: view.created_at,
            finished_at: view.finished_at.unwrap_or(view.updated_at),
            status: view.status,
            revision: view.revision,
            runs: view.runs_count,
            last_success_at: view.last_success_at,
            last_failure_at: view.last_failure_at,
            failures: view.consecutive_failures,
            last_run: view.last_run.clone(),
            as_of,
            trace: view.trace.as_stored(),
            progress: view.progress.clone(),
        }
    }
}

/// Starts an attempt of a queued run on a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Open {
    /// The run's record. A one-off task is its own run.
    pub target: RecordRef,
    /// The attempt's number, from 1. The command is refused unless it is the next one.
    pub attempt: u16,
    pub instance: InstanceId,
}

/// Finishes an attempt, after the worker's report or an expired lease.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Close<'a> {
    /// The run's slot, as a hint. Only the fencing token identifies the attempt.
    pub slot: Slot,
    pub token: Token,
    pub outcome: AttemptOutcome,
    /// When the handler started, by the worker's clock. `None` if it never did.
    pub started_at: Option<Timestamp>,
    /// When the handler ended, by the worker's clock. `None` for `Lost`.
    pub finished_at: Option<Timestamp>,
    /// The process's exit code, negative for a signal.
    pub exit_code: Option<i32>,
    /// False if the worker reports a permanent failure.
    pub retryable: bool,
    /// The handler's result, as opaque bytes.
    pub output: &'a [u8],
    pub error: &'a str,
    /// With `Failed`: the class of `error`, or empty. Level 4.
    pub error_class: &'a str,
    /// The end of the handler's log output.
    pub tail: &'a [u8],
    /// With `Interrupted`: the handler asks to run again after this delay. With `Failed`, from level 2
    /// on: the shortest wait before the retry.
    pub again_after_ms: Option<u64>,
    /// With `Failed`: `again_after_ms` replaces the backoff. Level 3.
    pub retry_exactly: bool,
    /// The attempt's last progress. Level 3.
    pub progress: Option<ProgressRef<'a>>,
    /// With `Interrupted`: why the attempt of a durable run ended. Level 3.
    pub suspension: Option<Suspension<&'a str>>,
}

impl Close<'_> {
    /// Whether a field of level 3 is set.
    pub const fn has_details(&self) -> bool {
        self.retry_exactly || self.progress.is_some() || self.suspension.is_some()
    }
}

/// Starts or stops a backfill of a schedule's past fire times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backfill<'a> {
    pub target: RecordRef,
    /// The revision of the spec from which the fire times were computed.
    pub revision: u32,
    /// The initial backfill cursor, or `None` to stop the backfill.
    pub cursor: Option<BackfillView>,
    pub key: Option<RequestId<'a>>,
}
