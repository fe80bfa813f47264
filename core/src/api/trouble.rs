//! Troubles: problems with tasks that the leader reports to operators.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use crate::spec::Rate;
use crate::state::State;
use crate::state::view::WaitCode;
use crate::time::Timestamp;

/// The category of a [`Trouble`], ordered from most to least severe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TroubleKind {
    /// Schedules whose latest runs failed, or one-off tasks of one queue and type that fail.
    Failing,
    /// Compensations that have failed, and have neither succeeded in a retry nor been deleted.
    CompensationFailed,
    /// Durable runs whose code does not match their journals.
    JournalDiverged,
    /// Runs that have waited too long although a suitable worker exists.
    Late,
    NoWorker,
    /// Schedules that were still running at their next fire time.
    Overrunning,
    /// Schedules that skip several fire times in a row, or that missed their latest one.
    Skipping,
    /// Schedules with a calendar whose dates run out, or that does not exist.
    Calendar,
    /// Durable runs whose journals are half full, or that have waited very often outside a loop.
    LongJournal,
    /// Tasks, queues or a cluster that have been paused for so long that they may be forgotten.
    Paused,
}

/// Tells apart the troubles of a [`TroubleKind`] that has several causes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TroubleCause {
    /// One-off tasks of one queue and type fail.
    OneOffTasks,
    /// The latest fire time was missed.
    MissedFire,
    /// Fire times have moved ahead of a closure that was then removed.
    MovedAhead,
    /// Why no worker starts the runs. It is `NoWorkerForType` or `NoWorkerForLabels`.
    Shortage(WaitCode),
    ConcurrencyLimit(u32),
    RateLimit(Rate),
    SilentWorker(Box<str>),
    /// The free slots are kept for the task with this id.
    Reserved(Box<str>),
    BusyWorkers,
}

/// A problem that affects one or more tasks and needs an operator's attention.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trouble {
    pub kind: TroubleKind,
    /// `None` for the usual cause of the kind.
    pub cause: Option<TroubleCause>,
    pub since: Timestamp,
    /// The number of affected tasks or waiting runs.
    pub count: u64,
    pub summary: String,
    pub advice: String,
    /// The first line of the latest error, for failures and divergences.
    pub error: String,
    /// A sample of the affected tasks.
    pub tasks: Vec<AffectedTask>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AffectedTask {
    pub id: Box<str>,
    /// The display name, which defaults to the id.
    pub name: Box<str>,
    pub kind: Box<str>,
    pub queue: Box<str>,
    pub since: Timestamp,
}

impl AffectedTask {
    /// Describes a task that is in memory. Any other task has only its id.
    pub fn find(state: &State, id: &str, since: Timestamp) -> Self {
        let task = state.find(id).and_then(|task| state.task_summary(task));
        let (name, kind, queue) =
            task.map_or(("", "", ""), |it| (it.name, &it.profile.kind, &it.profile.queue));
        Self { id: id.into(), name: name.into(), kind: kind.into(), queue: queue.into(), since }
    }
}
