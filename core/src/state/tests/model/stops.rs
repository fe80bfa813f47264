//! Closes, cancels, run timeouts, deletes and worker retirement in the reference model.

use alloc::vec::Vec;

use super::{BACKOFF, Model, Stand};
use crate::id::{InstanceId, RecordRef, Token};
use crate::spec::{AttemptOutcome, StopWhy};
use crate::state::view::TaskStatus;
use crate::state::{Applied, Close, Refusal};

impl Model {
    pub(super) fn close(&mut self, close: &Close<'_>) -> Result<Applied, Refusal> {
        let Some(held) = self.open.remove(&close.token) else { return Err(Refusal::StaleToken) };
        let serial = held.serial;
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
                        run.stand = Stand::Waiting(
                            at.plus_micros((1 << (often - 4).min(6)).min(60) * 1_000_000),
                        )
                    }
                }
            }
            None => {
                run.failures += 1;
                run.stand = Stand::Waiting(at.plus_micros(BACKOFF));
            }
        }
        if let Some(parent) = parent.filter(|_| retried) {
            self.step_up(parent);
        }
        Ok(Applied::Closed { target, token: close.token, retried })
    }

    pub(super) fn cancel(&mut self, target: RecordRef) -> Result<Applied, Refusal> {
        let serial = self.find(target)?;
        if matches!(self.entities[&serial].stand, Stand::Done(_)) {
            return Err(Refusal::Terminal);
        }
        Ok(self.stop(serial, StopWhy::Cancelled))
    }

    pub(super) fn stop(&mut self, serial: u64, why: StopWhy) -> Applied {
        self.at_mut(serial).cancel = true;
        match self.entities[&serial].stand {
            Stand::Waiting(_) | Stand::Held | Stand::Behind | Stand::Ready(_) => {
                self.finish(serial, TaskStatus::Cancelled);
                Applied::Done
            }
            Stand::Running(token) => {
                let held = self.open.get_mut(&token).expect("it runs");
                held.stop = held.stop.filter(|stop| *stop == StopWhy::Terminated).or(Some(why));
                Applied::Stopping { target: self.reference(serial), token }
            }
            Stand::Scheduled => {
                (self.at_mut(serial).next, self.at_mut(serial).hand) = (None, None);
                let runs = self.live_runs(serial);
                let stopped: Vec<Applied> =
                    runs.into_iter().map(|run| self.stop(run, StopWhy::Cancelled)).collect();
                self.end_task_if_over(serial);
                let stopping = |answer: &Applied| matches!(answer, Applied::Stopping { .. });
                stopped.into_iter().rfind(stopping).unwrap_or(Applied::Done)
            }
            Stand::Done(_) => Applied::Done,
        }
    }

    pub(super) fn time_out(&mut self, token: Token, target: RecordRef) -> Result<Applied, Refusal> {
        let serial = self.find(target).map_err(|_| Refusal::StaleToken)?;
        match self.open.get_mut(&token) {
            Some(held) if held.serial == serial => {
                held.stop = held.stop.or(Some(StopWhy::TimedOut));
                Ok(Applied::Stopping { target, token })
            }
            _ => Err(Refusal::StaleToken),
        }
    }

    pub(super) fn delete(&mut self, target: RecordRef, cancel: bool) -> Result<Applied, Refusal> {
        let serial = self.find(target)?;
        let entity = &self.entities[&serial];
        if entity.parent.is_some() {
            return Err(Refusal::Malformed);
        }
        let done = matches!(entity.stand, Stand::Done(_));
        if done && entity.deleted {
            return Err(Refusal::NotFound);
        }
        let running = |serial: &u64| matches!(self.entities[serial].stand, Stand::Running(_));
        if !cancel && (running(&serial) || self.live_runs(serial).iter().any(running)) {
            return Err(Refusal::Running);
        }
        let task = self.at_mut(serial);
        task.deleted = true;
        let gone = (task.id.clone(), task.first_spec.clone());
        self.deleted.insert(gone);
        Ok(if done { Applied::Done } else { self.stop(serial, StopWhy::Cancelled) })
    }

    pub(super) fn retire(&mut self, instance: InstanceId) -> Result<Applied, Refusal> {
        if !self.instances.contains_key(&instance) {
            return Err(Refusal::UnknownInstance);
        }
        if self.open.values().any(|held| held.instance == instance) {
            return Err(Refusal::Running);
        }
        // The real state may or may not keep a retired instance. The test never retires one twice.
        self.instances.insert(instance, true);
        Ok(Applied::Done)
    }
}
