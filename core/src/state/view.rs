//! Tasks, runs and attempts as callers and history see them: read from state, never part of it.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;

use bytes::Bytes;

use crate::id::{RunNumber, Token};
use crate::spec::codec::{put_profile, put_recurrence};
use crate::spec::{AttemptOutcome, Fate, Profile, Recurrence, Trace};
use crate::time::Timestamp;

/// A task's status (docs/reference/task.md). Derives from the task and its latest run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum TaskStatus {
    /// For a moment, a backoff, a dependency; a recurring task between its runs.
    Waiting = 1,
    /// For a worker.
    Ready = 2,
    /// An attempt is running.
    Running = 3,
    /// Ended well.
    Succeeded = 4,
    /// Ended badly.
    Failed = 5,
    /// Stopped on request.
    Cancelled = 6,
    /// Never ran, with a reason.
    Skipped = 7,
}

impl From<Fate> for TaskStatus {
    fn from(fate: Fate) -> Self {
        match fate {
            Fate::Succeeded => Self::Succeeded,
            Fate::Failed => Self::Failed,
            Fate::Cancelled => Self::Cancelled,
            Fate::Skipped | Fate::NotNeeded => Self::Skipped,
        }
    }
}

impl TaskStatus {
    /// As people write it.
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

    /// What it means to those behind a run that has it for this reason; `None` until it has ended.
    pub fn fate(self, reason: &str) -> Option<Fate> {
        match self {
            Self::Waiting | Self::Ready | Self::Running => None,
            Self::Succeeded => Some(Fate::Succeeded),
            Self::Failed => Some(Fate::Failed),
            Self::Cancelled => Some(Fate::Cancelled),
            Self::Skipped if reason == "not_needed" => Some(Fate::NotNeeded),
            Self::Skipped => Some(Fate::Skipped),
        }
    }

    /// Whether a task in this status has ended.
    pub const fn is_terminal(self) -> bool {
        match self {
            Self::Waiting | Self::Ready | Self::Running => false,
            Self::Succeeded | Self::Failed | Self::Cancelled | Self::Skipped => true,
        }
    }
}

/// A task as callers see it.
#[derive(Clone, Debug, PartialEq)]
pub struct TaskView {
    /// Its id.
    pub id: Box<str>,
    /// Which creation.
    pub serial: u64,
    /// Display name (the id when none was given).
    pub name: Box<str>,
    /// The definition: type, queue, retry, timeout; tasks share it.
    pub profile: Arc<Profile>,
    /// The payload.
    pub payload: Bytes,
    /// 0..=9.
    pub priority: u8,
    /// `Some` for a recurring task.
    pub recurrence: Option<Recurrence>,
    /// A one-shot's due time, if it was submitted with one.
    pub at: Option<Timestamp>,
    /// Its status.
    pub status: TaskStatus,
    /// Why it is not running.
    pub wait: Option<WaitView>,
    /// The latest run.
    pub last_run: Option<RunView>,
    /// Runs so far.
    pub runs_count: u32,
    /// The latest success.
    pub last_success_at: Option<Timestamp>,
    /// The latest failure.
    pub last_failure_at: Option<Timestamp>,
    /// Failures since the latest success.
    pub consecutive_failures: u32,
    /// When the first of 2 or more such failures happened, if known. See [`Self::failing_since`].
    pub streak_start: Option<Timestamp>,
    /// Version of the spec.
    pub revision: u32,
    /// When the spec was last edited, if known. See [`Self::spec_changed_at`].
    pub edited_at: Option<Timestamp>,
    /// When it was accepted.
    pub created_at: Timestamp,
    /// Latest change.
    pub updated_at: Timestamp,
    /// The next fire time or due time.
    pub next_run_at: Option<Timestamp>,
    /// When it ended.
    pub finished_at: Option<Timestamp>,
    /// Its runs are held, and its clock stands.
    pub paused: Option<PauseView>,
    /// What is made up for.
    pub backfill: Option<BackfillView>,
    /// The trace context that was given with the submit.
    pub trace: Trace,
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

    /// Whether a row of history is no heavier than a node writes one.
    pub fn is_bounded(&self) -> bool {
        let mut spec = alloc::vec::Vec::new();
        put_profile(&mut spec, &self.profile);
        self.recurrence.iter().for_each(|it| put_recurrence(&mut spec, it));
        let reason = self.last_run.as_ref().map_or(0, |run| run.reason.len());
        self.payload.len().max(spec.len() + self.name.len() + reason)
            <= crate::limits::PAYLOAD_BYTES_MAX
            && self.trace.as_stored().len() <= Trace::BYTES_MAX
    }
}

impl TaskView {
    /// What filters of lists ask of it.
    pub fn glance(&self) -> TaskGlance<'_> {
        let schedule = self.recurrence.is_some();
        TaskGlance {
            id: &self.id,
            name: &self.name,
            profile: &self.profile,
            status: self.status,
            created_at: self.created_at,
            recurring: schedule && self.finished_at.is_none(),
            failing: schedule && self.consecutive_failures > 0,
            planned: schedule && self.next_run_at.is_some(),
        }
    }
}

/// A backfill that is under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackfillView {
    /// The fire time that runs next.
    pub next: Timestamp,
    /// All of its fire times lie before.
    pub end: Timestamp,
    /// How many of its runs may be unfinished at once.
    pub parallel: u32,
}

/// A pause of a task, a queue, or the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PauseView {
    /// Since when.
    pub since: Timestamp,
    /// For people: why.
    pub note: Box<str>,
}

/// What filters of lists ask of a task.
#[derive(Clone, Copy, Debug)]
pub struct TaskGlance<'a> {
    /// Its id.
    pub id: &'a str,
    /// Display name (the id when none was given).
    pub name: &'a str,
    /// Its type and queue, among others.
    pub profile: &'a Profile,
    /// Its status.
    pub status: TaskStatus,
    /// When it was accepted.
    pub created_at: Timestamp,
    /// It has a schedule that has not ended.
    pub recurring: bool,
    /// Its latest runs failed, one at least since the last that succeeded.
    pub failing: bool,
    /// Its clock goes: it has a next fire time.
    pub planned: bool,
}

/// Why a task is not running.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WaitView {
    /// The code of docs/reference/task.md.
    pub code: WaitCode,
    /// For people.
    pub message: String,
    /// Since when.
    pub since: Timestamp,
    /// Until when, if that is known.
    pub until: Option<Timestamp>,
    /// Its place among the runs of its type in its queue, from 1; filled in for whoever asks for this
    /// task alone, as far as it is counted.
    pub position: Option<u32>,
}

/// Why a task does not run, as docs/reference/task.md lists it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum WaitCode {
    /// Its time has not come.
    NotDue,
    /// It failed and waits for its retry.
    Backoff,
    /// No connected worker runs its type (in its queue).
    NoWorkerForType,
    /// Some do, and none has the labels or the slots that it requires.
    NoWorkerForLabels,
    /// A task that it comes after has not ended.
    Dependency,
    /// Workers that could are busy.
    NoFreeSlot,
    /// Another run of its task comes first.
    PreviousRun,
    /// Its task is paused.
    PausedTask,
    /// Its queue is paused.
    PausedQueue,
    /// The cluster is paused.
    PausedCluster,
    /// As many of its queue run as may at once.
    QueueLimit,
    /// As many of its queue have started as may by now.
    RateLimit,
    /// Others of its key are before it.
    KeyLimit,
    /// Nobody leads.
    NoLeader,
    /// It is due, and the leader's program does not know its time zone.
    UnknownCalendar,
}

impl WaitCode {
    /// Whether it waits by somebody's wish, however many workers there are.
    pub const fn is_wished(self) -> bool {
        match self {
            Self::PreviousRun
            | Self::Dependency
            | Self::PausedTask
            | Self::PausedQueue
            | Self::PausedCluster
            | Self::QueueLimit
            | Self::RateLimit
            | Self::KeyLimit => true,
            Self::NotDue
            | Self::Backoff
            | Self::NoWorkerForType
            | Self::NoWorkerForLabels
            | Self::NoFreeSlot
            | Self::NoLeader
            | Self::UnknownCalendar => false,
        }
    }
}

/// One occasion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunView {
    /// Its number.
    pub run: RunNumber,
    /// Why it exists.
    pub cause: RunCause,
    /// The fire time, or when it was asked for.
    pub scheduled_for: Timestamp,
    /// Its status.
    pub status: TaskStatus,
    /// Why it was skipped, or why it failed.
    pub reason: Box<str>,
    /// Attempts so far.
    pub attempts: u16,
    /// The ended run that it repeats, by hand (P8.5).
    pub retry_of: Option<RunNumber>,
    /// Its latest attempt.
    pub token: Option<Token>,
    /// When that attempt was opened; `None` while the run waits.
    pub started_at: Option<Timestamp>,
    /// When the run ended.
    pub finished_at: Option<Timestamp>,
}

/// Why a run exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum RunCause {
    /// A one-shot's own run.
    Submit = 1,
    /// A fire time.
    Schedule = 2,
    /// By hand.
    Trigger = 3,
    /// By hand, to repeat one that has ended.
    Retry = 4,
    /// A fire time of the past that somebody wanted made up for.
    Backfill = 5,
}

/// An attempt; users see it as an *execution*.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttemptView {
    /// The fencing token.
    pub token: Token,
    /// Which run.
    pub run: RunNumber,
    /// Which attempt of the run.
    pub attempt: u16,
    /// The worker's name.
    pub worker: Box<str>,
    /// `None` while it runs.
    pub outcome: Option<AttemptOutcome>,
    /// A stop was asked for.
    pub stop_requested: bool,
    /// The result.
    pub output: Bytes,
    /// The tail of the live output.
    pub tail: Bytes,
    /// What went wrong.
    pub error: Box<str>,
    /// The process's exit code.
    pub exit_code: Option<i32>,
    /// The run's fire time.
    pub scheduled_for: Timestamp,
    /// When its opening was committed (replicated time).
    pub opened_at: Timestamp,
    /// When the handler started, by the worker's clock.
    pub started_at: Option<Timestamp>,
    /// When the handler ended, by the worker's clock; for `Lost`, replicated time.
    pub finished_at: Option<Timestamp>,
}
