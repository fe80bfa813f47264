//! Triggers, retries and archived tasks in the reference model.

use super::{ModelPhase, ModelRecord, ReferenceModel};
use crate::id::{RecordRef, RunNumber};
use crate::state::{Applied, ArchivedTaskRef, Refusal, RequestId, Rerun, RerunKind};

impl ModelRecord {
    /// Converts a finished one-off task into a task with child runs.
    fn become_task_of_runs(&mut self) {
        let ModelPhase::Done(status) = self.phase else { panic!("it has not ended: {self:?}") };
        self.runs = 1;
        self.last = Some((1, status, self.attempts));
        (self.attempts, self.failures) = (0, 0);
    }
}

impl ReferenceModel {
    /// The number of a run within its task.
    pub(in crate::state::tests) fn run_number(&self, serial: u64) -> RunNumber {
        RunNumber(self.records[&serial].number)
    }

    pub(super) fn rerun(
        &mut self,
        target: RecordRef,
        rerun: Rerun<'_>,
    ) -> Result<Applied, Refusal> {
        self.once(rerun.key, |model| model.trigger(target, rerun))
    }

    /// Runs `act` unless the request id was seen before.
    pub(super) fn once(
        &mut self,
        key: Option<RequestId<'_>>,
        act: impl FnOnce(&mut Self) -> Result<Applied, Refusal>,
    ) -> Result<Applied, Refusal> {
        if let Some(answer) = self.repeated_request(key) {
            return answer;
        }
        let answer = act(self)?;
        self.requests.extend(key.map(|key| (key.request.into(), key.content)));
        Ok(answer)
    }

    fn repeated_request(&self, key: Option<RequestId<'_>>) -> Option<Result<Applied, Refusal>> {
        let key = key?;
        let same = *self.requests.get(key.request)? == key.content;
        Some(if same { Ok(Applied::Repeated { live: None }) } else { Err(Refusal::RequestReused) })
    }

    pub(super) fn rerun_archived(
        &mut self,
        archived: &ArchivedTaskRef<'_>,
        rerun: Rerun<'_>,
    ) -> Result<Applied, Refusal> {
        if let Some(answer) = self.repeated_request(rerun.key) {
            return answer;
        }
        let target = self.load_archived(archived, Some(rerun.kind))?;
        self.rerun(target, rerun)
    }

    pub(super) fn load_archived(
        &mut self,
        archived: &ArchivedTaskRef<'_>,
        requested: Option<RerunKind>,
    ) -> Result<RecordRef, Refusal> {
        let serial = archived.serial.0;
        match self.named(archived.id) {
            Some(held) if held != serial => return Err(Refusal::Stale),
            Some(_) => {}
            None => {
                let Some((known, gone, entry)) = self.archived.get(archived.id) else {
                    return Err(Refusal::Stale);
                };
                // A task that left memory in this entry did so after its row was read.
                if *known != serial || *entry == self.entries {
                    return Err(Refusal::Stale);
                }
                if gone.deleted {
                    return Err(Refusal::NotFound);
                }
                let mut back = gone.clone();
                back.slot = self.lowest_slot();
                if back.runs == 0 && back.overlap.is_none() {
                    back.become_task_of_runs();
                }
                if let Some(RerunKind::Retry(run)) = requested
                    && (run.0 == 0 || run.0 > back.runs)
                {
                    return Err(Refusal::NoSuchRun);
                }
                if requested == Some(RerunKind::RetryLatest) && back.runs == 0 {
                    return Err(Refusal::NoSuchRun);
                }
                self.records.insert(serial, back);
            }
        }
        Ok(self.reference(serial))
    }

    fn trigger(&mut self, target: RecordRef, rerun: Rerun<'_>) -> Result<Applied, Refusal> {
        let Rerun { kind, open, payload, .. } = rerun;
        let serial = self.find(target)?;
        let entity = &self.records[&serial];
        match entity.phase {
            ModelPhase::Waiting(_)
            | ModelPhase::Held
            | ModelPhase::BehindKey
            | ModelPhase::Ready(_)
                if kind != RerunKind::Trigger =>
            {
                Err(Refusal::Running)
            }
            ModelPhase::Waiting(_)
            | ModelPhase::Held
            | ModelPhase::BehindKey
            | ModelPhase::Ready(_)
                if payload.is_some() =>
            {
                Err(Refusal::OwnPayload)
            }
            ModelPhase::Waiting(_) | ModelPhase::Held => {
                let run = self.at_mut(serial);
                (run.paused, run.burst.is_exempt) = (false, true);
                let opened = self.ready(serial, open);
                Ok(Applied::Fired { run: Some(target), opened })
            }
            ModelPhase::Ready(_) | ModelPhase::BehindKey => {
                self.at_mut(serial).burst.is_exempt = true;
                Ok(Applied::Fired { run: Some(target), opened: None })
            }
            ModelPhase::Running(_) => Err(Refusal::Running),
            ModelPhase::Done(_) if entity.parent.is_some() => Err(Refusal::Terminal),
            ModelPhase::Done(_) if entity.deleted => Err(Refusal::NotFound),
            ModelPhase::Done(_) => {
                let own_run = entity.runs == 0 && entity.overlap.is_none();
                self.check_retry(kind, serial, if own_run { 1 } else { entity.runs })?;
                if own_run {
                    self.at_mut(serial).become_task_of_runs();
                }
                self.split_first_run(serial);
                let task = self.at_mut(serial);
                (task.phase, task.cancel) = (ModelPhase::Scheduled, false);
                Ok(self.run(serial, Some(rerun), false, open))
            }
            ModelPhase::Scheduled if entity.cancel => Err(Refusal::Terminal),
            ModelPhase::Scheduled => {
                if entity.overlap.is_none()
                    && let Some(&only) = self.live_runs(serial).first()
                {
                    return self.trigger(self.reference(only), rerun);
                }
                self.check_retry(kind, serial, entity.runs)?;
                Ok(self.run(serial, Some(rerun), false, open))
            }
        }
    }

    /// Checks that the run to retry exists and has finished.
    fn check_retry(&self, requested: RerunKind, serial: u64, runs: u32) -> Result<(), Refusal> {
        let run = match requested {
            RerunKind::Trigger => return Ok(()),
            RerunKind::RetryLatest => runs,
            RerunKind::Retry(run) => run.0,
        };
        if run == 0 || run > runs {
            return Err(Refusal::NoSuchRun);
        }
        let live = self.live_runs(serial);
        if live.iter().any(|live| self.records[live].number == run) {
            return Err(Refusal::Running);
        }
        Ok(())
    }

    /// Moves the first run of a one-off task to a child record.
    fn split_first_run(&mut self, serial: u64) {
        let task = &self.records[&serial];
        let (true, 1, Some((1, status, attempts))) = (task.overlap.is_none(), task.runs, task.last)
        else {
            return;
        };
        let child = ModelRecord {
            slot: self.lowest_slot(),
            parent: Some(serial),
            number: 1,
            phase: ModelPhase::Done(status),
            attempts,
            deleted: false,
            id_released: false,
            ..task.clone()
        };
        self.insert(child);
    }
}
