//! The ledger's summary of each command, for probes and other checkers.

use dtask_core::id::Token;
use dtask_core::spec::AttemptOutcome;
use dtask_core::spec::durable::EntryKind;
use dtask_core::state::view::{TaskStatus, WaitCode};

use super::{FinalStatus, Holder};

/// Whether an earlier task with a new task's id was deleted within the deduplication window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PriorTask {
    NotDeleted,
    Deleted,
    /// The deleted task had the same spec and the submit is a marked resend, so it should create
    /// nothing.
    DeletedBeforeResend,
}

/// What the ledger observed in a command, or in what its entry did afterward.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LedgerEvent {
    Nothing,
    Created {
        serial: u64,
        /// Whether its first attempt opened in the same command.
        opened: bool,
        after: PriorTask,
    },
    /// An attempt was closed.
    Closed {
        token: Token,
        outcome: AttemptOutcome,
        retried: bool,
    },
    /// A fire time was skipped because the cluster was resumed without its missed fire times.
    SkippedAhead,
    /// A task's wait reason was checked.
    Waits(WaitCode),
    /// A fire time was consumed.
    Fired {
        skipped: bool,
    },
    /// A backfill created a run.
    Backfilled,
    /// A trigger created a run or brought one forward.
    Triggered,
    /// A finished task got another run.
    Rerun {
        from_history: bool,
    },
    /// A command carried a history row that was older than the log.
    StaleRow,
    /// A journal write was resent, or came after the end of its attempt.
    WriteRepeated,
    /// An event settled a wait.
    EventDelivered,
    /// A new wait took a buffered event.
    EarlyEventTaken,
    /// An event with `if_waiting` met no wait.
    EventNotAwaited,
    /// A candidate of this kind has won a race.
    RaceWon(EntryKind),
    /// A cancel or a deadline has met a success that waited for children.
    SuccessReplaced,
    CompensationFailed,
    /// A run has finished after its children and compensations.
    EndingFinished {
        run: u64,
        end: FinalStatus,
    },
    /// A retry has taken entries from the run `old`. `copy` is the hash of their encoding.
    JournalReused {
        run: u64,
        old: u64,
        copy: u64,
    },
    CancelledWaiting,
    CancelledRunning,
    CancelTooLate,
    /// A report for a closed attempt was refused.
    StaleReport,
    /// A submit was recognized as a repeat.
    Repeated,
    /// The same, for a task that was edited in between.
    RepeatedAfterEdit,
    /// A cancelled schedule was reactivated.
    Revived,
    Edited {
        /// Whether one of its runs was running.
        running: bool,
        /// Whether a run was due and had not begun.
        queued: bool,
        /// Whether a fire time was due.
        due: bool,
    },
    /// An edit was refused because another one had changed its revision.
    EditOvertaken,
    Resumed {
        /// Whether fire times had passed.
        missed: bool,
        /// Whether the pause had held a retry that was due.
        retried: bool,
    },
    /// A planned start or fire time was refused because of a pause.
    RefusedByPause,
    /// An attempt filled its queue's concurrency limit, or started under a rate limit.
    LimitReached,
    RequestRepeated,
    /// A request id was used again for a different request.
    RequestReused,
    /// A submit with a known id and another spec was refused.
    Conflict,
    Deleted {
        serial: u64,
    },
    /// A resend was told that its task was deleted.
    DeletedSince,
    /// The caller's access token did not cover the command, or was no longer valid.
    Forbidden,
    /// A hook was created for a run that finished with this status.
    Hooked {
        status: TaskStatus,
        has_attempt: bool,
    },
    /// A submit met the holder of its unique key.
    MetHolder(Holder),
    /// A finished task did not run again, because another one held its unique key.
    RerunMetHolder,
    Notified,
    NotifiedByDefault,
    /// A run failed by its `queue_timeout` or `deadline`.
    AlarmExpired,
    /// A task finished without running, because of its upstream tasks.
    FinishedByUpstream,
    /// A broadcast created its step for one worker.
    Broadcast,
    /// A workflow finished after a stop.
    StepsStopped,
    StepBegan {
        /// Whether it depends on several steps.
        joins: bool,
        /// Whether it runs only after a failure.
        is_cleanup: bool,
    },
    /// Changes left memory without being stored in history.
    Dropped,
    /// Changes can leave memory because the history database has them.
    Stored {
        epoch: u64,
        through: u64,
    },
}
