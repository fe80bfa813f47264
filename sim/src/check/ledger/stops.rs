//! Models how runs and tasks finish, and checks cancels, stops and deletes (S13, S17).

use std::collections::BTreeSet;

use dtask_core::id::{InstanceId, RecordRef, Token};
use dtask_core::spec::StopReason;
use dtask_core::state::{Applied, Changes, RequestId};
use dtask_core::time::Timestamp;

use super::children::own_reason;
use super::steps::PassedOutcome;
use super::{
    EntryContext, FinalStatus, Ledger, LedgerEvent, LedgerRecord, RecordKind, RequestContent,
};
use crate::check::{Verdict, Violation, hold};

impl Ledger {
    pub(super) fn end(&mut self, serial: u64, end: FinalStatus, at: Timestamp) {
        let Some(record) = self.records.get_mut(&serial) else { return };
        self.unfinished.remove(&serial);
        record.done = Some(end);
        record.done_at = at;
        // A finished task is not paused.
        record.paused = None;
        self.paused.remove(&serial);
        record.flow.outcome.good.get_or_insert(end == FinalStatus::Succeeded);
        record.flow.outcome.status = Some(record.run_status());
        let has_error = matches!(end, FinalStatus::Failed | FinalStatus::Skipped)
            && record.flow.outcome.good == Some(false);
        record.flow.outcome.error = has_error.then(|| own_reason(&record.visible.reason).into());
        let error_class = has_error.then(|| self.error_class_of(&self.records[&serial])).flatten();
        let Some(record) = self.records.get_mut(&serial) else { return };
        record.flow.outcome.error_class = error_class;
        let outcome = record.flow.outcome.clone();
        self.notify_parent(serial);
        self.track_compensation(serial, end);
        self.expect_hooks(serial);
        let RecordKind::Run { parent } = self.records[&serial].kind else {
            self.count_kept_task(serial);
            self.last_finished = serial;
            return self.notify_downstream(serial, &outcome);
        };
        if end != FinalStatus::Skipped || self.records[&parent].recurrence().is_none() {
            self.notify_downstream(parent, &outcome);
        }
        match self.records.get_mut(&parent) {
            Some(LedgerRecord { kind: RecordKind::Recurring { unfinished, .. }, .. }) => {
                unfinished.remove(&serial);
                self.release_waiting_runs(parent, at);
                self.restart_period(parent, at);
                self.close_if_over(parent, at);
            }
            Some(task @ LedgerRecord { kind: RecordKind::Rerun { .. }, .. }) => {
                task.kind = RecordKind::Rerun { unfinished: BTreeSet::new() };
                (task.done, task.done_at, task.paused) = (Some(end), at, None);
                self.paused.remove(&parent);
                self.count_kept_task(parent);
            }
            Some(_) | None => {}
        }
    }

    /// Finishes a schedule that has no fire time, backfill or run left.
    pub(super) fn close_if_over(&mut self, serial: u64, at: Timestamp) {
        let Some(record) = self.records.get_mut(&serial) else { return };
        if let RecordKind::Recurring { unfinished, closing: Some(end), backfill: None, .. } =
            &record.kind
            && unfinished.is_empty()
            && record.done.is_none()
        {
            record.done = Some(*end);
            (record.done_at, record.paused) = (at, None);
            self.paused.remove(&serial);
            self.count_kept_task(serial);
            self.notify_downstream(serial, &PassedOutcome::default());
        }
    }

    pub(super) fn cancel(
        &mut self,
        entry: EntryContext<'_>,
        target: RecordRef,
        key: Option<RequestId<'_>>,
        answer: Applied,
    ) -> Result<LedgerEvent, Violation> {
        if let Some(key) = key {
            let run =
                self.record(target.serial.0).filter(|it| matches!(it.kind, RecordKind::Run { .. }));
            let said = RequestContent::Cancel(
                self.id_of(target.serial.0),
                // A cancel of run 1 targets the task itself while that is a one-off task.
                run.map(LedgerRecord::run_number).filter(|number| *number > 1),
                key.content,
            );
            let meaning = self.request(entry.at, (key.request, key.is_resend), said, answer)?;
            if meaning != LedgerEvent::Nothing {
                return Ok(meaning);
            }
        }
        if matches!(answer, Applied::Refused(_)) {
            return Ok(LedgerEvent::CancelTooLate);
        }
        let Some(running) = self.stop(target.serial.0, StopReason::Cancelled) else {
            return Err(Violation::new("S13", format!("{target:?} is cancelled after its end")));
        };
        Ok(if running { LedgerEvent::CancelledRunning } else { LedgerEvent::CancelledWaiting })
    }

    /// Cancels a task or run at once if it is not running, and otherwise stops its attempts.
    /// Returns whether one is running, or `None` if the record is unknown or finished.
    pub(super) fn stop(&mut self, serial: u64, why: StopReason) -> Option<bool> {
        let at = self.at;
        let record = self.records.get_mut(&serial).filter(|record| record.done.is_none())?;
        record.cancelled = true;
        if let RecordKind::Recurring { unfinished, .. } | RecordKind::Rerun { unfinished } =
            &record.kind
        {
            let runs = unfinished.clone();
            self.set_closing(serial, FinalStatus::Cancelled, at);
            let stopped: Vec<_> = runs.into_iter().map(|run| self.stop(run, why)).collect();
            return Some(stopped.contains(&Some(true)));
        }
        let Some(token) = record.open else {
            self.conclude(serial, FinalStatus::Cancelled);
            return Some(false);
        };
        self.stop_attempt(token, why);
        Some(true)
    }

    /// A later stop replaces an earlier one, except that an order to kill stays.
    fn stop_attempt(&mut self, token: Token, why: StopReason) {
        let Some(attempt) = self.attempts.get_mut(&token) else { return };
        if attempt.stop != Some(why) && attempt.stop != Some(StopReason::Terminated) {
            attempt.stop = Some(why);
            self.stops.extend((attempt.instance != InstanceId::SCHEDULER).then_some((token, why)));
        }
    }

    /// Stops an open attempt for a timeout, unless it is already stopping.
    pub(super) fn time_out(&mut self, token: Token) {
        if self.attempt(token).is_some_and(|it| it.outcome.is_none() && it.stop.is_none()) {
            self.stop_attempt(token, StopReason::TimedOut);
        }
    }

    /// S17: workers are told to stop exactly the attempts that a command, a deadline, their
    /// workflow or their parent stops, with the right reason.
    pub(super) fn s17_stops_are_sent(&mut self, changes: &Changes) -> Verdict {
        for &(token, _, why) in &changes.stops {
            let Some(serial) = self.attempt(token).map(|attempt| attempt.serial) else { continue };
            let run = &self.records[&serial];
            if self.stops.contains(&(token, why)) {
                continue;
            } else if why == StopReason::TimedOut
                && run.deadline().is_some_and(|end| end <= self.at)
            {
                self.time_out(token);
            } else if self.is_unwanted(serial) {
                self.stop(serial, StopReason::Cancelled);
            } else if self.is_workflow_stopping(serial) {
                let workflow = run
                    .flow
                    .workflow
                    .and_then(|it| self.attempt(self.records[&it].visible.last_token?));
                let is_killed = workflow.is_some_and(|it| it.stop == Some(StopReason::Terminated));
                self.stop(
                    serial,
                    if is_killed { StopReason::Terminated } else { StopReason::Cancelled },
                );
            }
        }
        let expected = std::mem::take(&mut self.stops);
        let sent: BTreeSet<_> = changes.stops.iter().map(|&(token, _, why)| (token, why)).collect();
        hold!(
            "S17",
            sent == expected,
            "entry {} stops {sent:?} instead of {expected:?}",
            self.index
        );
        Ok(())
    }

    pub(super) fn delete(
        &mut self,
        serial: u64,
        cancel: bool,
        answer: Applied,
    ) -> Result<LedgerEvent, Violation> {
        if matches!(answer, Applied::Refused(_)) {
            return Ok(LedgerEvent::Nothing);
        }
        let Some(record) = self.records.get_mut(&serial) else {
            return Err(Violation::new("S8", format!("unknown {serial} is deleted")));
        };
        record.deleted = true;
        let id = record.id.clone();
        self.failed_compensations.remove(&id);
        self.count_kept_id(&id, super::resends::IdKind::Task);
        let running = self.stop(serial, StopReason::Cancelled) == Some(true);
        hold!("S13", cancel || !running, "{id} is deleted while it runs");
        Ok(LedgerEvent::Deleted { serial })
    }
}
