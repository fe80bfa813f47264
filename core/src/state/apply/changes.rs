//! What applying entries produced.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::id::{InstanceId, RecordRef, RunNumber, Token};
use crate::member::Levels;
use crate::spec::StopWhy;
use crate::state::apply::Applied;
use crate::state::view::TaskStatus;

/// Why an entry could not be applied. The node halts (P5.1, P15.1).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// Another program wrote it.
    #[error(
        "log entry {index} has frame version {version}, which this version does not support; \
         start the version of DTask that wrote it"
    )]
    Frame {
        /// The entry.
        index: u64,
        /// Its frame's version.
        version: u8,
    },
    /// It needs a newer program.
    #[error(
        "log entry {index} needs feature level {needed}, but this version supports {known}; start \
         DTask {release} or newer"
    )]
    Level {
        /// The entry.
        index: u64,
        /// What it needs.
        needed: u32,
        /// What this program knows.
        known: Levels,
        /// The first release that knows what it needs.
        release: Box<str>,
    },
}

/// What applying entries produced, in order. The caller clears it between entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// One answer for each command of the entry, in order.
    pub answers: Vec<Applied>,
    /// Attempts that opened.
    pub opened: Vec<(Token, RecordRef, InstanceId)>,
    /// Running attempts that must be told to stop.
    pub stops: Vec<(Token, InstanceId, StopWhy)>,
    /// Attempts that ended; their slots are free.
    pub closed: Vec<(Token, InstanceId)>,
    /// Runs and recurring tasks that became terminal.
    pub finished: Vec<Finished>,
    /// Tasks that nobody submitted: steps and notifications.
    pub made: Vec<RecordRef>,
    /// How often a run was told of an end that it waited for.
    pub told: usize,
    /// Doors let others in than before.
    pub passes: bool,
}

impl Changes {
    /// Empties every list and keeps the allocations.
    pub fn clear(&mut self) {
        self.answers.clear();
        self.opened.clear();
        self.stops.clear();
        self.closed.clear();
        self.finished.clear();
        self.made.clear();
        self.told = 0;
        self.passes = false;
    }
}

/// A run, or a whole recurring task, that became terminal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Finished {
    /// The record that became terminal.
    pub target: RecordRef,
    /// Its task: itself, or the parent of a child run.
    pub task: RecordRef,
    /// Which run of that task; the latest one when the recurring task itself ended.
    pub run: RunNumber,
    /// How.
    pub status: TaskStatus,
}
