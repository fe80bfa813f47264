//! Stops tasks and runs: cancel, run timeout, delete and erase (P7.6).

use alloc::vec::Vec;

use crate::id::{InstanceId, RecordRef, Serial, Slot, Token};
use crate::invariant::Assume;
use crate::spec::StopReason;
use crate::state::changes::Changes;
use crate::state::index::table::id_hash;
use crate::state::outbox::ChangeRef;
use crate::state::rows::record::{Phase, flag};
use crate::state::view::TaskStatus;
use crate::state::{Applied, Refusal, State, durable, keys, schedules};

impl State {
    pub(in crate::state) fn cancel(
        &mut self,
        target: RecordRef,
        changes: &mut Changes,
    ) -> Result<Applied, Refusal> {
        let (slot, phase, _) = self.locate(target)?;
        if matches!(phase, Phase::Done(_)) {
            return Err(Refusal::Terminal);
        }
        Ok(self.stop(slot, target, StopReason::Cancelled, changes))
    }

    pub(super) fn time_out(
        &mut self,
        token: Token,
        target: RecordRef,
        changes: &mut Changes,
    ) -> Result<Applied, Refusal> {
        let Some(attempt) = self.attempts.open(token.0) else { return Err(Refusal::StaleToken) };
        if attempt.slot != target.slot
            || attempt.serial != target.serial.0
            || attempt.instance == InstanceId::SCHEDULER
        {
            return Err(Refusal::StaleToken);
        }
        if attempt.stop.is_none() {
            self.touch_run(target.slot);
            self.stop_attempt(token.0, StopReason::TimedOut, changes);
        }
        Ok(Applied::Stopping { target, token })
    }

    pub(in crate::state) fn delete(
        &mut self,
        target: RecordRef,
        cancel: bool,
        changes: &mut Changes,
    ) -> Result<Applied, Refusal> {
        let (slot, phase, flags) = self.locate(target)?;
        if flags & flag::RUN != 0 {
            return Err(Refusal::Malformed);
        }
        let done = matches!(phase, Phase::Done(_));
        if done && flags & flag::DELETED != 0 {
            return Err(Refusal::NotFound);
        }
        if !cancel && self.has_running(slot) {
            return Err(Refusal::Running);
        }
        self.edit(slot).record(|record| record.flags |= flag::DELETED);
        keys::update_key_claim(self, slot);
        durable::review_compensation(self, target, TaskStatus::Cancelled);
        Ok(if done {
            Applied::Done
        } else {
            self.stop(slot, target, StopReason::Cancelled, changes)
        })
    }

    /// History erases the data when it stores the audit entry. Upholds S117.
    pub(super) fn erase(&mut self, id: &str, serial: Serial) -> Result<Applied, Refusal> {
        Self::check_names(id, "")?;
        if serial.0 >= self.meta.next_serial {
            return Err(Refusal::Stale);
        }
        // A deleted task that has released its id can still be stopping, and will write its result.
        let released = self.ids.released(id_hash(self.key, id.as_bytes()));
        let slots = self.slot_of(id.as_bytes()).into_iter().chain(released);
        let is_unfinished = slots
            .filter_map(|slot| self.records.require(slot))
            .any(|task| task.serial <= serial.0 && !task.is_done() && task.body.id() == id);
        if is_unfinished {
            return Err(Refusal::Running);
        }
        durable::erase_compensations(self, id);
        Ok(Applied::Done)
    }

    /// Whether a task has an open attempt, or a durable run that is between two of its steps. A
    /// retry that has reused entries is such a run.
    fn has_running(&self, slot: Slot) -> bool {
        self.records.unfinished_slots(slot).into_iter().any(|slot| {
            self.records.require(slot).is_some_and(|run| {
                run.phase == Phase::Running
                    || run.is_retry() && self.records.is_durable(slot)
                    || self.records.journal(slot).is_some_and(|it| it.len() > 0)
            })
        })
    }

    /// Stops an unfinished run or schedule. A run without an open attempt finishes immediately. A
    /// running attempt is asked to stop, and keeps its worker slot until it closes.
    pub(in crate::state) fn stop(
        &mut self,
        slot: Slot,
        target: RecordRef,
        why: StopReason,
        changes: &mut Changes,
    ) -> Applied {
        self.touch_run(slot);
        self.edit(slot).record(|record| record.flags |= flag::CANCEL);
        let phase = self.records.require(slot).map(|record| (record.phase, record.last_token));
        match phase {
            Some((
                Phase::Waiting { .. } | Phase::Held | Phase::BehindKey | Phase::Ready { .. },
                _,
            )) => {
                self.edit(slot).unlink();
                self.finish(slot, TaskStatus::Cancelled, changes);
                Applied::Done
            }
            Some((Phase::Running, token)) => {
                self.stop_attempt(token, why, changes);
                Applied::Stopping { target, token: Token(token) }
            }
            Some((Phase::Scheduled, _)) => self.stop_recurring(slot, target, changes),
            Some((Phase::Done(_), _)) | None => Applied::Done,
        }
    }

    /// Stops a schedule. `UNFINISHED_RUNS_MAX` keeps the work within the limit of P1.5.
    fn stop_recurring(&mut self, slot: Slot, target: RecordRef, changes: &mut Changes) -> Applied {
        schedules::set_next_fire(self, slot, None);
        schedules::stop_backfill(self, target);
        let series = self.records.require_series(slot);
        let runs: Vec<Slot> = series.iter().flat_map(|it| it.live.values().copied()).collect();
        let mut answer = Applied::Done;
        for run in runs {
            let named = self.records.reference(run);
            let stopped = self.stop(run, named, StopReason::Cancelled, changes);
            if matches!(stopped, Applied::Stopping { .. }) {
                answer = stopped;
            }
        }
        self.finish_schedule_if_done(slot, changes);
        answer
    }

    /// Records a stop request for an open attempt, unless it has the same one. A cancel replaces a
    /// timeout, so that the run is not retried. Nothing replaces `Terminated`.
    pub(super) fn stop_attempt(&mut self, token: u64, why: StopReason, changes: &mut Changes) {
        let is_recorded = |stop| stop == why || stop == StopReason::Terminated;
        let open = self.attempts.open(token).assume("a running run has an open attempt");
        let Some(open) = open.filter(|open| !open.stop.is_some_and(is_recorded)) else { return };
        let (slot, instance) = (open.slot, open.instance);
        let change = self.outbox.push(ChangeRef::Attempt { token });
        self.attempts.edit(token, &mut self.walk, |it| (it.stop, it.change) = (Some(why), change));
        if instance == InstanceId::SCHEDULER {
            self.alarm_now(slot);
        } else {
            changes.stops.push((Token(token), instance, why));
        }
    }
}
