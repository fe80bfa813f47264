//! The outputs and errors of applying a log entry.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::id::{InstanceId, RecordRef, RunNumber, Token};
use crate::member::FeatureLevels;
use crate::spec::StopReason;
use crate::state::outcome::Applied;
use crate::state::view::TaskStatus;

/// Why an entry could not be applied. The node halts (P5.1, P15.1).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    #[error(
        "log entry {index} has frame version {version}, which this version does not support; \
         start the version of DTask that wrote it"
    )]
    Frame { index: u64, version: u8 },
    #[error(
        "log entry {index} needs feature level {needed}, but this version supports {known}; start \
         DTask {release} or newer"
    )]
    Level {
        index: u64,
        needed: u32,
        known: FeatureLevels,
        /// The first release that supports `needed`.
        release: Box<str>,
    },
}

/// The events that applying an entry produced, in order. The caller clears it between entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// One result for each command of the entry.
    pub answers: Vec<Applied>,
    pub opened: Vec<(Token, RecordRef, InstanceId)>,
    /// Running attempts that must be told to stop.
    pub stops: Vec<(Token, InstanceId, StopReason)>,
    /// Attempts that finished, which frees their worker slots.
    pub closed: Vec<(Token, InstanceId)>,
    pub finished: Vec<Finished>,
    /// Tasks that the scheduler created: workflow steps, hooks and notifications.
    pub spawned: Vec<RecordRef>,
    /// How many dependencies were resolved. This counts against the entry's work limit.
    pub resolved_dependencies: usize,
    pub grants_changed: bool,
    pub calendars_changed: bool,
}

impl Changes {
    pub fn clear(&mut self) {
        self.answers.clear();
        self.opened.clear();
        self.stops.clear();
        self.closed.clear();
        self.finished.clear();
        self.spawned.clear();
        self.resolved_dependencies = 0;
        self.grants_changed = false;
        self.calendars_changed = false;
    }
}

/// A run, or a whole schedule, that has finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Finished {
    pub target: RecordRef,
    /// Where the run is at the end of the entry. That is `target`, unless a one-off task was run
    /// again in the same entry, which moves its first run to a child record.
    pub record: RecordRef,
    /// The record's task: the record itself, or the parent of a child run.
    pub task: RecordRef,
    /// The run's number. If the schedule itself finished, its latest run.
    pub run: RunNumber,
    pub status: TaskStatus,
}
