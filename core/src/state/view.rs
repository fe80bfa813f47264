//! The views of tasks, runs and attempts, built on request for clients and the history database.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;

use bytes::Bytes;

use crate::frame::Progress;
use crate::id::{RunNumber, Token};
use crate::spec::calendars::Position;
use crate::spec::codec::{put_profile, put_recurrence};
use crate::spec::{AttemptOutcome, Profile, ReasonCode, Recurrence, TraceContext, UpstreamOutcome};
use crate::time::Timestamp;

/// The status of a task or run (docs/reference/task.md). A task's status derives from its runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum TaskStatus {
    /// Waits for a start time, a backoff, a dependency or the next fire time.
    Waiting = 1,
    /// Waits for a worker.
    Ready = 2,
    Running = 3,
    Succeeded = 4,
    Failed = 5,
    Cancelled = 6,
    /// Did not run, for a recorded reason.
    Skipped = 7,
}

impl From<UpstreamOutcome> for TaskStatus {
    fn from(fate: UpstreamOutcome) -> Self {
        match fate {
            UpstreamOutcome::Succeeded => Self::Succeeded,
            UpstreamOutcome::Failed => Self::Failed,
            UpstreamOutcome::Cancelled => Self::Cancelled,
            UpstreamOutcome::Skipped | UpstreamOutcome::NotNeeded => Self::Skipped,
        }
    }
}

impl TaskStatus {
    /// The name in the API and the CLI.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Ready => "ready",
            Self::Running => "running",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
            Self::Skipped => "skipped",
        }
    }

    /// The outcome that dependents see for a finished run with this status and reason.
    pub fn fate(self, reason: &str) -> Option<UpstreamOutcome> {
        match self {
            Self::Waiting | Self::Ready | Self::Running => None,
            Self::Succeeded => Some(UpstreamOutcome::Succeeded),
            Self::Failed => Some(UpstreamOutcome::Failed),
            Self::Cancelled => Some(UpstreamOutcome::Cancelled),
            Self::Skipped if reason == ReasonCode::NotNeeded.as_str() => {
                Some(UpstreamOutcome::NotNeeded)
            }
            Self::Skipped => Some(UpstreamOutcome::Skipped),
        }
    }

    pub const fn is_terminal(self) -> bool {
        match self {
            Self::Waiting | Self::Ready | Self::Running => false,
            Self::Succeeded | Self::Failed | Self::Cancelled | Self::Skipped => true,
        }
    }
}

/// A task as clients and the history database see it.
#[derive(Clone, Debug, PartialEq)]
pub struct TaskView {
    pub id: Box<str>,
    /// The incarnation, which distinguishes tasks that reused the id.
    pub serial: u64,
    /// The display name, or the id if the task has none.
    pub name: Box<str>,
    pub profile: Arc<Profile>,
    pub payload: Bytes,
    /// From 0 to 9, where 9 runs first.
    pub priority: u8,
    /// Set if the task is a schedule.
    pub recurrence: Option<Recurrence>,
    /// The start time of a one-off task, if it was submitted with one.
    pub at: Option<Timestamp>,
    pub status: TaskStatus,
    pub wait: Option<WaitView>,
    pub last_run: Option<RunView>,
    pub runs_count: u32,
    pub last_success_at: Option<Timestamp>,
    pub last_failure_at: Option<Timestamp>,
    pub consecutive_failures: u32,
    /// When a streak of 2 or more failures began, if known. See [`Self::failing_since`].
    pub streak_start: Option<Timestamp>,
    /// The version of the spec, which increases with each edit.
    pub revision: u32,
    /// When the spec was last edited, if known. See [`Self::spec_changed_at`].
    pub edited_at: Option<Timestamp>,
    pub created_at: Timestamp,
    pub updated_at: Timestamp,
    /// The next fire time, or the due time of a one-off task.
    pub next_run_at: Option<Timestamp>,
    pub finished_at: Option<Timestamp>,
    /// While this is set, the task's runs are held and it does not fire.
    pub paused: Option<PauseView>,
    pub backfill: Option<BackfillView>,
    /// The trace context that was given with the submit.
    pub trace: TraceContext,
    pub progress: ScheduleProgress,
}

/// What a schedule needs to continue after it has left memory. It is empty below level 3.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScheduleProgress {
    /// The number of runs that count toward `max_runs`, if the schedule has that limit.
    pub counted_runs: Option<u32>,
    /// A fire time of an interval that has neither a start time nor a next fire time.
    pub phase: Option<Timestamp>,
    /// The consumed occurrences of a schedule whose calendars move its fire times.
    pub position: Position,
}

impl ScheduleProgress {
    pub const fn is_empty(&self) -> bool {
        self.counted_runs.is_none() && self.phase.is_none() && self.position.is_empty()
    }
}

impl TaskView {
    /// When the first of the consecutive failures happened, if there are any and the time is known.
    pub const fn failing_since(&self) -> Option<Timestamp> {
        if self.consecutive_failures == 1 { self.last_failure_at } else { self.streak_start }
    }

    /// When the current revision of the spec was created, if that is known.
    pub const fn spec_changed_at(&self) -> Option<Timestamp> {
        if self.revision == 1 { Some(self.created_at) } else { self.edited_at }
    }

    /// Whether a row from history is within the size limits of the rows that a node writes.
    pub fn is_bounded(&self) -> bool {
        let mut spec = alloc::vec::Vec::new();
        put_profile(&mut spec, &self.profile);
        self.recurrence.iter().for_each(|it| put_recurrence(&mut spec, it));
        let reason = self.last_run.as_ref().map_or(0, |run| run.reason.len());
        self.payload.len().max(spec.len() + self.name.len() + reason)
            <= crate::limits::PAYLOAD_BYTES_MAX
            && self.progress.position.is_valid()
            && self.trace.as_stored().len() <= TraceContext::BYTES_MAX
    }
}

impl TaskView {
    pub fn summary(&self) -> TaskSummary<'_> {
        let schedule = self.recurrence.is_some();
        TaskSummary {
            id: &self.id,
            name: &self.name,
            profile: &self.profile,
            status: self.status,
            created_at: self.created_at,
            recurring: schedule && self.finished_at.is_none(),
            one_off: !schedule,
            failing: schedule && self.consecutive_failures > 0,
            planned: schedule && self.next_run_at.is_some(),
        }
    }
}

/// The cursor of a backfill in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackfillView {
    /// The fire time that runs next.
    pub next: Timestamp,
    /// The exclusive end of the range of fire times.
    pub end: Timestamp,
    /// How many of its runs may be unfinished at once.
    pub parallel: u32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PauseView {
    pub since: Timestamp,
    pub note: Box<str>,
}

/// The fields of a task that list filters need, borrowed.
#[derive(Clone, Copy, Debug)]
pub struct TaskSummary<'a> {
    pub id: &'a str,
    /// The display name, or the id if the task has none.
    pub name: &'a str,
    pub profile: &'a Profile,
    pub status: TaskStatus,
    pub created_at: Timestamp,
    /// The task is an unfinished schedule.
    pub recurring: bool,
    /// The task is not a schedule, whether finished or not.
    pub one_off: bool,
    /// At least one run has failed since the latest success.
    pub failing: bool,
    /// The task has a next fire time and is not paused.
    pub planned: bool,
}

/// Why a task is not running.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WaitView {
    pub code: WaitCode,
    /// A readable explanation of `code`.
    pub message: String,
    pub since: Timestamp,
    /// When the wait ends, if that is known.
    pub until: Option<Timestamp>,
    /// The position among the queued runs of its type, from 1. It is set only when a client gets
    /// this one task, and only up to a limit.
    pub position: Option<u32>,
}

/// The reason why a task is not running, as listed in docs/reference/task.md.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum WaitCode {
    /// The start time or fire time is in the future.
    NotDue,
    /// An attempt failed, and the run waits for its retry.
    Backoff,
    /// No connected worker serves the task's type in its queue.
    NoWorkerForType,
    /// Workers serve the type, but none has the required labels or slots.
    NoWorkerForLabels,
    /// An upstream task has not finished.
    Dependency,
    /// All suitable workers are busy.
    NoFreeSlot,
    /// The overlap policy makes the run wait for another run of the task.
    PreviousRun,
    PausedTask,
    PausedQueue,
    PausedCluster,
    QueueLimit,
    RateLimit,
    /// Other runs with the same concurrency key are ahead.
    KeyLimit,
    NoLeader,
    /// The schedule is due, but a calendar is missing or its dates have run out, or the leader's
    /// binary does not know its time zone.
    UnknownCalendar,
    /// A durable run waits for a timer.
    Sleep,
    /// A durable run waits for an event.
    Event,
    /// The code of a durable run does not match its journal.
    Diverged,
    /// A durable run waits for child tasks.
    Children,
    /// A durable run has not succeeded, and its compensations are running.
    Compensating,
}

impl WaitCode {
    /// The name in the API and the CLI.
    pub const fn name(self) -> &'static str {
        match self {
            Self::NotDue => "not_due",
            Self::Backoff => "backoff",
            Self::NoWorkerForType => "no_worker_for_type",
            Self::NoWorkerForLabels => "no_worker_for_labels",
            Self::Dependency => "dependency",
            Self::NoFreeSlot => "no_free_slot",
            Self::PreviousRun => "previous_run",
            Self::PausedTask => "paused_task",
            Self::PausedQueue => "paused_queue",
            Self::PausedCluster => "paused_cluster",
            Self::QueueLimit => "queue_limit",
            Self::RateLimit => "rate_limit",
            Self::KeyLimit => "key_limit",
            Self::NoLeader => "no_leader",
            Self::UnknownCalendar => "unknown_calendar",
            Self::Sleep => "sleep",
            Self::Event => "event",
            Self::Diverged => "diverged",
            Self::Children => "children",
            Self::Compensating => "compensating",
        }
    }

    /// Whether the wait results from a setting or a pause, so that more workers would not end it.
    pub const fn is_intentional(self) -> bool {
        match self {
            Self::PreviousRun
            | Self::Dependency
            | Self::PausedTask
            | Self::PausedQueue
            | Self::PausedCluster
            | Self::QueueLimit
            | Self::RateLimit
            | Self::Sleep
            | Self::Event
            | Self::Children
            | Self::Compensating
            | Self::KeyLimit => true,
            Self::NotDue
            | Self::Backoff
            | Self::NoWorkerForType
            | Self::NoWorkerForLabels
            | Self::NoFreeSlot
            | Self::NoLeader
            | Self::Diverged
            | Self::UnknownCalendar => false,
        }
    }
}

/// One run of a task, as clients and the history database see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunView {
    pub run: RunNumber,
    pub cause: RunCause,
    /// The fire time, or the time at which the run was requested.
    pub scheduled_for: Timestamp,
    /// The time from which calendars have moved the run. Level 4. Lists from history leave it out.
    pub moved_from: Option<Timestamp>,
    pub status: TaskStatus,
    /// Why the run was skipped or failed.
    pub reason: Box<str>,
    pub attempts: u16,
    /// The finished run that this manual retry repeats (P8.5).
    pub retry_of: Option<RunNumber>,
    /// The fencing token of the latest attempt.
    pub token: Option<Token>,
    /// When that attempt started, or `None` while the run waits.
    pub started_at: Option<Timestamp>,
    pub finished_at: Option<Timestamp>,
}

impl RunView {
    /// The code in `reason`, unless that is a handler's error or a sentence.
    pub fn reason_code(&self) -> Option<ReasonCode> {
        match self.status == TaskStatus::Skipped {
            true => ReasonCode::of_skipped(&self.reason),
            false => ReasonCode::of_failed(&self.reason),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum RunCause {
    /// The first run of a one-off task.
    Submit = 1,
    /// A fire time of a schedule.
    Schedule = 2,
    Trigger = 3,
    Retry = 4,
    /// A past fire time that a backfill runs.
    Backfill = 5,
}

impl RunCause {
    /// Whether a client requested the run: a trigger, a retry or a backfill.
    pub const fn is_manual(self) -> bool {
        match self {
            Self::Submit | Self::Schedule => false,
            Self::Trigger | Self::Retry | Self::Backfill => true,
        }
    }
}

/// One attempt of a run. The API calls it an *execution*.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttemptView {
    pub token: Token,
    pub run: RunNumber,
    /// The attempt's number within its run, from 1.
    pub attempt: u16,
    pub worker: Box<str>,
    /// `None` while the attempt is open.
    pub outcome: Option<AttemptOutcome>,
    pub stop_requested: bool,
    /// The handler's result, as opaque bytes.
    pub output: Bytes,
    /// The end of the handler's log output.
    pub tail: Bytes,
    pub error: Box<str>,
    pub exit_code: Option<i32>,
    pub scheduled_for: Timestamp,
    /// When the run last entered its ready queue, or `opened_at` if it started without queuing.
    /// `None` if the attempt started within a second of the run's due time, and at level 1.
    pub ready_at: Option<Timestamp>,
    /// When the attempt started, in replicated time.
    pub opened_at: Timestamp,
    /// When the handler started, by the worker's clock.
    pub started_at: Option<Timestamp>,
    /// When the handler ended, by the worker's clock. For `Lost`, this is replicated time.
    pub finished_at: Option<Timestamp>,
    /// The last progress of a closed attempt. Level 3.
    pub progress: Option<Box<ProgressView>>,
    /// The exact delay before the retry, if the handler chose one. Level 3.
    pub retry_delay_ms: Option<u64>,
    /// The delay before the next attempt, which can be empty. A suspension has none. Level 4.
    pub backoff: Option<BackoffView>,
    /// The class of a failed attempt's error, or empty if it is unknown.
    pub error_class: Box<str>,
}

/// The delay between two attempts, in replicated time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackoffView {
    /// When the end of the earlier attempt was committed.
    pub from: Timestamp,
    /// When the run was due again. A trigger can start it earlier.
    pub until: Timestamp,
}

/// Progress that has reached the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProgressView {
    pub value: Progress,
    /// When the leader received it.
    pub at: Timestamp,
}
