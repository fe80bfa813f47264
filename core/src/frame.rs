//! The messages (frames) of the worker protocol, which a worker and the leader exchange over a
//! session. `wire::worker` converts them to and from protobuf.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;

use crate::id::{InstanceId, NodeId, RunNumber, SessionId, Token};
use crate::limits;
use crate::spec::TraceContext;
use crate::spec::destination::AllowedUrls;
use crate::spec::durable::{JournalEntry, JournalWrite, JournalWritten, Suspension};
use crate::spec::error_class;
use crate::spec::task::defaults;
use crate::spec::{AttemptOutcome, StopReason};
use crate::time::Timestamp;

/// A message from a worker to the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WorkerFrame {
    /// The first frame of a session. The leader replies only after a ReadIndex round that began
    /// after the frame arrived (P7.3).
    Hello(Hello),
    /// Asks the leader to renew the worker's leases.
    Heartbeat {
        /// Increases by one with each heartbeat of a worker instance.
        seq: u64,
        /// Every attempt that the worker holds: running, or finished but not yet acknowledged.
        tokens: Vec<Token>,
    },
    /// Confirms that these attempts' handlers have started, with their start times.
    Started(Vec<(Token, Timestamp)>),
    /// Results of finished attempts. The worker keeps each until it is acknowledged (P7.2).
    Reports(Vec<AttemptReport>),
    /// A chunk of live output that the leader requested with `Follow`.
    Output {
        token: Token,
        /// The position of `data` in the attempt's output.
        offset: u64,
        data: Bytes,
        end: bool,
        /// Set if the chunk is for an attached reader, which applies backpressure to the handler.
        attached: Option<AttachedChunk>,
    },
    /// The worker is shutting down and wants no new attempts.
    Draining,
    /// Checkpoint data for the run's next attempt. Sent at most once per [`limits::SAVE_PERIOD`].
    Save {
        token: Token,
        /// The length is at most [`limits::SAVED_BYTES_MAX`].
        data: Bytes,
    },
    /// Handler progress. It is replicated only when its attempt ends.
    Progress(Vec<(Token, Progress)>),
    /// Changes to the journals of durable runs. The worker keeps each until it is answered.
    Writes(Vec<JournalWrite>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Progress {
    /// From 0 to 100.
    pub percent: u8,
    pub note: Box<str>,
    /// A JSON value, or empty.
    pub data: Box<str>,
}

impl Progress {
    /// Clamps `percent` and truncates `note` to their limits.
    pub fn new(percent: u32, note: &str) -> Self {
        let note = &note[..note.floor_char_boundary(limits::NOTE_BYTES_MAX)];
        Self { percent: percent.min(100) as u8, note: note.into(), data: Box::default() }
    }

    /// Attaches a JSON value. An oversized one is dropped, because a part of it would not be JSON.
    #[must_use]
    pub fn with_data(self, data: &str) -> Self {
        let fits = data.len() <= limits::PROGRESS_DATA_BYTES_MAX;
        Self { data: if fits { data.into() } else { Box::default() }, ..self }
    }
}

/// Extra information on an output chunk that is sent to an attached reader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AttachedChunk {
    pub pipe: Pipe,
    /// The worker retains all output from this offset on, and resends it on request.
    pub retained_from: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pipe {
    Stdout,
    Stderr,
}

/// The handshake in which a worker describes itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The worker's name, which is shown in its executions.
    pub name: Box<str>,
    pub instance: InstanceId,
    /// The number of attempts that the worker runs concurrently.
    pub slots: u32,
    /// The task types that the worker can run.
    pub kinds: Vec<Box<str>>,
    /// The queues that the worker serves. Empty means all.
    pub queues: Vec<Box<str>>,
    /// Labels in the form `key=value`.
    pub labels: Vec<Box<str>>,
    /// Every attempt that the worker holds. The leader resends assigned ones that are missing.
    pub tokens: Vec<Token>,
    /// True if the worker accepts no new attempts.
    pub draining: bool,
    /// The requested lease duration, which is constant for an instance.
    pub lease: Duration,
    /// True if the worker can run durable tasks.
    pub durable: bool,
    /// The name of the application that defines `kinds`, or empty.
    pub app: Box<str>,
    /// Where the worker may send the requests of `http` tasks. With `None`, it takes all of them.
    pub urls: Option<Box<AllowedUrls>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttemptReport {
    pub token: Token,
    pub outcome: AttemptOutcome,
    /// When the handler started, by the worker's clock. `None` if it never did or that is unknown.
    pub started_at: Option<Timestamp>,
    /// When the handler finished, by the worker's clock.
    pub finished_at: Option<Timestamp>,
    /// The process's exit code, negative for a signal.
    pub exit_code: Option<i32>,
    /// False if the failure is permanent.
    pub retryable: bool,
    /// The handler's return value.
    pub output: Bytes,
    pub error: Box<str>,
    /// Only with `Failed`: the [class](error_class) of `error`.
    pub error_class: Box<str>,
    /// The retained end of the live output (see [`tail`](crate::tail)).
    pub tail: Bytes,
    /// Only with `Interrupted`: the handler asks to run again after this delay.
    pub again_after_ms: Option<u64>,
    /// The handler's latest checkpoint. `None` keeps the run's existing one.
    pub saved: Option<Bytes>,
    /// Only with `Failed`: the minimum delay before the retry.
    pub retry_after_ms: Option<u64>,
    /// `retry_after_ms` replaces the task's backoff.
    pub retry_exactly: bool,
    /// The handler's last progress. `None` keeps the last one that the leader received.
    pub progress: Option<Box<Progress>>,
    /// The worker knows that it never invoked the handler.
    pub not_started: bool,
    /// Only with `Interrupted`: why the attempt of a durable run ended.
    pub suspension: Option<Suspension>,
}

impl AttemptReport {
    /// Enforces the limits of `limits.rs`. An oversized result fails the attempt permanently, but
    /// the output tail is kept (P7.8).
    pub fn enforce_limits(&mut self) {
        if self.output.len() > limits::RESULT_BYTES_MAX {
            self.outcome = AttemptOutcome::Failed;
            self.retryable = false;
            self.error_class = Box::default();
            self.output = Bytes::new();
            self.error = alloc::format!(
                "RESULT_TOO_LARGE: the result exceeds {} bytes; store it elsewhere and return a \
                 reference to it",
                limits::RESULT_BYTES_MAX
            )
            .into();
        }
        let dropped = self.saved.take_if(|saved| saved.len() > limits::SAVED_BYTES_MAX).is_some();
        if dropped && self.outcome != AttemptOutcome::Succeeded {
            self.outcome = AttemptOutcome::Failed;
            self.error_class = Box::default();
            self.retryable = false;
            self.error = alloc::format!(
                "SAVED_TOO_LARGE: the saved data exceeds {} bytes; store it elsewhere and save a \
                 reference to it",
                limits::SAVED_BYTES_MAX
            )
            .into();
        }
        let requested = self.again_after_ms.filter(|_| self.outcome == AttemptOutcome::Interrupted);
        if self.outcome == AttemptOutcome::Interrupted {
            // An interruption uses up no attempt, so its results could fill history although no
            // client ever receives them.
            self.output = Bytes::new();
        } else {
            self.suspension = None;
        }
        let requested = requested.filter(|_| self.suspension.is_none());
        self.again_after_ms = requested.map(|ms| ms.min(limits::DURATION_MS_MAX));
        let requested = self.retry_after_ms.filter(|_| self.outcome == AttemptOutcome::Failed);
        self.retry_after_ms = requested.map(|ms| ms.min(limits::DURATION_MS_MAX));
        self.retry_exactly &= self.retry_after_ms.is_some();
        self.error_class = match self.outcome == AttemptOutcome::Failed {
            true => error_class::bounded(&self.error_class).into(),
            false => Box::default(),
        };
        if self.error.len() > limits::ERROR_BYTES_MAX {
            let cut = self.error.floor_char_boundary(limits::ERROR_BYTES_MAX);
            self.error = self.error[..cut].into();
        }
        if self.tail.len() > limits::OUTPUT_TAIL_BYTES_MAX {
            let cut = self.tail.len() - limits::OUTPUT_TAIL_BYTES_MAX;
            self.tail = self.tail.slice(cut..);
        }
    }
}

/// A message from the leader to a worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaderFrame {
    Welcome {
        session: SessionId,
        lease_ttl_ms: u64,
        heartbeat_ms: u64,
        /// The tokens of the `Hello` that the worker still owns. It must abort the other attempts,
        /// and their reports count as acknowledged.
        extends: Vec<Token>,
    },
    NotLeader {
        /// The leader's id and gRPC address, if known.
        leader: Option<(NodeId, Box<str>)>,
    },
    /// The session is refused permanently, for example because a name or type is invalid.
    Refused { reason: Box<str> },
    /// New attempts for the worker to run.
    Open(Vec<Assignment>),
    /// The reply to a heartbeat, sent once leadership is confirmed (P7.3).
    Renewed {
        /// The `seq` of the heartbeat.
        seq: u64,
        /// The leases that last a full TTL from the time the heartbeat was sent. The worker must
        /// abort the handler of any token that was in the heartbeat but is missing here.
        extends: Vec<Token>,
    },
    /// Asks the worker to drain and exit. Sent only after `Welcome`.
    Dismiss,
    /// Stops an attempt. The worker remembers the request if it has not seen the token yet (P7.6).
    Stop {
        token: Token,
        /// Determines the outcome that the worker reports.
        why: StopReason,
    },
    /// Inclusive token ranges of committed or stale reports, which the worker can forget.
    Acknowledged(Vec<(Token, Token)>),
    /// Requests an attempt's live output from `offset` on.
    Follow {
        token: Token,
        offset: u64,
        /// True if the reader applies backpressure to the handler (P7.9).
        attached: bool,
    },
    /// Ends a `Follow`, because no reader is left.
    Unfollow {
        token: Token,
        /// The same value as in the `Follow`.
        attached: bool,
    },
    /// The attached reader has consumed all output before `offset`.
    Taken { token: Token, offset: u64 },
    /// Answers journal writes.
    Written(Vec<JournalWritten>),
}

impl LeaderFrame {
    /// The approximate size of the frame in memory, in bytes.
    pub fn size_bytes(&self) -> usize {
        const OVERHEAD: usize = 128;
        OVERHEAD
            + match self {
                Self::Open(attempts) => {
                    attempts.iter().map(|it| 2 * OVERHEAD + it.size_bytes()).sum()
                }
                Self::Welcome { extends, .. } | Self::Renewed { extends, .. } => {
                    size_of_val(&**extends)
                }
                Self::Acknowledged(ranges) => size_of_val(&**ranges),
                Self::Written(answers) => answers.iter().map(JournalWritten::size_bytes).sum(),
                Self::NotLeader { .. }
                | Self::Refused { .. }
                | Self::Dismiss
                | Self::Stop { .. }
                | Self::Follow { .. }
                | Self::Unfollow { .. }
                | Self::Taken { .. } => 0,
            }
    }
}

/// An attempt that the leader assigns to a worker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assignment {
    /// The fencing token, which is also the execution id.
    pub token: Token,
    pub task_id: Box<str>,
    pub task_name: Box<str>,
    pub run: RunNumber,
    /// The attempt number within the run, starting at 1.
    pub attempt: u16,
    /// The task type, which selects the handler.
    pub kind: Box<str>,
    pub payload: Bytes,
    /// The fire time, or the time at which the run was requested.
    pub scheduled_for: Timestamp,
    /// The time from which calendars have moved the run.
    pub moved_from: Option<Timestamp>,
    /// The handler's time limit, measured by the worker's clock.
    pub run_timeout_ms: u64,
    /// The step's name. Empty unless the task is a workflow.
    pub step: Box<str>,
    /// The results of the run's dependencies as JSON (see `worker.proto`). May be empty.
    pub upstreams: Bytes,
    /// The checkpoint that an earlier attempt of the run saved. May be empty.
    pub saved: Bytes,
    /// The IANA time zone of the task's cron schedule; empty if it has none.
    pub timezone: Box<str>,
    /// The task's queue without its namespace; empty for the default queue.
    pub queue: Box<str>,
    /// The task's tags, ascending by name. A step has those of its workflow.
    pub tags: Vec<(Box<str>, Box<str>)>,
    /// The trace context of the submit. A step has that of its workflow.
    pub trace: TraceContext,
    /// The run's journal. `None` unless the task is durable.
    pub journal: Option<Vec<JournalEntry>>,
    /// The cluster stores the classes of this attempt's errors.
    pub stores_error_class: bool,
    /// An earlier attempt of the run may have done its work, although it reported no result.
    pub follows_unknown_outcome: bool,
    /// Interrupting this attempt fails the run.
    pub at_most_once: bool,
    /// The run number in the idempotency keys of steps, if it is not `run`. Only with a journal.
    pub key_run: Option<RunNumber>,
    /// A write can have entries before the start of a step. Only with a journal, from level 5.
    pub accepts_held_entries: bool,
}

impl Assignment {
    /// The total size in bytes of the fields that can be large.
    pub fn size_bytes(&self) -> usize {
        let tags: usize = self.tags.iter().map(|(name, value)| name.len() + value.len()).sum();
        self.payload.len()
            + self.upstreams.len()
            + self.saved.len()
            + tags
            + self.journal.iter().flatten().map(JournalEntry::size_bytes).sum::<usize>()
            + self.trace.as_stored().len()
    }

    /// The name of the task's queue, without its namespace.
    pub fn queue_name(&self) -> &str {
        if self.queue.is_empty() { defaults::QUEUE } else { &self.queue }
    }
}
