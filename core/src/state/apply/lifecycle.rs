//! The transitions that commands share: a run waits, starts an attempt, finishes and leaves memory.
//!
//! A run is *unlinked* when it is in no timer heap, ready queue or key index. A record must be
//! *touched* ([`State::touch`]) before it changes.

use crate::id::{InstanceId, RecordRef, RunNumber, Token};
use crate::member::LEVEL_2;
use crate::seeded_bugs::Bug;
use crate::state::State;
use crate::state::apply::{Changes, Finished};
use crate::state::index::queues::ClassId;
use crate::state::index::table::id_hash;
use crate::state::outbox::ChangeRef;
use crate::state::rows::attempts::Attempt;
use crate::state::rows::dedup::DedupEntry;
use crate::state::rows::record::{NONE, Phase, flag};
use crate::state::view::{RunCause, RunView, TaskStatus};
use crate::time::Timestamp;

/// An attempt that starts at least this late records when its run was queued (P9.7).
const LATE_MICROS: i64 = 1_000_000;

impl State {
    /// Touches a run and its parent task, whose history row shows its latest run.
    pub(super) fn touch_run(&mut self, slot: u32) {
        self.touch(slot);
        if let Some(parent) = self.parent_of(slot) {
            self.touch(parent.slot.0);
        }
    }

    /// The task of a child run, or `None` if `slot` holds a task.
    pub(in crate::state) fn parent_of(&self, slot: u32) -> Option<RecordRef> {
        let record = self.slab.get(slot)?;
        record.has(flag::RUN).then(|| record.body.run_head().parent)
    }

    /// Makes a touched run wait until the given time.
    pub(super) fn make_wait(&mut self, slot: u32, until: Timestamp, backoff: bool) {
        if let Some(record) = self.slab.get_mut(slot) {
            record.phase = Phase::Waiting { until, position: NONE, backoff };
        }
        self.timers.insert(&mut self.slab, slot);
    }

    /// Removes a run from the timer heap, ready queue or key index, according to its phase.
    pub(super) fn unlink(&mut self, slot: u32) {
        let Some(record) = self.slab.get(slot) else { return };
        let phase = record.phase;
        if matches!(phase, Phase::Ready { .. } | Phase::BehindKey)
            && let Some(member) = self.keyed_run(slot)
        {
            self.classes.keys.remove(member);
        }
        match phase {
            Phase::Waiting { .. } => self.timers.remove(&mut self.slab, slot),
            Phase::Ready { .. } => {
                if let Some(class) = self.class_at(slot) {
                    self.classes.remove(&mut self.slab, class, slot);
                }
            }
            Phase::Held | Phase::BehindKey | Phase::Running | Phase::Scheduled | Phase::Done(_) => {
            }
        }
    }

    /// Takes a run out of its ready queue and starts its next attempt.
    pub(super) fn start_queued(
        &mut self,
        slot: u32,
        instance: InstanceId,
        changes: &mut Changes,
    ) -> Token {
        // A queued run last changed when it entered its queue.
        let ready_at = self.slab.get(slot).map(|run| run.updated_at);
        self.replace_older_tasks(slot, changes);
        self.touch_run(slot);
        self.unlink(slot);
        self.start_attempt(slot, ready_at, instance, changes)
    }

    /// Starts the next attempt of a touched, unlinked run that has been ready since `ready_at`.
    /// Upholds S11: fencing tokens are issued here, from a counter that only increases (P7.1).
    pub(super) fn start_attempt(
        &mut self,
        slot: u32,
        mut ready_at: Option<Timestamp>,
        instance: InstanceId,
        changes: &mut Changes,
    ) -> Token {
        let token = self.meta.next_token;
        self.meta.next_token += 1;
        let target = self.reference(slot);
        let change = self.outbox.push(ChangeRef::Attempt { token });
        let (mut number, mut previous) = (0, 0);
        // A workflow is exempt from queue limits, or it would take capacity from its steps.
        if let Some(class) = self.class_at(slot)
            && instance != InstanceId::SCHEDULER
        {
            self.classes.opened(class);
            self.count_start(class);
        }
        if let Some(member) = self.keyed_run(slot) {
            self.classes.keys.opened(member);
        }
        if let Some(record) = self.slab.get_mut(slot) {
            record.attempts = record.attempts.saturating_add(1);
            number = record.attempts;
            previous = core::mem::replace(&mut record.last_token, token);
            record.phase = Phase::Running;
            let late = self.meta.at.plus_micros(-LATE_MICROS);
            let is_late = |ready_at: &Timestamp| record.scheduled_for.min(*ready_at) <= late;
            let is_recorded = self.meta.level >= LEVEL_2 || Bug::ReadyTimeStoredAtLevel1.is_on();
            ready_at = ready_at.filter(|at| is_recorded && is_late(at));
        }
        let attempt = Attempt {
            slot,
            serial: target.serial.0,
            number,
            instance,
            ready_at: ready_at.unwrap_or_default(),
            opened_at: self.meta.at,
            stop: None,
            change,
            previous,
            result: None,
        };
        let row = self.digest.attempt(token, &attempt);
        self.digest.add(row);
        self.attempts.insert(token, attempt);
        if let Some(instance) = self.instances.get_mut(instance) {
            instance.open += 1;
            instance.attempts += 1;
        }
        changes.opened.push((Token(token), target, instance));
        Token(token)
    }

    pub(super) fn class_at(&self, slot: u32) -> Option<ClassId> {
        self.profiles.get(self.slab.get(slot)?.profile).map(|held| held.class)
    }

    /// Permanently finishes a touched, unlinked run or schedule (S13).
    pub(super) fn finish(&mut self, slot: u32, status: TaskStatus, changes: &mut Changes) {
        let Some(record) = self.slab.get_mut(slot) else { return };
        record.phase = Phase::Done(status);
        self.backlog.add_record(record.body.bytes().len() as u64);
        let target = record.reference(slot);
        let child = record.has(flag::RUN);
        self.unindex_debounced(slot);
        if !self.profiles.are_plain() || !self.run_conditions.is_empty() {
            self.notify_dependents(slot, status, changes);
            self.notify_of_finish(slot, status, changes);
        } else if self.settings.is_some() {
            self.notify_of_finish(slot, status, changes);
        }
        if !child {
            // A finished task is never paused.
            if self.extras.get(&slot).is_some_and(|extras| extras.paused.is_some()) {
                self.unpause(slot);
            }
            self.live_tasks -= 1;
            let run = self.schedules.get(slot).map_or(1, |schedule| schedule.runs);
            let run = RunNumber(run);
            changes.finished.push(Finished { target, record: target, task: target, run, status });
            return;
        }
        let Some(view) = self.run_view(slot) else { return };
        let Some(task) = self.parent_of(slot) else { return };
        changes.finished.push(Finished { target, record: target, task, run: view.run, status });
        self.record_finished_run(task.slot.0, view, changes);
    }

    /// Counts a finished run in its touched task, and finishes the task after its last run.
    fn record_finished_run(&mut self, parent: u32, run: RunView, changes: &mut Changes) {
        let at = self.meta.at;
        let Some(schedule) = self.schedules.get_mut(parent) else { return };
        let (number, status, cause) = (run.run.0, run.status, run.cause);
        schedule.remove_live(number, cause);
        match run.status {
            // A backfill run does not reflect the schedule's current health.
            _ if run.cause == RunCause::Backfill => {}
            TaskStatus::Succeeded => {
                schedule.last_success_at = Some(at);
                (schedule.failures, schedule.streak_start) = (0, None);
            }
            TaskStatus::Failed => {
                if schedule.failures == 1 && self.meta.level >= LEVEL_2 {
                    schedule.streak_start = schedule.last_failure_at;
                }
                schedule.last_failure_at = Some(at);
                schedule.failures = schedule.failures.saturating_add(1);
            }
            TaskStatus::Cancelled
            | TaskStatus::Skipped
            | TaskStatus::Waiting
            | TaskStatus::Ready
            | TaskStatus::Running => {}
        }
        if schedule.last_run.as_ref().is_none_or(|last| last.run <= run.run) {
            schedule.last_run = Some(run);
        }
        self.schedules.reindex(parent);
        self.release_payload(parent, number);
        self.start_period_after_run(parent);
        self.finish_schedule_if_done(parent, changes);
        let failed = status == TaskStatus::Failed && cause != RunCause::Backfill;
        if failed {
            self.pause_if_failing(self.reference(parent), changes);
        }
        self.admit_next_run(parent, changes);
    }

    /// Finishes a touched schedule that has no next fire time, backfill or unfinished run.
    pub(super) fn finish_schedule_if_done(&mut self, slot: u32, changes: &mut Changes) {
        let Some(record) = self.slab.get(slot) else { return };
        let Some(schedule) = self.schedules.get(slot) else { return };
        let goes_on = schedule.next_run_at.is_some() || schedule.backfill.is_some();
        if record.is_done() || goes_on || !schedule.live.is_empty() {
            return;
        }
        // A one-off task that was rerun takes the status of that run, even after a cancel.
        let status = if record.has(flag::CANCEL) && schedule.recurrence.is_some() {
            TaskStatus::Cancelled
        } else {
            schedule.last_run.as_ref().map_or(TaskStatus::Skipped, |run| run.status)
        };
        self.finish(slot, status, changes);
    }

    /// Frees a finished record once history has stored all its changes, up to number `through`
    /// (P9.1): its own row, its attempts, and its runs if it has any.
    pub(super) fn free_if_stored(&mut self, slot: u32, serial: u64, through: u64) {
        let Some(record) = self.slab.get(slot).filter(|record| record.serial == serial) else {
            return;
        };
        let children = self.schedules.get(slot).map_or(0, |schedule| schedule.children);
        if !record.is_done()
            || record.change > through
            || children > 0
            || self.attempts.get(record.last_token).is_some_and(|last| last.change > through)
        {
            return;
        }
        let number = record.has(flag::RUN).then(|| record.body.run_head().number.0);
        self.drop_attempt(record.last_token);
        let parent = self.parent_of(slot);
        self.free(slot);
        if let Some((parent, number)) = parent.zip(number) {
            if let Some(schedule) = self.schedules.get_mut(parent.slot.0) {
                schedule.children -= 1;
                schedule.recorded.remove(&number);
            }
            self.free_if_stored(parent.slot.0, parent.serial.0, through);
        }
    }

    fn free(&mut self, slot: u32) {
        self.keep_record_image(slot);
        let touched = self.slab.get(slot).is_some_and(|record| record.has(flag::TOUCHED));
        if !touched && let Some(row) = self.record_row(slot) {
            self.digest.subtract(row);
        }
        let Some(record) = self.slab.get(slot) else { return };
        let row = self.digest.body(slot, record.serial, &record.body);
        self.digest.subtract(row);
        if record.has(flag::ID_RELEASED) {
            self.ids.remove_released();
        } else if !record.has(flag::RUN) {
            self.retire_id(slot);
        }
        self.drop_conditions(slot);
        let Some(record) = self.take_record(slot) else { return };
        let bytes = record.body.bytes().len() as u64;
        self.held_bytes -= bytes;
        self.backlog.remove_record(bytes);
        if record.has(flag::RECURRING | flag::EXTRAS) {
            self.schedules.remove(slot, record.serial);
            self.held_bytes -= self.extras.remove(&slot).map_or(0, |extras| extras.bytes());
        }
        self.release_profile(record.profile);
    }

    /// Frees the id of a deleted task for a new task (P8.2). The record stays in memory while its
    /// attempts stop, or until history has its row.
    pub(super) fn release_id(&mut self, slot: u32) {
        self.touch(slot);
        self.retire_id(slot);
        self.ids.flush();
        self.ids.add_released();
        if let Some(record) = self.slab.get_mut(slot) {
            record.flags |= flag::ID_RELEASED;
        }
    }

    /// Moves a task's id to the dedup table.
    fn retire_id(&mut self, slot: u32) {
        let Some(record) = self.slab.get(slot) else { return };
        let status = match record.phase {
            Phase::Done(status) => status,
            Phase::Waiting { .. }
            | Phase::Ready { .. }
            | Phase::Held
            | Phase::BehindKey
            | Phase::Running
            | Phase::Scheduled => TaskStatus::Cancelled,
        };
        let ended = DedupEntry {
            id: id_hash(self.key, record.body.id_bytes()),
            spec: self.first_spec_hash(slot, record),
            serial: record.serial,
            created_at: record.created_at,
            finished_at: record.updated_at,
            status,
            deleted: record.has(flag::DELETED),
            partition: self.partition_of(record.body.id()),
        };
        let number = self.ids.retire(slot, ended);
        let row = self.digest.dedup_entry(number, &ended);
        self.digest.add(row);
    }
}
