//! The inputs and effects of the worker state machine.

use alloc::boxed::Box;
use core::time::Duration;

use bytes::Bytes;

use crate::frame::{Assignment, LeaderFrame, Pipe, Progress, WorkerFrame};
use crate::id::{RunNumber, SessionId, Token};
use crate::spec::AttemptOutcome;
use crate::spec::durable::{JournalChanges, Suspension, WriteResult};
use crate::time::Instant;

/// Identifies one connection attempt, so that late events from an older connection are ignored. It
/// increases within a worker instance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub u64);

/// An input of the worker state machine. It is plain data, so a run can be replayed (P1.1).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// Time has passed. The first `Wake` starts connecting.
    Wake,
    /// The event-loop iteration ends, and pending messages are batched into frames (P1.2).
    Flush,
    Connected {
        connection: ConnectionId,
    },
    /// The connection failed or closed. This eventually follows every `Connect`, and is that
    /// connection's last input.
    Disconnected {
        connection: ConnectionId,
    },
    /// Bulk data is moving on the connection, so heartbeats and their replies may be waiting behind
    /// it. This keeps the session open, but never extends a lease (P7.4).
    Transferring {
        connection: ConnectionId,
    },
    Frame {
        connection: ConnectionId,
        frame: LeaderFrame,
    },
    /// An attempt's handler has started. The host can omit this if the handler finishes at once.
    Started {
        token: Token,
    },
    /// Buffer the handler's output for an attached reader (P7.9). This precedes its first output.
    Attached {
        token: Token,
    },
    Output {
        token: Token,
        pipe: Pipe,
        data: Bytes,
    },
    Progress {
        token: Token,
        progress: Progress,
    },
    /// The handler saved a checkpoint for the run's next attempt, replacing any earlier one.
    Saved {
        token: Token,
        data: Bytes,
    },
    /// A durable handler changes its journal, and waits for `Effect::Written`. That never comes if
    /// the attempt is stopped while the leader is unreachable.
    Write {
        token: Token,
        changes: JournalChanges,
    },
    /// The handler and everything that it started have exited. Sent once per `StartHandler`.
    Finished {
        token: Token,
        exit: HandlerExit,
    },
    /// Starts a graceful shutdown. The worker accepts no new attempts, and interrupts those still
    /// running after `within`. If this is repeated, the earlier deadline applies.
    Drain {
        within: Duration,
    },
}

/// How a handler finished, before the worker's own reasons for stopping it are considered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HandlerExit {
    pub succeeded: bool,
    /// Whether another attempt could succeed.
    pub retryable: bool,
    /// The process's exit code, negative for a signal.
    pub exit_code: Option<i32>,
    /// The handler's return value. An oversized one fails the attempt (P7.8), so the host needs to
    /// keep only one byte more than the limit.
    pub output: Bytes,
    /// The error message, or empty.
    pub error: Box<str>,
    /// The class of `error`, or empty if the handler has none.
    pub error_class: Box<str>,
    /// The handler asks to run again after this delay without using an attempt. Ignored on success.
    pub again_after: Option<Duration>,
    /// With a retryable failure: the minimum delay before the retry, which uses up an attempt.
    pub retry_after: Option<Duration>,
    /// `retry_after` replaces the task's backoff.
    pub retry_exactly: bool,
    /// The handler knows that its work took effect, for example from an HTTP 200. This result is
    /// reported even if the worker was stopping the handler, because a retry would repeat the work.
    pub conclusive: bool,
    /// The attempt of a durable run ends without having failed. Ignored on success.
    pub suspension: Option<Suspension>,
}

impl HandlerExit {
    pub fn success(output: Bytes) -> Self {
        Self { succeeded: true, output, ..Self::failure("", true) }
    }

    pub fn failure(error: impl Into<Box<str>>, retryable: bool) -> Self {
        Self {
            succeeded: false,
            retryable,
            exit_code: None,
            output: Bytes::new(),
            error: error.into(),
            again_after: None,
            retry_after: None,
            retry_exactly: false,
            error_class: Default::default(),
            conclusive: false,
            suspension: None,
        }
    }
}

/// An action that the worker asks its host to perform. Effects must be performed in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Connect to a server, and reply with `Connected` or `Disconnected`. Any earlier connection is
    /// already closed.
    Connect {
        connection: ConnectionId,
        /// The gRPC address, as `host:port`. The host resolves the name on every connect.
        server: Box<str>,
    },
    /// Close the connection and deliver no more of its frames. A late `Disconnected` is harmless.
    Disconnect {
        connection: ConnectionId,
    },
    Send {
        connection: ConnectionId,
        /// `None` only for `Hello`.
        session: Option<SessionId>,
        frame: WorkerFrame,
    },
    /// Arm the watchdog: no handler may outlive `until`, even if the worker hangs, unless a later
    /// effect moves the deadline (P7.4). This precedes the `StartHandler` that it covers.
    ArmWatchdog {
        until: Instant,
    },
    /// Run the handler, and reply with one `Input::Finished`.
    StartHandler(Box<Assignment>),
    /// Ask the handler to stop, or kill it and everything that it started.
    SignalHandler {
        token: Token,
        signal: HandlerSignal,
    },
    /// Flow control: a handler's writes block once their total [`write_cost`](super::write_cost)
    /// reaches this limit. Initially only an attached handler has one: `ATTACHED_HELD_MAX`.
    AllowOutput {
        token: Token,
        cost_limit: u64,
    },
    /// The handler's write has been committed or refused.
    Written {
        token: Token,
        result: WriteResult,
    },
    Log(WorkerEvent),
    /// The worker has shut down, and the process may exit. This is the last effect.
    Done(WorkerExit),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum HandlerSignal {
    /// SIGTERM, which lets the handler clean up.
    Term,
    /// SIGKILL to every process in the handler's session.
    Kill,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WorkerExit {
    /// The worker drained, and all its reports were acknowledged.
    Drained,
    /// The worker drained with some reports still unacknowledged. Their leases will expire.
    Unacknowledged { results: usize },
    /// The leader refused the session permanently.
    Refused { reason: Box<str> },
}

/// An event that the host logs and counts for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WorkerEvent {
    SessionStarted {
        server: Box<str>,
        session: SessionId,
    },
    /// The session ended, and the worker is looking for the leader again.
    SessionEnded {
        server: Box<str>,
        why: &'static str,
    },
    /// The worker stopped a handler because its lease could not be renewed in time (P7.4).
    Fenced {
        token: Token,
    },
    /// The worker stopped a handler because the leader refused to renew its lease.
    Aborted {
        token: Token,
    },
    /// The cluster asked the worker to drain and exit.
    Dismissed,
    /// An attempt was returned to the leader without being started.
    Declined {
        token: Token,
        why: &'static str,
    },
    /// An attempt failed, timed out or lost its lease, or it succeeded with an error text.
    Problem(Box<AttemptProblem>),
}

/// A finished attempt that the operator should know about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttemptProblem {
    pub token: Token,
    pub attempt: AttemptName,
    pub outcome: AttemptOutcome,
    pub error: Box<str>,
}

/// Identifies an attempt in the worker's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttemptName {
    pub task_id: Box<str>,
    pub kind: Box<str>,
    /// The step's name; empty for a task without steps.
    pub step: Box<str>,
    pub run: RunNumber,
    /// The attempt's number within the run, from 1.
    pub number: u16,
}
