//! The result of applying a command. The leader matches results to pending requests by term, index
//! and position in the entry.

use crate::id::{RecordRef, Token};

/// The result of one command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Applied {
    Created {
        task: RecordRef,
        /// The fencing token of the first attempt, if the same command started it.
        opened: Option<Token>,
    },
    /// The same id and spec were accepted before (P8.2).
    Repeated {
        /// The task's record, if it is still in memory.
        live: Option<RecordRef>,
    },
    /// Another task holds the submit's unique key (P8.8). `State::duplicate_of` names that task.
    Duplicate { answer: u64 },
    /// An attempt started with this fencing token.
    Opened { token: Token, target: RecordRef },
    Closed {
        target: RecordRef,
        token: Token,
        /// Whether the run gets another attempt.
        retried: bool,
    },
    /// A fire time or trigger was handled: its run exists, or was recorded as skipped.
    Fired {
        /// `None` if the run was skipped.
        run: Option<RecordRef>,
        /// The fencing token of the first attempt, if the same command started it.
        opened: Option<Token>,
    },
    /// A stop was recorded, and the worker must be told to stop this attempt.
    Stopping { target: RecordRef, token: Token },
    /// An event was accepted. It has settled a wait if `delivered`, and is buffered otherwise.
    EventSent { delivered: bool },
    /// The command succeeded and has no further result.
    Done,
    /// The command changed nothing.
    Refused(Refusal),
}

/// Why `apply` refused a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The id belongs to a task with a different spec, or the name to another access token.
    IdConflict,
    /// The request is a resend with an unknown id, and the dedup table has evicted ids within their
    /// window. The original request may have been applied (P8.2).
    Forgotten,
    /// Like [`Self::Forgotten`], but history can tell whether the submit was accepted. Level 2.
    Evicted,
    /// The request resends an accepted submit whose task has since been deleted (P8.2).
    Deleted,
    /// The record is not in memory, was deleted, or is another incarnation.
    NotFound,
    /// The fencing token does not belong to an open attempt (S12).
    StaleToken,
    /// The state changed after the command was planned, such as its revision, attempt or fire time.
    Stale,
    /// The task has already finished.
    Terminal,
    /// The command conflicts with an open attempt or an unfinished run.
    Running,
    UnknownInstance,
    NoSuchRun,
    /// The request id was used before for a different request (P8.3).
    RequestReused,
    /// The edit is based on an outdated revision of the spec.
    RevisionMismatch,
    /// A one-off task cannot be edited after it has started.
    AlreadyStarted,
    /// A pause or a limit keeps the run from starting.
    Paused,
    Backfilling,
    /// A trigger has a payload, but the task's only run is unfinished. Use an edit instead.
    OwnPayload,
    /// An edit changes the type or queue while a run with its own payload has not started.
    TypeOrQueueChanged,
    /// Unfinished runs already retain the maximum of payload bytes.
    RetainedPayloadsFull,
    /// An upstream task is not in memory, and the command does not carry its outcome.
    UpstreamUnknown,
    TooManyDependents,
    UpstreamsChanged,
    /// An edit changes the unique key, its duration or the type that it belongs to.
    UniqueKeyChanged,
    /// Another task holds the unique key: one that is unfinished for a rerun, or one that is being
    /// stopped for a submit.
    UniqueKeyHeld,
    /// The task that holds the unique key has another command. Level 5.
    UniqueKeyConflict,
    /// The cluster keeps the maximum number of keys for `unique_for`.
    UniqueKeysFull,
    /// The cluster keeps the rate limit state of the maximum number of concurrency keys.
    KeyRatesFull,
    /// The task is a workflow step, which is edited and rerun only with its workflow.
    IsStep,
    /// A schedule names a calendar that does not exist.
    UnknownCalendar,
    /// An unfinished schedule names the calendar that is to be deleted.
    CalendarInUse,
    /// The task has no journal.
    NotDurable,
    /// An event names no unfinished run.
    NoUnfinishedRun,
    /// An event names no run, and its task has several unfinished ones.
    SeveralRuns,
    /// The run is not waiting for an event that must not be buffered.
    NotWaiting,
    /// The run has buffered the maximum of events.
    EventsFull,
    /// The run has registered the maximum of compensations.
    UndosFull,
    /// A release names no registered compensation.
    UnknownUndo,
    /// The run's journal would exceed its limits.
    JournalFull,
    /// The journals of all runs have reached their memory limit.
    JournalsFull,
    /// The client's access token is revoked or expired, or its role or scope is insufficient.
    Forbidden,
    NamespaceFull,
    /// A limit in [`crate::limits`] is reached.
    Full,
    /// The command cannot be decoded, or its values are invalid.
    Malformed,
}
