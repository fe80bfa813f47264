//! The facts that the summary of an answer states.

use alloc::boxed::Box;
use core::time::Duration;

use dtask_core::id::RunNumber;
use dtask_core::spec::RecurrenceRule;
use dtask_core::state::view::WaitCode;
use dtask_core::time::Timestamp;

use super::Subtask;

/// What a summary says beyond the answer's finding and run, for code that needs to know it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outline {
    /// The run is about a fire time that was skipped together with its own.
    pub skipped_with: Option<Timestamp>,
    pub start: Option<Start>,
    /// Present unless the run is running or has certainly finished.
    pub pending: Option<Pending>,
    pub blocker: Option<Blocker>,
    /// The step or child that waited longest for one cause.
    pub slowest: Option<Subtask>,
    pub parent: Option<Parent>,
    /// The run is the latest one of a schedule that is paused or has ended.
    pub is_idle: bool,
    /// The rule that had no fire time in the minute.
    pub rule: Option<RecurrenceRule>,
    /// The run of that rule's last earlier fire time.
    pub previous_run: Option<RunNumber>,
    /// The fire time for which history has no run.
    pub missing_fire: Option<Timestamp>,
}

/// When a run's first attempt started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// The run had no due time.
    At(Timestamp),
    Early,
    OnTime,
    Late(Duration),
}

/// The state of a run whose row is unfinished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pending {
    /// A gap in history may hide its end.
    MayHaveEnded,
    NotDue,
    Waiting(Option<WaitCode>),
}

/// The unfinished run because of which the overlap policy skipped this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Blocker {
    pub run: RunNumber,
    /// How long its only attempt ran, or has run so far.
    pub took: Option<Duration>,
    pub has_finished: bool,
    /// The schedule's interval, to compare `took` with.
    pub period_ms: Option<u64>,
}

/// The durable run that created a child or a compensation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parent {
    pub task: Box<str>,
    pub run: RunNumber,
    /// What the created task is to that run.
    pub role: Subtask,
}
