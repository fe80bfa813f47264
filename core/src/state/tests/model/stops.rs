//! Closes, cancels, run timeouts, deletes and worker retirement in the reference model.

use alloc::vec::Vec;

use super::{BACKOFF, ModelPhase, ReferenceModel};
use crate::id::{InstanceId, RecordRef, Token};
use crate::spec::{AttemptOutcome, StopReason};
use crate::state::view::TaskStatus;
use crate::state::{Applied, Close, Refusal};

impl ReferenceModel {
    pub(super) fn close(&mut self, close: &Close<'_>) -> Result<Applied, Refusal> {
        let Some(attempt) = self.open.remove(&close.token) else { return Err(Refusal::StaleToken) };
        let serial = attempt.serial;
        let target = self.reference(serial);
        let at = self.at;
        let run = self.at_mut(serial);
        let spent = run.failures >= run.max_retries;
        let last_word = close.exit_code == Some(99) || !close.retryable;
        let end = match close.outcome {
            AttemptOutcome::Succeeded => Some(TaskStatus::Succeeded),
            AttemptOutcome::Cancelled => Some(TaskStatus::Cancelled),
            AttemptOutcome::Failed if spent || last_word => Some(TaskStatus::Failed),
            _ if run.cancel => Some(TaskStatus::Cancelled),
            AttemptOutcome::TimedOut | AttemptOutcome::Lost if spent => Some(TaskStatus::Failed),
            AttemptOutcome::Failed
            | AttemptOutcome::TimedOut
            | AttemptOutcome::Lost
            | AttemptOutcome::Interrupted => None,
        };
        let (retried, parent) = (end.is_none(), run.parent);
        match end {
            Some(status) => self.finish(serial, status),
            None if close.outcome == AttemptOutcome::Interrupted => {
                match run.attempts - run.failures {
                    ..4 => drop(self.ready(serial, None)),
                    often => {
                        run.phase = ModelPhase::Waiting(
                            at.plus_micros((1 << (often - 4).min(6)).min(60) * 1_000_000),
                        )
                    }
                }
            }
            None => {
                run.failures += 1;
                run.phase = ModelPhase::Waiting(at.plus_micros(BACKOFF));
            }
        }
        if let Some(parent) = parent.filter(|_| retried) {
            self.admit_next_run(parent);
        }
        Ok(Applied::Closed { target, token: close.token, retried })
    }

    pub(super) fn cancel(&mut self, target: RecordRef) -> Result<Applied, Refusal> {
        let serial = self.find(target)?;
        if matches!(self.records[&serial].phase, ModelPhase::Done(_)) {
            return Err(Refusal::Terminal);
        }
        Ok(self.stop(serial, StopReason::Cancelled))
    }

    pub(super) fn stop(&mut self, serial: u64, why: StopReason) -> Applied {
        self.at_mut(serial).cancel = true;
        match self.records[&serial].phase {
            ModelPhase::Waiting(_)
            | ModelPhase::Held
            | ModelPhase::BehindKey
            | ModelPhase::Ready(_) => {
                self.finish(serial, TaskStatus::Cancelled);
                Applied::Done
            }
            ModelPhase::Running(token) => {
                let attempt = self.open.get_mut(&token).expect("it runs");
                attempt.stop =
                    attempt.stop.filter(|stop| *stop == StopReason::Terminated).or(Some(why));
                Applied::Stopping { target: self.reference(serial), token }
            }
            ModelPhase::Scheduled => {
                (self.at_mut(serial).next, self.at_mut(serial).backfill) = (None, None);
                let runs = self.live_runs(serial);
                let stopped: Vec<Applied> =
                    runs.into_iter().map(|run| self.stop(run, StopReason::Cancelled)).collect();
                self.end_task_if_over(serial);
                let stopping = |answer: &Applied| matches!(answer, Applied::Stopping { .. });
                stopped.into_iter().rfind(stopping).unwrap_or(Applied::Done)
            }
            ModelPhase::Done(_) => Applied::Done,
        }
    }

    pub(super) fn time_out(&mut self, token: Token, target: RecordRef) -> Result<Applied, Refusal> {
        let serial = self.find(target).map_err(|_| Refusal::StaleToken)?;
        match self.open.get_mut(&token) {
            Some(attempt) if attempt.serial == serial => {
                attempt.stop = attempt.stop.or(Some(StopReason::TimedOut));
                Ok(Applied::Stopping { target, token })
            }
            _ => Err(Refusal::StaleToken),
        }
    }

    pub(super) fn delete(&mut self, target: RecordRef, cancel: bool) -> Result<Applied, Refusal> {
        let serial = self.find(target)?;
        let entity = &self.records[&serial];
        if entity.parent.is_some() {
            return Err(Refusal::Malformed);
        }
        let done = matches!(entity.phase, ModelPhase::Done(_));
        if done && entity.deleted {
            return Err(Refusal::NotFound);
        }
        let running = |serial: &u64| matches!(self.records[serial].phase, ModelPhase::Running(_));
        if !cancel && (running(&serial) || self.live_runs(serial).iter().any(running)) {
            return Err(Refusal::Running);
        }
        let task = self.at_mut(serial);
        task.deleted = true;
        let gone = (task.id.clone(), task.first_spec.clone());
        self.deleted.insert(gone);
        Ok(if done { Applied::Done } else { self.stop(serial, StopReason::Cancelled) })
    }

    pub(super) fn retire(&mut self, instance: InstanceId) -> Result<Applied, Refusal> {
        if !self.instances.contains_key(&instance) {
            return Err(Refusal::UnknownInstance);
        }
        if self.open.values().any(|attempt| attempt.instance == instance) {
            return Err(Refusal::Running);
        }
        // The real state may or may not keep a retired instance. The test never retires one twice.
        self.instances.insert(instance, true);
        Ok(Applied::Done)
    }
}
