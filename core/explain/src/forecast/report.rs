//! The output of a forecast: the figures of one trial, its events and its errors.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use dtask_core::api::Rejection;
use dtask_core::state::view::{RunView, WaitCode};
use dtask_core::time::Timestamp;

/// The figures of one simulation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Trial {
    pub from: Timestamp,
    /// The exclusive end of the window.
    pub until: Timestamp,
    /// The figures for each key of the [`Model`](super::Model). Notifications have none.
    pub tasks: BTreeMap<Box<str>, TaskFigures>,
    /// The queues in which a run waited or ran.
    pub queues: BTreeMap<Box<str>, QueueFigures>,
    /// The slots in use in the whole cluster.
    pub slots: Series,
    /// The runs that were due in the window.
    pub runs: u64,
    /// The attempts that workers ran in the window.
    pub attempts: u64,
}

/// What happened to the runs of a schedule, a step or a group of one-off tasks.
///
/// A run's *wait* lasts from its due time to its first attempt, and includes jitter. A run that
/// fails or is cancelled without starting, or is still waiting at the end, counts with its whole
/// wait. A skipped run has none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TaskFigures {
    /// All runs, including skipped and unfinished ones.
    pub runs: u64,
    /// The fire times that a calendar closes. They count neither as runs nor as skipped.
    pub closed: u64,
    pub started: u64,
    pub succeeded: u64,
    pub failed: u64,
    pub cancelled: u64,
    /// The number of skipped runs for each reason.
    pub skipped: BTreeMap<Box<str>, u64>,
    /// The runs that had not started when the overtime ended. They are late by an unknown amount.
    pub unstarted: u64,
    /// The runs that had started and not finished when the overtime ended.
    pub unfinished: u64,
    /// The attempts that had no samples, and were assumed to take a minute.
    pub assumed: u64,
    pub total_wait: Duration,
    /// The longest wait, or `None` if no run waited.
    pub latest: Option<Lateness>,
    /// Since when the schedule is paused, if a pause in the backup or its failures paused it.
    pub paused_at: Option<Timestamp>,
}

/// The wait of one run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lateness {
    pub wait: Duration,
    pub due: Timestamp,
    /// The reason that lasted longest. `None` if the whole wait was before the backup.
    pub cause: Option<WaitCode>,
}

/// The load of a queue over time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueFigures {
    /// The worker slots that its attempts use.
    pub slots: Series,
    /// The runs that wait for a worker or for their concurrency key.
    pub depth: Series,
}

/// The highest value in each of [`Options::buckets`](super::Options) equal parts of the window.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Series(pub Vec<u64>);

impl Series {
    /// The highest value in the window.
    pub fn peak(&self) -> u64 {
        self.0.iter().copied().max().unwrap_or(0)
    }
}

/// A report from a trial in progress.
#[derive(Clone, Copy, Debug)]
pub enum Event<'a> {
    /// The simulation has reached `at`. This comes after every few thousand runs.
    Progress { at: Timestamp, runs: u64 },
    /// A run has finished. The id of an arrival is `@` and a number: at first, its index.
    Finished { task: &'a str, run: &'a RunView },
}

/// Why a trial has no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForecastError {
    #[error("the forecast exceeds the limit of {max} runs or attempts at {at}")]
    TooManyRuns { max: u64, at: Timestamp },
    /// `subject` is a task id or a queue.
    #[error("the cluster would refuse {subject:?}: {}", describe(why))]
    Refused { subject: Box<str>, why: Rejection },
    #[error("the cluster would refuse worker {name:?}: {reason}")]
    Worker { name: Box<str>, reason: Box<str> },
    #[error("an arrival names template {index}, but the model has {templates} templates")]
    UnknownTemplate { index: usize, templates: usize },
    #[error(
        "{schedules} schedules in the backup use a time zone that this version does not know; \
         upgrade DTask"
    )]
    UnknownZone { schedules: u64 },
    #[error(
        "the simulated cluster makes no progress at {at}, probably because it is full; forecast a \
         shorter period"
    )]
    Stalled { at: Timestamp },
}

fn describe(why: &Rejection) -> String {
    match why {
        Rejection::Full { what, .. } => format!("{what}"),
        Rejection::Invalid { field, detail } => format!("{field}: {detail}"),
        Rejection::IdConflict { .. } => "a different task has the same id".into(),
        Rejection::Begun => "the task has already started, so it cannot be changed".into(),
        Rejection::UpstreamUnknown => "its upstream task is not part of the forecast".into(),
        other => format!("{other:?}"),
    }
}
