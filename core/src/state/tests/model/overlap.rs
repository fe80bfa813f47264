//! The overlap policy in the reference model.

use alloc::vec::Vec;

use super::{Model, Stand};
use crate::spec::{Overlap, StopWhy};
use crate::state::view::TaskStatus;

impl Model {
    fn policy(&self, task: u64) -> Overlap {
        self.entities[&task].overlap.unwrap_or(Overlap::Allow)
    }

    /// The unfinished runs of a task that are subject to its overlap policy.
    fn group(&self, task: u64) -> Vec<u64> {
        let runs = self.live_runs(task).into_iter();
        runs.filter(|run| !self.entities[run].beside).collect()
    }

    /// Whether a run is queued, waits for its key, or has started and is not paused.
    fn is_up(&self, serial: u64) -> bool {
        let run = &self.entities[&serial];
        let rests = self.is_held(serial) && !matches!(run.stand, Stand::Running(_));
        run.attempts > 0 && !rests || matches!(run.stand, Stand::Ready(_) | Stand::Behind)
    }

    /// Whether a run waits for another one of its task.
    pub(super) fn waits(&self, serial: u64) -> bool {
        let run = &self.entities[&serial];
        let Some(task) = run.parent.filter(|_| !run.beside && run.attempts == 0) else {
            return false;
        };
        let other = |&other: &u64| other != serial && self.is_up(other);
        self.policy(task) != Overlap::Allow && self.group(task).iter().any(other)
    }

    /// Whether the policy skips a fire time that is due now.
    pub(super) fn overlaps(&self, task: u64) -> bool {
        let others = self.group(task);
        match self.policy(task) {
            Overlap::Skip => !others.is_empty(),
            Overlap::BufferOne => others.iter().any(|run| self.entities[run].attempts == 0),
            _ => false,
        }
    }

    /// Admits the oldest held run if no other run is active.
    pub(super) fn step_up(&mut self, task: u64) {
        let runs = self.group(task);
        let free = self.policy(task) == Overlap::Allow || self.entities[&task].cancel;
        if free || runs.iter().any(|&run| self.is_up(run)) {
            return;
        }
        let next = |run: &&u64| self.entities[run].stand == Stand::Held && !self.is_held(**run);
        if let Some(&next) = runs.iter().find(next) {
            self.ready(next, None);
        }
    }

    /// Skips or stops earlier runs for a new one, as the policy requires.
    pub(super) fn make_way(&mut self, task: u64, new: u64) {
        let stop = match self.policy(task) {
            Overlap::BufferLatest => None,
            Overlap::CancelRunning => Some(StopWhy::Cancelled),
            Overlap::TerminateRunning => Some(StopWhy::Terminated),
            _ => return,
        };
        for run in self.group(task).into_iter().rev().filter(|&run| run != new) {
            let (begun, by_hand) = (self.entities[&run].attempts > 0, self.entities[&run].by_hand);
            if !begun && !by_hand {
                self.finish(run, TaskStatus::Skipped);
            } else if let Some(why) = stop.filter(|_| begun) {
                self.stop(run, why);
            }
        }
    }
}
