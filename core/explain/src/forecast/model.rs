//! The input of a forecast: tasks, queues, workers, and how long attempts take.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use dtask_core::spec::NewTask;
use dtask_core::spec::calendars::Calendars;
use dtask_core::state::{LimitsPatch, State};
use dtask_core::time::Timestamp;

/// The most runs, and likewise attempts, that a forecast should simulate: some minutes of CPU time.
pub const RUNS_MAX: u64 = 50_000_000;

/// A cluster's workload and capacity.
///
/// Durations and results are listed by *key*. That is the id of a task or template, `ID~STEP` for
/// a step, or `*TYPE` for the one-off tasks in a backup that the model does not name.
#[derive(Clone, Debug, Default)]
pub struct Model {
    /// Tasks to create, or to update if the backup has them. An upstream task must come first.
    pub tasks: Vec<ModelTask>,
    /// The ids of tasks to delete from the backup.
    pub removed: Vec<Box<str>>,
    /// Calendars to create, or to replace if the backup has them.
    pub calendars: Calendars,
    pub queues: Vec<ModelQueue>,
    pub workers: Vec<ModelWorker>,
    /// The definitions that arrivals share, without upstream tasks. Their ids need not be unique.
    pub templates: Vec<NewTask>,
    /// One-off tasks, in any order.
    pub arrivals: Vec<Arrival>,
    /// If set, each arrival also comes any multiple of this period earlier and later.
    pub arrivals_repeat: Option<Duration>,
    /// The samples from which each attempt draws. A step without samples uses those of its task.
    pub durations: BTreeMap<Box<str>, Vec<Sample>>,
    /// The known attempts of runs by fire time, which replace the draws. The fire time of a step
    /// is that of its workflow.
    pub actual: BTreeMap<Box<str>, BTreeMap<Timestamp, Vec<Sample>>>,
    /// Scales every duration. 1,500 makes attempts take 50% longer.
    pub slowdown_permille: Option<u32>,
}

/// A schedule, or a one-off task that is submitted when the forecast starts.
#[derive(Clone, Debug)]
pub struct ModelTask {
    pub task: NewTask,
    pub paused: bool,
}

/// The settings of a queue. The empty name is the whole cluster, which has no limits.
#[derive(Clone, Debug, Default)]
pub struct ModelQueue {
    pub name: Box<str>,
    pub paused: bool,
    pub limits: LimitsPatch,
}

/// A worker that stays connected throughout the forecast.
#[derive(Clone, Debug, Default)]
pub struct ModelWorker {
    pub name: Box<str>,
    pub slots: u32,
    /// The task types that it runs.
    pub kinds: Vec<Box<str>>,
    /// The queues that it serves. Empty means all.
    pub queues: Vec<Box<str>>,
    /// Labels in the form `key=value`.
    pub labels: Vec<Box<str>>,
}

/// A one-off task that is submitted during the forecast. Its results count under its template.
#[derive(Clone, Debug, Default)]
pub struct Arrival {
    /// When the task is due.
    pub at: Timestamp,
    /// An index into [`Model::templates`].
    pub template: usize,
    /// The concurrency key, or empty for that of the template.
    pub key: Box<str>,
    /// Its own attempts, in order. Any further attempt draws from the template's samples, or
    /// repeats the last of these if there are none.
    pub attempts: Vec<Sample>,
}

/// How long an attempt takes and how it ends, unless a timeout or a stop comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sample {
    pub duration: Duration,
    pub outcome: Outcome,
}

impl Sample {
    /// The attempt of a task without samples.
    pub const ASSUMED: Self =
        Self { duration: Duration::from_secs(60), outcome: Outcome::Succeeded };
}

/// How a handler ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Succeeded,
    /// The retry policy applies.
    Failed,
    FailedPermanently,
    TimedOut,
}

/// The state in which a forecast starts.
#[derive(Debug)]
pub enum Start {
    /// An empty cluster at this time.
    Idle(Timestamp),
    /// The state of a backup, at its own time.
    Backup(Box<State>),
}

/// The settings of one trial.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Selects the durations and the jitter.
    pub seed: u64,
    /// The length of the window in which runs are counted.
    pub span: Duration,
    /// How long the simulation may continue after the window, so that counted runs can end.
    pub overtime: Duration,
    /// The number of values in each [`Series`](super::Series).
    pub buckets: usize,
    /// The most runs, and likewise attempts, to simulate.
    pub runs_max: u64,
}
