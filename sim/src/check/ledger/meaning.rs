//! What the ledger tells others of each command.

use dtask_core::id::Token;
use dtask_core::spec::AttemptOutcome;
use dtask_core::state::view::WaitCode;

/// What became of the earlier tasks of a new task's id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum After {
    /// None was deleted within the hour.
    Nothing,
    /// One was: the id was free.
    Deletion,
    /// One was, this very task, and the submit was marked as a re-send: nothing should be made.
    OwnDeletion,
}

/// What one command meant, for probes and for the checkers of other files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Meaning {
    /// Nothing that others care about.
    Nothing,
    /// A task was accepted.
    Created {
        /// Its serial.
        serial: u64,
        /// Its first attempt opened at once.
        opened: bool,
        /// What a deletion within the hour has to do with it.
        after: After,
    },
    /// An attempt ended.
    Closed {
        /// Which.
        token: Token,
        /// How.
        outcome: AttemptOutcome,
        /// Another follows.
        retried: bool,
    },
    /// A fire time was skipped, since the cluster went on without what it had missed.
    SkippedAhead,
    /// A task was rightly said to wait for this.
    Waits(WaitCode),
    /// A fire time was taken.
    Fired {
        /// Its run was skipped.
        skipped: bool,
    },
    /// A fire time of the past was made up for.
    Backfilled,
    /// A run was made by hand, or begins by hand.
    Triggered,
    /// A task that had ended got a further run.
    Rerun {
        /// Its body had left memory.
        from_history: bool,
    },
    /// What history told was older than the log.
    StaleRow,
    /// A waiting task was cancelled.
    CancelledWaiting,
    /// A running attempt was asked to stop.
    CancelledRunning,
    /// A cancel came after the end.
    CancelTooLate,
    /// A report of a token that is not open was refused.
    StaleReport,
    /// A repeat was recognised.
    Repeated,
    /// So was one of a submit whose task has another spec since.
    RepeatedAfterEdit,
    /// A cancelled schedule fires again.
    Revived,
    /// A task was given another spec.
    Edited {
        /// One of its runs had begun, and goes on.
        running: bool,
        /// One stood in line, or was held.
        in_line: bool,
        /// A fire time had come, and was not taken.
        due: bool,
    },
    /// An edit came after another one of the same revision.
    EditOvertaken,
    /// A task goes on.
    Resumed {
        /// Fire times had passed.
        missed: bool,
        /// The wait before a run's next attempt had ended.
        retried: bool,
    },
    /// What was to start met a pause.
    PauseMet,
    /// A run started in a queue whose limits let no more start at that moment, or soon.
    LimitMet,
    /// A request id came again, and changed nothing.
    RequestRepeated,
    /// A request id came again, for something else.
    RequestReused,
    /// Another spec under a known id was refused.
    Conflict,
    /// A task was deleted.
    Deleted {
        /// Its serial.
        serial: u64,
    },
    /// A re-send was told that its task was deleted.
    DeletedSince,
    /// A caller's pass did not reach so far, or was taken back on the way.
    Forbidden,
    /// Somebody is told of an event.
    Notified,
    /// A default notification was created.
    NotifiedByDefault,
    /// A run failed by its `queue_timeout` or its `deadline`.
    TimeRanOut,
    /// A task ended without running, by those that it comes after.
    UpstreamEnded,
    /// A worker got its step of a broadcast.
    Broadcast,
    /// A run with steps has ended after a stop.
    StepsStopped,
    /// A step became a task.
    StepBegan {
        /// It comes after several.
        joins: bool,
        /// It is a clean-up.
        cleans: bool,
    },
    /// Changes left memory unstored.
    Dropped,
    /// Changes may leave memory, since the database holds them.
    Stored {
        /// Which life of the database.
        epoch: u64,
        /// The last of them.
        through: u64,
    },
}
