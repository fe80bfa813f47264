//! The warnings of a restore: cases that the rows cannot settle, and that an operator should check.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use core::fmt::Display;

use crate::id::RunNumber;

/// One warning. Code decides by `kind` and `task`, because `line` is worded for people.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreWarning {
    pub kind: WarningKind,
    /// The id of the task that it is about, if any.
    pub task: Option<Box<str>>,
    pub line: String,
}

/// What a restore has done, or could not know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WarningKind {
    /// History lacks changes after the backup, so work can run again.
    ChangesLost,
    /// An audited action after the backup was not repeated.
    ActionLost,
    /// An access token was revoked, because its secret may be outdated.
    TokenRevoked,
    /// Schedules name a calendar that the backup lacks.
    CalendarMissing,
    /// A retention was turned off, because its period may be outdated.
    RetentionOff,
    /// The task was paused, because its rows are missing or contradict each other.
    Paused,
    /// The schedule has finished, so no pause can hold it. Each of its doubts gets a warning.
    Finished,
    RunMayHaveFinished(RunNumber),
    /// History lacks runs of the schedule, or does not show which of them had its latest outcome.
    RunsUnknown,
    /// The schedule's earlier runs may count against `max_runs`.
    MaxRunsInDoubt,
    /// A backfill may have been in progress.
    BackfillInDoubt,
    BackfillStopped,
    /// The run cannot be continued.
    RunDropped(RunNumber),
    RunCancelled(RunNumber),
    /// The workflow's run may repeat steps whose rows have expired.
    StepsMayRepeat(RunNumber),
    /// The task waits for the next run of an upstream task, although one has finished.
    UpstreamRunMissed,
    /// The upstream task with this id is unknown, and counts as cancelled.
    UpstreamMissing(Box<str>),
    /// A run's journal changed after the backup. Its task was paused, or else the run was cancelled.
    JournalChanged {
        is_paused: bool,
        has_lost_child: bool,
    },
    CompensationsDropped,
    /// Compensations count as failed, because their outcome is unknown.
    CompensationsLost,
    /// Children or compensations were cancelled, because no run waits for them.
    OrphansCancelled,
}

impl WarningKind {
    pub(super) fn about_cluster(self, line: impl Into<String>) -> RestoreWarning {
        RestoreWarning { kind: self, task: None, line: line.into() }
    }

    pub(super) fn about_task(self, id: &str, what: impl Display) -> RestoreWarning {
        RestoreWarning { kind: self, task: Some(id.into()), line: format!("task {id}: {what}") }
    }
}
