//! S27: checks the wait reason of a task against the ledger.

use dtask_core::state::view::{TaskStatus, TaskView, WaitCode};

use super::{Ledger, LedgerEvent, LedgerRecord, RecordKind};
use crate::check::{Violation, hold};

impl Ledger {
    /// S27: the reason is true of the task or of one of its unfinished runs. A ready task without a
    /// reason has a run that needs only a worker.
    pub fn s27_wait_reason_is_true(&self, view: &TaskView) -> Result<LedgerEvent, Violation> {
        let Some(task) = self.record(view.serial) else { return Ok(LedgerEvent::Nothing) };
        let runs = self.unfinished_runs(view.serial);
        let waiting = runs.iter().filter_map(|run| self.record(*run));
        let mut waiting = waiting.filter(|run| run.open.is_none());
        let Some(wait) = &view.wait else {
            let mut free = waiting.filter(|run| !self.is_paused(&run.profile.queue));
            let free = free.any(|run| !self.is_queue_full(run) && !self.is_key_full(run));
            let id = &task.id;
            hold!(
                "S27",
                view.status != TaskStatus::Ready || free,
                "{id} is held, and does not say so"
            );
            return Ok(LedgerEvent::Nothing);
        };
        let then = |run: &LedgerRecord| {
            wait.until.is_some_and(|until| (run.not_before..=run.due_by).contains(&until))
        };
        let right = match wait.code {
            WaitCode::NotDue => {
                matches!(task.kind, RecordKind::Recurring { next, .. } if next.is_some() && next == wait.until)
                    || waiting.any(|run| run.began.is_none() && then(run))
                    || runs.is_empty()
                        && matches!(
                            task.kind,
                            RecordKind::Recurring { next: None, backfill: Some(_), .. }
                        )
            }
            WaitCode::Backoff => waiting.any(|run| run.began.is_some() && then(run)),
            WaitCode::PausedTask => task.paused.is_some(),
            WaitCode::Dependency => waiting.any(LedgerRecord::awaits_upstream),
            WaitCode::PreviousRun => waiting
                .any(|run| self.waits_for_previous_run(run) || self.competing_runs(run).len() > 1),
            WaitCode::KeyLimit => {
                waiting.any(|run| self.is_key_full(run) || self.key_peers(run).next().is_some())
            }
            WaitCode::PausedCluster => self.queue_paused_at("").is_some(),
            WaitCode::PausedQueue => {
                waiting.any(|run| self.queue_paused_at(&run.profile.queue).is_some())
            }
            WaitCode::QueueLimit => waiting.any(|run| self.is_queue_full(run)),
            WaitCode::RateLimit => waiting.any(|run| self.is_rate_limited(run, wait.until)),
            WaitCode::NoWorkerForType
            | WaitCode::NoWorkerForLabels
            | WaitCode::NoFreeSlot
            | WaitCode::NoLeader
            | WaitCode::UnknownCalendar => false,
        };
        hold!(
            "S27",
            right,
            "{} is said to wait at {}: {wait:?}; its runs are {:?}",
            task.id,
            self.at(),
            runs.iter().map(|run| self.record(*run)).collect::<Vec<_>>()
        );
        Ok(LedgerEvent::Waits(wait.code))
    }
}
