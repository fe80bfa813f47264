//! Debounce in the reference model.

use alloc::vec::Vec;

use super::{ModelPhase, ReferenceModel};
use crate::id::Token;
use crate::spec::Debounce;
use crate::state::view::TaskStatus;
use crate::state::{Create, Start};
use crate::time::Timestamp;

/// The maximum delay of a burst, in milliseconds.
const POSTPONE_MAX: u64 = 40_000;
/// The debounce policy of each of the entry's profiles.
pub(in crate::state::tests) const DEBOUNCES: [Option<Debounce>; 4] =
    [None, None, None, Some(Debounce::BufferLatest { postpone_max_ms: Some(POSTPONE_MAX) })];

/// The debounce state of a task.
#[derive(Clone, Copy, Debug)]
pub(in crate::state::tests) struct Burst {
    /// When the first task of the burst was submitted.
    pub(super) since: Timestamp,
    /// The task was triggered while it waited.
    pub(super) is_exempt: bool,
}

impl ReferenceModel {
    /// Debounces a new one-off task, and then admits it or makes it wait.
    pub(super) fn start_one_off(&mut self, serial: u64, create: &Create<'_>) -> Option<Token> {
        let latest = self.apply_debounce(serial);
        match create.start {
            Start::At(due) if due.min(latest) > self.at => {
                self.at_mut(serial).phase = ModelPhase::Waiting(due.min(latest));
                None
            }
            _ => self.ready(serial, create.open),
        }
    }

    /// Replaces the waiting task with a new one, and returns the new task's latest due time.
    fn apply_debounce(&mut self, serial: u64) -> Timestamp {
        if !self.is_debounced(serial) {
            return Timestamp::MAX;
        }
        let all = self.records.keys().copied();
        let met: Vec<u64> =
            all.filter(|&other| other != serial && self.is_debounce_candidate(other)).collect();
        assert!(met.len() < 2, "one command touches one task more: {met:?}");
        for other in met {
            let since = self.records[&other].burst.since;
            self.at_mut(serial).burst.since = since;
            self.finish(other, TaskStatus::Skipped);
        }
        self.latest(serial)
    }

    fn is_debounced(&self, serial: u64) -> bool {
        let task = &self.records[&serial];
        let once = task.parent.is_none() && task.overlap.is_none() && task.runs == 0;
        once && DEBOUNCES[usize::from(task.profile)].is_some()
    }

    fn is_debounce_candidate(&self, serial: u64) -> bool {
        let task = &self.records[&serial];
        let meant = task.burst.is_exempt || task.revision > 1;
        let waits = task.attempts == 0 && !matches!(task.phase, ModelPhase::Done(_));
        self.is_debounced(serial) && waits && !meant && self.latest(serial) > self.at
    }

    fn latest(&self, serial: u64) -> Timestamp {
        self.records[&serial].burst.since.plus_micros(1_000 * POSTPONE_MAX as i64)
    }
}
