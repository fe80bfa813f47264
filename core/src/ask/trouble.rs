//! What is wrong with tasks, as the leader sees it.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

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
    pub tasks: Vec<Box<str>>,
}
