//! What is wrong with tasks, as the leader sees it.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use crate::state::State;
use crate::time::Timestamp;

/// What kind of trouble it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TroubleKind {
    /// Schedules whose latest runs failed, or one-off tasks of one queue and type that fail.
    Failing,
    /// Runs that wait for a worker although some could run them.
    Late,
    /// Runs that nobody can run.
    NoWorker,
    /// Schedules whose next fire time came while they ran.
    Overrunning,
    /// Schedules that skip one fire time after the other, or that missed their latest one.
    Skipping,
    /// What somebody has paused and perhaps forgotten.
    Paused,
}

/// Something that a person should look at.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trouble {
    /// What kind.
    pub kind: TroubleKind,
    /// Since when.
    pub since: Timestamp,
    /// How many tasks, or waiting runs, it concerns.
    pub count: u64,
    /// What is wrong.
    pub summary: String,
    /// What to do about it.
    pub advice: String,
    /// The first line of the latest error, for [`TroubleKind::Failing`].
    pub error: String,
    /// Some of the tasks.
    pub tasks: Vec<AffectedTask>,
}

/// One of the tasks that a trouble affects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AffectedTask {
    /// The task's id.
    pub id: Box<str>,
    /// The display name, which defaults to the id.
    pub name: Box<str>,
    /// The type.
    pub kind: Box<str>,
    /// The queue.
    pub queue: Box<str>,
    /// When the trouble began for this task.
    pub since: Timestamp,
}

impl AffectedTask {
    /// Describes a task that is in memory. Any other task has only its id.
    pub fn find(state: &State, id: &str, since: Timestamp) -> Self {
        let task = state.find(id).and_then(|task| state.task_glance(task));
        let (name, kind, queue) =
            task.map_or(("", "", ""), |it| (it.name, &it.profile.kind, &it.profile.queue));
        Self { id: id.into(), name: name.into(), kind: kind.into(), queue: queue.into(), since }
    }
}
