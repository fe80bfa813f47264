//! Pauses and resumes tasks, queues and the cluster.
//!
//! A paused task holds its runs and does not fire. A paused queue or cluster starts no attempts and
//! touches no task, so the pause costs one row however many runs wait.

use super::queue_limits::has_room;
use crate::id::{RecordRef, Slot};
use crate::limits;
use crate::spec::ReasonCode;
use crate::state::changes::Changes;
use crate::state::rows::record::{Phase, Record, flag};
use crate::state::schedules::NewRun;
use crate::state::view::PauseView;
use crate::state::{Applied, Refusal, ResumePoint, SkippedFires, State, calendars, schedules};
use crate::stored_text::skip_reason;
use crate::time::Timestamp;

impl State {
    pub(in crate::state) fn pause(
        &mut self,
        target: RecordRef,
        note: &str,
        changes: &mut Changes,
    ) -> Result<Applied, Refusal> {
        let (slot, phase, flags) = self.locate(target)?;
        if flags & flag::RUN != 0 || note.len() > limits::NOTE_BYTES_MAX {
            return Err(Refusal::Malformed);
        }
        if matches!(phase, Phase::Done(_)) || flags & flag::CANCEL != 0 {
            return Err(Refusal::Terminal);
        }
        let at = self.meta.at;
        self.edit(slot).extras(|extras| {
            let since = extras.paused.as_ref().map_or(at, |paused| paused.since);
            extras.paused = Some(PauseView { since, note: note.into() });
        });
        for run in self.records.unfinished_slots(slot) {
            self.hold_if_blocked(run);
        }
        // A manual run may have been waiting for a run that is now held.
        self.admit_next_run(slot, changes);
        Ok(Applied::Done)
    }

    /// Takes a run out of its ready queue if something now holds it.
    pub(in crate::state) fn hold_if_blocked(&mut self, slot: Slot) {
        let Some(record) = self.records.require(slot) else { return };
        if record.is_runnable() && self.records.hold_of(slot, record).is_some() {
            self.touch_run(slot);
            self.edit(slot).unlink();
            self.edit(slot).set_phase(Phase::Held);
        }
        // A run that was already held is not touched, but its `queue_timeout` may stop or restart.
        self.set_alarm(slot);
    }

    /// Resumes a task. With `resume_point`, the fire times missed during the pause become one
    /// skipped run. Without it, the schedule's misfire policy handles them.
    pub(in crate::state) fn resume(
        &mut self,
        target: RecordRef,
        resume_point: Option<&ResumePoint>,
        changes: &mut Changes,
    ) -> Result<Applied, Refusal> {
        let (slot, phase, flags) = self.locate(target)?;
        if flags & flag::RUN != 0 {
            return Err(Refusal::Malformed);
        }
        if matches!(phase, Phase::Done(_)) || flags & flag::CANCEL != 0 {
            return Err(Refusal::Terminal);
        }
        if self.records.extras(slot).is_none_or(|extras| extras.paused.is_none()) {
            return Ok(Applied::Done);
        }
        let resume_point = resume_point.filter(|_| self.due_fire_time(slot).is_some());
        if let Some(&ResumePoint { revision, next, skipped, .. }) = resume_point {
            // P2.2: the next fire time must come from the current rule.
            if revision != self.records.revision(slot) {
                return Err(Refusal::Stale);
            }
            self.check_next_fire(slot, next)?;
            self.check_skipped_fires(slot, skipped)?;
        }
        self.unpause(slot);
        if let Some(resume_point) = resume_point {
            calendars::set_position(self, slot, &resume_point.position);
            self.skip_fires(
                target,
                resume_point.skipped,
                resume_point.next,
                ReasonCode::Paused,
                changes,
            )?;
        }
        let runs = self.records.unfinished_slots(slot);
        // A started run continues, so the other runs must wait for it again.
        for &run in &runs {
            self.hold_if_blocked(run);
        }
        for run in runs {
            let free = |record: &Record| {
                record.phase == Phase::Held && self.records.hold_of(run, record).is_none()
            };
            if self.records.require(run).is_some_and(free) {
                self.touch_run(run);
                self.admit(run, None, changes);
            }
        }
        Ok(Applied::Done)
    }

    /// Clears the pause of a task. The caller must admit its runs.
    pub(in crate::state) fn unpause(&mut self, slot: Slot) {
        self.edit(slot).extras(|extras| extras.paused = None);
    }

    pub(in crate::state) fn due_fire_time(&self, slot: Slot) -> Option<Timestamp> {
        self.records.series(slot)?.next_run_at.filter(|next| *next <= self.meta.at)
    }

    /// P2.2: a new next fire time must be in the future and after the last one that fired.
    pub(in crate::state) fn check_next_fire(
        &self,
        slot: Slot,
        next: Option<Timestamp>,
    ) -> Result<(), Refusal> {
        let schedule = self.records.require_series(slot).ok_or(Refusal::Malformed)?;
        let later = |next: Timestamp| next > self.meta.at && Some(next) > schedule.last_fire_time;
        if next.is_none_or(later) { Ok(()) } else { Err(Refusal::Stale) }
    }

    /// P2.2: the skipped fire times must be counted from the one that is due now. If a concurrent
    /// `Fire` has consumed it, the count is wrong.
    pub(in crate::state) fn check_skipped_fires(
        &self,
        slot: Slot,
        passed: SkippedFires,
    ) -> Result<(), Refusal> {
        if self.due_fire_time(slot) == Some(passed.due) {
            self.check_record_limit()
        } else {
            Err(Refusal::Stale)
        }
    }

    /// Records the due fire times of a touched schedule as one skipped run, and sets the next fire
    /// time. Upholds S15: no fire time is dropped without a record.
    pub(in crate::state) fn skip_fires(
        &mut self,
        task: RecordRef,
        passed: SkippedFires,
        next: Option<Timestamp>,
        why: ReasonCode,
        changes: &mut Changes,
    ) -> Result<(), Refusal> {
        let SkippedFires { due, moved_from, also_missed } = passed;
        let reason = skip_reason(why.as_str(), also_missed);
        let mut new = NewRun::scheduled(due, Some(&reason));
        new.moved_from = moved_from;
        schedules::set_next_fire(self, task.slot, next);
        if let Some(schedule) = self.edit(task.slot).series() {
            schedule.last_fire_time = Some(due);
        }
        schedules::new_run(self, task, &new, None, changes).map(|_| ())
    }

    /// Resumes the cluster and marks all fire times up to now as skipped. The leader records the
    /// skips later, one schedule at a time. A resend finds no pause, so it skips nothing more.
    pub(in crate::state) fn skip_ahead(&mut self) -> Result<Applied, Refusal> {
        if self.pause_of("").is_some() {
            self.cluster.skips.insert((), self.meta.at);
        }
        self.set_queue_pause("", None)
    }

    /// Pauses a queue with a note, or resumes it with `None`. The empty name is the cluster.
    pub(in crate::state) fn set_queue_pause(
        &mut self,
        queue: &str,
        pause: Option<&str>,
    ) -> Result<Applied, Refusal> {
        let long = pause.is_some_and(|note| note.len() > limits::NOTE_BYTES_MAX);
        if long || queue.len() > 4 * limits::NAME_CHARS_MAX {
            return Err(Refusal::Malformed);
        }
        let before = self.cluster.pauses.get(queue).map(|pause| pause.since);
        // The cluster can always be paused.
        let is_new = pause.is_some() && before.is_none() && !queue.is_empty();
        if is_new && !has_room(&self.cluster.pauses, queue, limits::QUEUES_PAUSED_MAX) {
            return Err(Refusal::Full);
        }
        if before.is_some() && pause.is_none() {
            self.note_resumed(queue);
        }
        let since = before.unwrap_or(self.meta.at);
        self.put_pause(queue, pause.map(|note| PauseView { since, note: note.into() }));
        Ok(Applied::Done)
    }

    pub(in crate::state) fn put_pause(&mut self, queue: &str, pause: Option<PauseView>) {
        match pause {
            Some(pause) => self.cluster.pauses.insert(queue.into(), pause),
            None => drop(self.cluster.pauses.remove(queue)),
        }
        self.classes.queues.set_gate(queue, self.gate_of(queue));
    }
}
