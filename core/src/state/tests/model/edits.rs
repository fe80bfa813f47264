//! Edits, pauses and queue limits in the reference model.

use alloc::string::String;
use alloc::vec::Vec;

use super::{Model, QUEUES, Stand};
use crate::id::RecordRef;
use crate::spec::Recurrence;
use crate::state::{Applied, Becomes, NewLimits, Onward, Passed, Refusal, Start, Update};
use crate::time::Timestamp;

impl Model {
    pub(super) fn is_held(&self, serial: u64) -> bool {
        let run = &self.entities[&serial];
        !run.by_hand && self.entities[&run.parent.unwrap_or(serial)].paused
    }

    pub(in crate::state::tests) fn queue(&self, serial: u64) -> &'static str {
        QUEUES[usize::from(self.entities[&serial].profile)]
    }

    /// A task's revision, or 1 if the target does not exist.
    pub(in crate::state::tests) fn revision(&self, target: RecordRef) -> u32 {
        self.entities.get(&target.serial.0).map_or(1, |task| task.revision)
    }

    /// Whether a run of this queue may start now.
    pub(in crate::state::tests) fn starts(&self, queue: &str) -> bool {
        let open = self.open.values().filter(|held| self.queue(held.serial) == queue).count();
        let full = self.limits.get(queue).is_some_and(|&most| open >= most as usize);
        let soon = self.at.plus_micros(100_000);
        let spent = self.rates.get(queue).is_some_and(|(_, next)| *next > soon);
        !full && !spent && !self.pauses.contains("") && !self.pauses.contains(queue)
    }

    pub(super) fn set_limits(&mut self, queue: &str, new: &NewLimits) -> Result<Applied, Refusal> {
        if queue.is_empty() || new.concurrency == Becomes::Is(0) || new.per_key == Becomes::Is(0) {
            return Err(Refusal::Malformed);
        }
        match new.concurrency {
            Becomes::Same => None,
            Becomes::Lifted => self.limits.remove(queue),
            Becomes::Is(most) => self.limits.insert(queue.into(), most),
        };
        match new.per_key {
            Becomes::Is(most) if queue == "default" => self.per_key = Some(most),
            Becomes::Lifted if queue == "default" => self.per_key = Some(u32::MAX),
            _ => {}
        }
        let next = self.rates.get(queue).map(|(_, next)| *next);
        match new.rate {
            Becomes::Same => None,
            Becomes::Lifted => self.rates.remove(queue),
            Becomes::Is(rate) => {
                let gap = rate.period_ms as i64 * 1_000 / i64::from(rate.starts);
                let next = next.unwrap_or_default().min(self.at.plus_micros(gap));
                self.rates.insert(queue.into(), (gap, next))
            }
        };
        Ok(Applied::Done)
    }

    pub(super) fn set_valve(&mut self, queue: &str, pause: bool) {
        if pause {
            self.pauses.insert(queue.into());
        } else {
            self.pauses.remove(queue);
        }
    }

    /// The serial of the target, which must be an unfinished task.
    fn unfinished(&self, target: RecordRef) -> Result<u64, Refusal> {
        let serial = self.find(target)?;
        let task = &self.entities[&serial];
        match task.stand {
            _ if task.parent.is_some() => Err(Refusal::Malformed),
            Stand::Done(_) => Err(Refusal::Terminal),
            _ if task.cancel => Err(Refusal::Terminal),
            _ => Ok(serial),
        }
    }

    /// A one-off task is its own run until it is rerun.
    fn unfinished_runs(&self, serial: u64) -> Vec<u64> {
        let task = &self.entities[&serial];
        let own = task.runs == 0 && task.overlap.is_none();
        if own { [serial].into() } else { self.live_runs(serial) }
    }

    pub(super) fn pause(&mut self, target: RecordRef) -> Result<Applied, Refusal> {
        let serial = self.unfinished(target)?;
        self.at_mut(serial).paused = true;
        for run in self.unfinished_runs(serial) {
            if matches!(self.entities[&run].stand, Stand::Ready(_) | Stand::Behind)
                && self.is_held(run)
            {
                self.at_mut(run).stand = Stand::Held;
            }
        }
        self.step_up(serial);
        Ok(Applied::Done)
    }

    pub(super) fn resume(
        &mut self,
        target: RecordRef,
        onward: Option<Onward>,
    ) -> Result<Applied, Refusal> {
        let serial = self.unfinished(target)?;
        let task = &self.entities[&serial];
        if !task.paused {
            return Ok(Applied::Done);
        }
        let passed = onward.filter(|_| self.is_due(serial));
        if let Some(Onward { revision, next, passed }) = passed
            && (revision != task.revision || self.is_past(next) || task.next != Some(passed.due))
        {
            return Err(Refusal::Stale);
        }
        self.at_mut(serial).paused = false;
        if let Some(onward) = passed {
            self.at_mut(serial).next = onward.next;
            self.run(serial, None, true, None);
        }
        for run in self.unfinished_runs(serial) {
            if matches!(self.entities[&run].stand, Stand::Ready(_) | Stand::Behind)
                && self.waits(run)
            {
                self.at_mut(run).stand = Stand::Held;
            }
        }
        for run in self.unfinished_runs(serial) {
            if self.entities[&run].stand == Stand::Held {
                self.ready(run, None);
            }
        }
        Ok(Applied::Done)
    }

    fn is_due(&self, serial: u64) -> bool {
        self.is_past(self.entities[&serial].next)
    }

    fn is_past(&self, next: Option<Timestamp>) -> bool {
        next.is_some_and(|next| next <= self.at)
    }

    pub(super) fn update(
        &mut self,
        update: &Update<'_>,
        retries: &[u16],
    ) -> Result<Applied, Refusal> {
        let serial = self.unfinished(update.target)?;
        let task = &self.entities[&serial];
        let said = (update.name, update.payload, update.profile, update.priority);
        let spec = spec_of(said, &update.start);
        if task.spec == spec {
            return Ok(Applied::Done);
        }
        if task.revision != update.revision {
            return Err(Refusal::Revision);
        }
        let recurs = task.overlap.is_some();
        let begun = task.runs > 0 || task.attempts > 0;
        match &update.start {
            Start::Recurring { .. } if !recurs => return Err(Refusal::Malformed),
            Start::Ready | Start::At(_) if recurs => return Err(Refusal::Malformed),
            Start::Ready | Start::At(_) if begun => return Err(Refusal::Begun),
            Start::Recurring { recurrence, next } => {
                let new = usize::from(update.profile);
                let other = (super::keys::KINDS[new], QUEUES[new]);
                let meant = |run: &u64| {
                    let it = &self.entities[run];
                    it.own_payload
                        && it.attempts == 0
                        && (self.kind(*run), self.queue(*run)) != other
                };
                if self.live_runs(serial).iter().any(meant) {
                    return Err(Refusal::OtherKind);
                }
                self.change_clock(serial, recurrence, *next, update.passed)?;
            }
            Start::Ready | Start::At(_) => {}
        }
        let task = self.at_mut(serial);
        (task.spec, task.payload) = (spec, update.payload.into());
        task.revision += 1;
        for record in self.unfinished_runs(serial).into_iter().chain([serial]) {
            let record = self.at_mut(record);
            if record.attempts == 0 {
                (record.priority, record.profile) = (update.priority, update.profile);
                record.max_retries = retries[usize::from(update.profile)];
            }
        }
        for run in self.unfinished_runs(serial) {
            if recurs && self.entities[&run].attempts == 0 {
                self.at_mut(run).stand = Stand::Held;
            }
        }
        for run in self.unfinished_runs(serial) {
            match update.start {
                Start::At(due) if due > self.at => self.at_mut(run).stand = Stand::Waiting(due),
                _ if self.entities[&run].attempts > 0 => {}
                _ => {
                    self.ready(run, None);
                }
            }
        }
        if recurs {
            self.end_task_if_over(serial);
        }
        Ok(Applied::Done)
    }

    /// Applies a new rule, after recording a due fire time as skipped.
    fn change_clock(
        &mut self,
        serial: u64,
        recurrence: &Recurrence,
        next: Option<Timestamp>,
        passed: Option<Passed>,
    ) -> Result<(), Refusal> {
        let due = self.is_due(serial);
        if self.entities[&serial].rule.as_ref() != Some(&recurrence.rule) {
            let counted = passed.map(|passed| passed.due) == self.entities[&serial].next;
            if self.is_past(next) || due && !counted {
                return Err(Refusal::Stale);
            }
            (self.at_mut(serial).next, self.at_mut(serial).hand) = (next, None);
            if due {
                self.run(serial, None, true, None);
            }
        }
        let task = self.at_mut(serial);
        (task.overlap, task.rule) = (Some(recurrence.overlap), Some(recurrence.rule.clone()));
        Ok(())
    }
}

/// The fields of a spec as text, for comparison.
pub(super) fn spec_of(said: (&str, &[u8], u16, u8), start: &Start) -> String {
    match start {
        Start::Recurring { recurrence, .. } => alloc::format!("{said:?} {recurrence:?}"),
        other => alloc::format!("{said:?} {other:?}"),
    }
}
