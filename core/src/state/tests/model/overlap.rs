//! The overlap policy in the reference model.

use alloc::vec::Vec;

use super::{ModelPhase, ReferenceModel};
use crate::spec::{Overlap, StopReason};
use crate::state::view::TaskStatus;

impl ReferenceModel {
    fn policy(&self, task: u64) -> Overlap {
        self.records[&task].overlap.unwrap_or(Overlap::Allow)
    }

    /// The unfinished runs of a task that are subject to its overlap policy.
    fn exclusive_runs(&self, task: u64) -> Vec<u64> {
        let runs = self.live_runs(task).into_iter();
        runs.filter(|run| !self.records[run].concurrent).collect()
    }

    /// Whether a run is queued, waits for its key, or has started and is not paused.
    fn is_active(&self, serial: u64) -> bool {
        let run = &self.records[&serial];
        let rests = self.is_held(serial) && !matches!(run.phase, ModelPhase::Running(_));
        run.attempts > 0 && !rests
            || matches!(run.phase, ModelPhase::Ready(_) | ModelPhase::BehindKey)
    }

    /// Whether a run waits for another one of its task.
    pub(super) fn waits(&self, serial: u64) -> bool {
        let run = &self.records[&serial];
        let Some(task) = run.parent.filter(|_| !run.concurrent && run.attempts == 0) else {
            return false;
        };
        let other = |&other: &u64| other != serial && self.is_active(other);
        self.policy(task) != Overlap::Allow && self.exclusive_runs(task).iter().any(other)
    }

    /// Whether the policy skips a fire time that is due now.
    pub(super) fn overlaps(&self, task: u64) -> bool {
        let others = self.exclusive_runs(task);
        match self.policy(task) {
            Overlap::Skip => !others.is_empty(),
            Overlap::BufferOne => others.iter().any(|run| self.records[run].attempts == 0),
            _ => false,
        }
    }

    /// Admits the oldest held run if no other run is active.
    pub(super) fn admit_next_run(&mut self, task: u64) {
        let runs = self.exclusive_runs(task);
        let free = self.policy(task) == Overlap::Allow || self.records[&task].cancel;
        if free || runs.iter().any(|&run| self.is_active(run)) {
            return;
        }
        let next = |run: &&u64| self.records[run].phase == ModelPhase::Held && !self.is_held(**run);
        if let Some(&next) = runs.iter().find(next) {
            self.ready(next, None);
        }
    }

    /// Skips or stops earlier runs for a new one, as the policy requires.
    pub(super) fn displace_earlier_runs(&mut self, task: u64, new: u64) {
        let stop = match self.policy(task) {
            Overlap::BufferLatest => None,
            Overlap::CancelRunning => Some(StopReason::Cancelled),
            Overlap::TerminateRunning => Some(StopReason::Terminated),
            _ => return,
        };
        for run in self.exclusive_runs(task).into_iter().rev().filter(|&run| run != new) {
            let (begun, by_hand) = (self.records[&run].attempts > 0, self.records[&run].is_manual);
            if !begun && !by_hand {
                self.finish(run, TaskStatus::Skipped);
            } else if let Some(why) = stop.filter(|_| begun) {
                self.stop(run, why);
            }
        }
    }
}
