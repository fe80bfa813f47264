//! Triggers, retries and archived tasks in the reference model.

use super::{Entity, Model, Stand};
use crate::id::{RecordRef, RunNumber};
use crate::state::{Applied, Past, Refusal, RequestId, Rerun, Wish};

impl Entity {
    /// Converts a finished one-off task into a task with child runs.
    fn become_task_of_runs(&mut self) {
        let Stand::Done(status) = self.stand else { panic!("it has not ended: {self:?}") };
        self.runs = 1;
        self.last = Some((1, status, self.attempts));
        (self.attempts, self.failures) = (0, 0);
    }
}

impl Model {
    /// The number of a run within its task.
    pub(in crate::state::tests) fn run_number(&self, serial: u64) -> RunNumber {
        RunNumber(self.entities[&serial].number)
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
        if let Some(answer) = self.asked_before(key) {
            return answer;
        }
        let answer = act(self)?;
        self.requests.extend(key.map(|key| (key.request.into(), key.content)));
        Ok(answer)
    }

    fn asked_before(&self, key: Option<RequestId<'_>>) -> Option<Result<Applied, Refusal>> {
        let key = key?;
        let same = *self.requests.get(key.request)? == key.content;
        Some(if same { Ok(Applied::Repeated { live: None }) } else { Err(Refusal::RequestReused) })
    }

    pub(super) fn again(&mut self, past: &Past<'_>, rerun: Rerun<'_>) -> Result<Applied, Refusal> {
        if let Some(answer) = self.asked_before(rerun.key) {
            return answer;
        }
        let target = self.come_back(past, Some(rerun.wish))?;
        self.rerun(target, rerun)
    }

    pub(super) fn come_back(
        &mut self,
        past: &Past<'_>,
        wish: Option<Wish>,
    ) -> Result<RecordRef, Refusal> {
        let serial = past.serial.0;
        match self.named(past.id) {
            Some(held) if held != serial => return Err(Refusal::Stale),
            Some(_) => {}
            None => {
                let Some((known, gone, entry)) = self.ended.get(past.id) else {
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
                if let Some(Wish::Retry(run)) = wish
                    && (run.0 == 0 || run.0 > back.runs)
                {
                    return Err(Refusal::NoSuchRun);
                }
                if wish == Some(Wish::RetryLatest) && back.runs == 0 {
                    return Err(Refusal::NoSuchRun);
                }
                self.entities.insert(serial, back);
            }
        }
        Ok(self.reference(serial))
    }

    fn trigger(&mut self, target: RecordRef, rerun: Rerun<'_>) -> Result<Applied, Refusal> {
        let Rerun { wish, open, payload, .. } = rerun;
        let serial = self.find(target)?;
        let entity = &self.entities[&serial];
        match entity.stand {
            Stand::Waiting(_) | Stand::Held | Stand::Behind | Stand::Ready(_)
                if wish != Wish::Trigger =>
            {
                Err(Refusal::Running)
            }
            Stand::Waiting(_) | Stand::Held | Stand::Behind | Stand::Ready(_)
                if payload.is_some() =>
            {
                Err(Refusal::OwnPayload)
            }
            Stand::Waiting(_) | Stand::Held => {
                let run = self.at_mut(serial);
                (run.paused, run.row.asked) = (false, true);
                let opened = self.ready(serial, open);
                Ok(Applied::Fired { run: Some(target), opened })
            }
            Stand::Ready(_) | Stand::Behind => {
                self.at_mut(serial).row.asked = true;
                Ok(Applied::Fired { run: Some(target), opened: None })
            }
            Stand::Running(_) => Err(Refusal::Running),
            Stand::Done(_) if entity.parent.is_some() => Err(Refusal::Terminal),
            Stand::Done(_) if entity.deleted => Err(Refusal::NotFound),
            Stand::Done(_) => {
                let own_run = entity.runs == 0 && entity.overlap.is_none();
                self.check_wish(wish, serial, if own_run { 1 } else { entity.runs })?;
                if own_run {
                    self.at_mut(serial).become_task_of_runs();
                }
                self.split_first_run(serial);
                let task = self.at_mut(serial);
                (task.stand, task.cancel) = (Stand::Scheduled, false);
                Ok(self.run(serial, Some(rerun), false, open))
            }
            Stand::Scheduled if entity.cancel => Err(Refusal::Terminal),
            Stand::Scheduled => {
                if entity.overlap.is_none()
                    && let Some(&only) = self.live_runs(serial).first()
                {
                    return self.trigger(self.reference(only), rerun);
                }
                self.check_wish(wish, serial, entity.runs)?;
                Ok(self.run(serial, Some(rerun), false, open))
            }
        }
    }

    /// Checks that the run to retry exists and has finished.
    fn check_wish(&self, wish: Wish, serial: u64, runs: u32) -> Result<(), Refusal> {
        let run = match wish {
            Wish::Trigger => return Ok(()),
            Wish::RetryLatest => runs,
            Wish::Retry(run) => run.0,
        };
        if run == 0 || run > runs {
            return Err(Refusal::NoSuchRun);
        }
        let live = self.live_runs(serial);
        if live.iter().any(|live| self.entities[live].number == run) {
            return Err(Refusal::Running);
        }
        Ok(())
    }

    /// Moves the first run of a one-off task to a child record.
    fn split_first_run(&mut self, serial: u64) {
        let task = &self.entities[&serial];
        let (true, 1, Some((1, status, attempts))) = (task.overlap.is_none(), task.runs, task.last)
        else {
            return;
        };
        let child = Entity {
            slot: self.lowest_slot(),
            parent: Some(serial),
            number: 1,
            stand: Stand::Done(status),
            attempts,
            deleted: false,
            nameless: false,
            ..task.clone()
        };
        self.insert(child);
    }
}
