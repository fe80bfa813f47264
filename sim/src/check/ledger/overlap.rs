//! Models overlap policies: which runs of a schedule wait for, replace or stop each other (S15,
//! S35).

use dtask_core::id::Token;
use dtask_core::spec::{Overlap, StopReason};
use dtask_core::time::Timestamp;

use super::{FinalStatus, Ledger, LedgerRecord, RecordKind};
use crate::check::{Verdict, hold};

impl Ledger {
    pub(super) fn overlap_policy(&self, task: u64) -> Overlap {
        match self.records.get(&task).map(|task| &task.kind) {
            Some(RecordKind::Recurring { recurrence, .. }) => recurrence.overlap,
            Some(RecordKind::OneOff | RecordKind::Rerun { .. } | RecordKind::Run { .. }) | None => {
                Overlap::Allow
            }
        }
    }

    /// A task's unfinished runs that are subject to its overlap policy.
    pub(super) fn overlapping_runs(&self, task: u64) -> impl Iterator<Item = (u64, &LedgerRecord)> {
        let runs = self.unfinished_runs(task).into_iter();
        let runs = runs.filter_map(|serial| Some((serial, self.records.get(&serial)?)));
        runs.filter(|(_, run)| !run.beside)
    }

    /// The serial of the task whose other runs this run must wait for before it begins.
    pub fn waits_within(&self, run: &LedgerRecord) -> Option<u64> {
        let RecordKind::Run { parent } = run.kind else { return None };
        let waits =
            run.began.is_none() && !run.beside && self.overlap_policy(parent) != Overlap::Allow;
        waits.then_some(parent)
    }

    /// Whether a run must wait for another run of its task that has begun. A retry that a pause
    /// holds does not count.
    pub fn waits_for_previous_run(&self, run: &LedgerRecord) -> bool {
        let goes_on = |other: &LedgerRecord| {
            other.began.is_some() && (other.open.is_some() || !self.is_set_aside(other))
        };
        let task = self.waits_within(run);
        task.is_some_and(|task| self.overlapping_runs(task).any(|(_, other)| goes_on(other)))
    }

    /// Whether another run has begun or could begin. All waiting runs of a task get one answer.
    pub fn has_rival(&self, run: &LedgerRecord) -> bool {
        self.waits_for_previous_run(run) || self.competing_runs(run).len() > 1
    }

    /// The runs of the task, including this one, that could begin now if they did not wait for each
    /// other. Empty if one has begun or overlap is allowed.
    pub fn competing_runs(&self, run: &LedgerRecord) -> Vec<(u64, &LedgerRecord)> {
        let Some(task) = self.waits_within(run).filter(|_| !self.waits_for_previous_run(run))
        else {
            return Vec::new();
        };
        let due = |run: &LedgerRecord| run.not_before <= self.at && !self.is_held(run);
        self.overlapping_runs(task).filter(|(_, run)| due(run)).collect()
    }

    /// S35: unless the policy allows it, no run begins while another run of its task is in
    /// progress.
    pub(super) fn s35_one_run_at_a_time(&self, token: Token, serial: u64) -> Verdict {
        let Some(run) = self.records.get(&serial) else { return Ok(()) };
        hold!(
            "S35",
            !self.waits_for_previous_run(run),
            "token {token} begins a run of {}, another one of which has begun and not ended",
            run.id
        );
        Ok(())
    }

    /// Whether the overlap policy skips a fire time that comes now.
    pub(super) fn skips_for_overlap(&self, task: u64) -> bool {
        match self.overlap_policy(task) {
            Overlap::Skip => self.overlapping_runs(task).next().is_some(),
            Overlap::BufferOne => self.overlapping_runs(task).any(|(_, run)| run.began.is_none()),
            Overlap::Allow
            | Overlap::BufferLatest
            | Overlap::BufferAll
            | Overlap::CancelRunning
            | Overlap::TerminateRunning => false,
        }
    }

    /// S35: a new run replaces or stops earlier runs as its own task's policy says.
    pub(super) fn displace_runs(&mut self, task: u64, new: u64, at: Timestamp) {
        let stop = match self.overlap_policy(task) {
            Overlap::Allow | Overlap::Skip | Overlap::BufferOne | Overlap::BufferAll => return,
            Overlap::BufferLatest => None,
            Overlap::CancelRunning => Some(StopReason::Cancelled),
            Overlap::TerminateRunning => Some(StopReason::Terminated),
        };
        let others = self.overlapping_runs(task).filter(|(serial, _)| *serial != new);
        let others: Vec<(u64, bool, bool)> =
            others.map(|(serial, run)| (serial, run.began.is_some(), run.is_manual)).collect();
        for (run, begun, by_hand) in others.into_iter().rev() {
            if let (true, Some(why)) = (begun, stop) {
                self.stop(run, why);
            } else if !begun && !by_hand {
                self.records.entry(run).and_modify(|run| run.visible.reason = "replaced".into());
                self.end(run, FinalStatus::Skipped, at);
            }
        }
    }

    /// A run no longer blocks others, so the runs that waited for it are due from `at` on.
    pub(super) fn release_waiting_runs(&mut self, task: u64, at: Timestamp) {
        if self.overlap_policy(task) == Overlap::Allow {
            return;
        }
        let waited: Vec<u64> = self
            .overlapping_runs(task)
            .filter(|(_, run)| run.began.is_none())
            .map(|(run, _)| run)
            .collect();
        for run in waited {
            if let Some(run) = self.records.get_mut(&run) {
                (run.not_before, run.due_by) = (run.not_before.max(at), run.due_by.max(at));
            }
        }
    }
}
