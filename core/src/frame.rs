//! What a worker and the leader say to each other over a session.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;

use crate::id::{InstanceId, NodeId, RunNumber, SessionId, Token};
use crate::limits;
use crate::spec::Trace;
use crate::spec::task::defaults;
use crate::spec::{AttemptOutcome, StopWhy};
use crate::time::Timestamp;

/// From the worker to the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WorkerFrame {
    /// The first frame of a session. Answered only after a ReadIndex round begun after its
    /// receipt (P7.3).
    Hello(Hello),
    /// Renews leases.
    Heartbeat {
        /// Rises by one with each heartbeat of a worker's life.
        seq: u64,
        /// Every attempt that the worker holds: running, fenced or declined and unacknowledged.
        tokens: Vec<Token>,
    },
    /// Handlers that have started (the worker's acknowledgement).
    Started(Vec<(Token, Timestamp)>),
    /// Attempts that have ended; kept by the worker until acknowledged (P7.2).
    Reports(Vec<Report>),
    /// Live output that a reader asked for.
    Output {
        /// Whose.
        token: Token,
        /// Where in the attempt's output this begins.
        offset: u64,
        /// What was written.
        data: Bytes,
        /// Nothing further will come.
        end: bool,
        /// For the reader that the output waits for.
        attached: Option<Kept>,
    },
    /// No new attempts, please: the worker is shutting down.
    Draining,
    /// What the next attempt of the run is to get; at most one in [`limits::SAVE_PERIOD`].
    Save {
        /// Whose.
        token: Token,
        /// At most [`limits::SAVED_BYTES_MAX`].
        data: Bytes,
    },
    /// How far handlers have come. Goes with heartbeats, and no further than the leader.
    Progress(Vec<(Token, Progress)>),
}

/// How far a handler has come, by its own word.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Progress {
    /// 0 to 100.
    pub percent: u8,
    /// For people.
    pub note: Box<str>,
}

impl Progress {
    /// Cuts both to their bounds.
    pub fn new(percent: u32, note: &str) -> Self {
        let note = &note[..note.floor_char_boundary(limits::NOTE_BYTES_MAX)];
        Self { percent: percent.min(100) as u8, note: note.into() }
    }
}

/// What is said of a piece that waits for its reader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kept {
    /// Where it was written.
    pub pipe: Pipe,
    /// The worker has everything from here on, and sends it again when asked.
    pub from: u64,
}

/// Where a handler writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pipe {
    /// Its results and what it has to say.
    Stdout,
    /// What it has to say about that.
    Stderr,
}

/// The introduction of a worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The worker's name; executions show it.
    pub name: Box<str>,
    /// This life of the process.
    pub instance: InstanceId,
    /// How many attempts it runs at once.
    pub slots: u32,
    /// Types that it can run.
    pub kinds: Vec<Box<str>>,
    /// Queues that it serves; empty means all.
    pub queues: Vec<Box<str>>,
    /// `k=v` labels, for people today.
    pub labels: Vec<Box<str>>,
    /// Every attempt that it holds; the leader re-sends those it should hold and does not.
    pub tokens: Vec<Token>,
    /// It takes no new attempts.
    pub draining: bool,
    /// How long its leases are to last; the same for all of its life.
    pub lease: Duration,
}

/// How an attempt ended, by the worker's word.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// Which attempt.
    pub token: Token,
    /// How.
    pub outcome: AttemptOutcome,
    /// When the handler started, by the worker's clock; `None` if it never did, or the time is unknown.
    pub started_at: Option<Timestamp>,
    /// When it ended, by the worker's clock.
    pub finished_at: Option<Timestamp>,
    /// The process's exit code, negative for a signal.
    pub exit_code: Option<i32>,
    /// False when another attempt is pointless.
    pub retryable: bool,
    /// The result.
    pub output: Bytes,
    /// What went wrong, for people.
    pub error: Box<str>,
    /// What is kept of the live output ([`tail`](crate::tail)).
    pub tail: Bytes,
    /// With `Interrupted` alone: the handler asks to be run again after so long.
    pub again_after_ms: Option<u64>,
    /// The last that the handler saved; `None` leaves the run what it has.
    pub saved: Option<Bytes>,
    /// With `Failed` alone: the shortest wait before the retry.
    pub retry_after_ms: Option<u64>,
    /// The worker knows that it never invoked the handler.
    pub not_started: bool,
}

impl Report {
    /// Cuts the report to the bounds of `limits.rs`. A result that is too large makes the attempt
    /// fail for good; the tail is kept (P7.8).
    pub fn bound(&mut self) {
        if self.output.len() > limits::RESULT_BYTES_MAX {
            self.outcome = AttemptOutcome::Failed;
            self.retryable = false;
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
            self.retryable = false;
            self.error = alloc::format!(
                "SAVED_TOO_LARGE: the saved data exceeds {} bytes; store it elsewhere and save a \
                 reference to it",
                limits::SAVED_BYTES_MAX
            )
            .into();
        }
        let asked = self.again_after_ms.filter(|_| self.outcome == AttemptOutcome::Interrupted);
        if self.outcome == AttemptOutcome::Interrupted {
            // It costs no attempt, and so could fill history with results that nobody is given.
            self.output = Bytes::new();
        }
        self.again_after_ms = asked.map(|ms| ms.min(limits::DURATION_MS_MAX));
        let asked = self.retry_after_ms.filter(|_| self.outcome == AttemptOutcome::Failed);
        self.retry_after_ms = asked.map(|ms| ms.min(limits::DURATION_MS_MAX));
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

/// From the leader to the worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaderFrame {
    /// The session is accepted.
    Welcome {
        /// Every later frame of the session belongs to it.
        session: SessionId,
        /// How long a lease lasts, in milliseconds.
        lease_ttl_ms: u64,
        /// How often to renew, in milliseconds.
        heartbeat_ms: u64,
        /// Of the tokens in the Hello: those that are still the worker's; the others are to be
        /// aborted (their reports, if any, are acknowledged).
        extends: Vec<Token>,
    },
    /// This node does not lead.
    NotLeader {
        /// The leader's gRPC address, if it is known.
        leader: Option<(NodeId, Box<str>)>,
    },
    /// The session is refused for good (a name or type out of bounds, …).
    Refused {
        /// For people.
        reason: Box<str>,
    },
    /// Attempts to run.
    Open(Vec<Assignment>),
    /// The answer to a heartbeat: a confirmed leader extends these leases (P7.3).
    Renewed {
        /// The heartbeat's number.
        seq: u64,
        /// Leases that now last a full TTL from the heartbeat's sending; any token of the
        /// heartbeat that is missing here is not extended, and its handler is to be aborted.
        extends: Vec<Token>,
    },
    /// Take nothing new, finish what runs, and end: somebody wants the machine. Only after a Welcome.
    Dismiss,
    /// Stop an attempt; remembered also for a token not seen yet (P7.6).
    Stop {
        /// Which.
        token: Token,
        /// Why: decides the outcome that the worker reports.
        why: StopWhy,
    },
    /// Reports whose closing is committed (or that were stale): the worker forgets them. Ranges
    /// of tokens, both ends included.
    Acknowledged(Vec<(Token, Token)>),
    /// Send live output of an attempt from `offset` on.
    Follow {
        /// Which.
        token: Token,
        /// Where to begin.
        offset: u64,
        /// The output waits for this reader (P7.9).
        attached: bool,
    },
    /// No reader is left.
    Unfollow {
        /// Which.
        token: Token,
        /// As in the `Follow`.
        attached: bool,
    },
    /// The attached reader has everything before `offset`.
    Taken {
        /// Which.
        token: Token,
        /// How far it has come.
        offset: u64,
    },
}

impl LeaderFrame {
    /// About what it takes of memory.
    pub fn weight(&self) -> usize {
        const REST: usize = 128;
        REST + match self {
            Self::Open(attempts) => attempts.iter().map(|it| 2 * REST + it.weight()).sum(),
            Self::Welcome { extends, .. } | Self::Renewed { extends, .. } => {
                size_of_val(&**extends)
            }
            Self::Acknowledged(ranges) => size_of_val(&**ranges),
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

/// An attempt for a worker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assignment {
    /// The fencing token; also the execution's id.
    pub token: Token,
    /// The task's id.
    pub task_id: Box<str>,
    /// The task's display name.
    pub task_name: Box<str>,
    /// Which run of the task.
    pub run: RunNumber,
    /// Which attempt of the run, from 1.
    pub attempt: u16,
    /// The handler's name.
    pub kind: Box<str>,
    /// For the handler.
    pub payload: Bytes,
    /// The fire time, or when the run was asked for.
    pub scheduled_for: Timestamp,
    /// How long the handler may run, in milliseconds, by the worker's clock.
    pub run_timeout_ms: u64,
    /// The step's name; empty unless the task is made of steps.
    pub step: Box<str>,
    /// How those ended that it waited for, as the JSON that `worker.proto` describes; or empty.
    pub upstreams: Bytes,
    /// What an earlier attempt of the run saved; or empty.
    pub saved: Bytes,
    /// The IANA time zone of the task's cron schedule; empty if it has none.
    pub timezone: Box<str>,
    /// The task's queue without its namespace; empty for the default queue.
    pub queue: Box<str>,
    /// The task's tags, ascending by name. A step has those of its workflow.
    pub tags: Vec<(Box<str>, Box<str>)>,
    /// The trace context of the submit. A step has that of its workflow.
    pub trace: Trace,
}

impl Assignment {
    /// The bytes of what may be large.
    pub fn weight(&self) -> usize {
        let tags: usize = self.tags.iter().map(|(name, value)| name.len() + value.len()).sum();
        self.payload.len()
            + self.upstreams.len()
            + self.saved.len()
            + tags
            + self.trace.as_stored().len()
    }

    /// The name of the task's queue, without its namespace.
    pub fn queue_name(&self) -> &str {
        if self.queue.is_empty() { defaults::QUEUE } else { &self.queue }
    }
}
