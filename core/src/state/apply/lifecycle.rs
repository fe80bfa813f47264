//! The transitions that commands share: a run waits, starts an attempt, finishes and leaves memory.
//!
//! A run is *unlinked* when it is in no timer heap, ready queue or key index. A record is
//! *touched* once it has changed in the current entry, which gives it a change number.

use crate::id::{InstanceId, RunNumber, Slot, Token};
use crate::invariant::Assume;
use crate::seeded_bugs::Bug;
use crate::state::changes::{Changes, Finished};
use crate::state::index::table::id_hash;
use crate::state::outbox::ChangeRef;
use crate::state::rows::attempts::Attempt;
use crate::state::rows::dedup::DedupEntry;
use crate::state::rows::record::{Phase, flag};
use crate::state::view::{RunCause, RunView, TaskStatus};
use crate::state::{State, durable, hooks, keys, notifications, schedules, workflows};
use crate::time::Timestamp;

/// An attempt that starts at least this late records when its run was queued (P9.7).
const LATE_MICROS: i64 = 1_000_000;

impl State {
    /// Touches a run and its parent task, whose history row shows its latest run.
    pub(in crate::state) fn touch_run(&mut self, slot: Slot) {
        self.edit(slot).touch();
        if let Some(parent) = self.records.parent_of(slot) {
            self.edit(parent.slot).touch();
        }
    }

    /// Takes a run out of its ready queue and starts its next attempt.
    pub(in crate::state) fn start_queued(
        &mut self,
        slot: Slot,
        instance: InstanceId,
        changes: &mut Changes,
    ) -> Token {
        // A queued run last changed when it entered its queue.
        let ready_at = self.records.require(slot).map(|run| run.updated_at);
        keys::replace_older_tasks(self, slot, changes);
        self.touch_run(slot);
        self.edit(slot).unlink();
        self.start_attempt(slot, ready_at, instance, changes)
    }

    /// Starts the next attempt of a touched, unlinked run that has been ready since `ready_at`.
    /// Upholds S11: fencing tokens are issued here, from a counter that only increases (P7.1).
    pub(in crate::state) fn start_attempt(
        &mut self,
        slot: Slot,
        mut ready_at: Option<Timestamp>,
        instance: InstanceId,
        changes: &mut Changes,
    ) -> Token {
        let token = self.meta.next_token;
        self.meta.next_token += 1;
        let target = self.records.reference(slot);
        let change = self.outbox.push(ChangeRef::Attempt { token });
        let (mut number, mut previous) = (0, 0);
        // A workflow is exempt from queue limits, or it would take capacity from its steps.
        if let Some(class) = self.records.class_at(slot)
            && instance != InstanceId::SCHEDULER
        {
            self.classes.opened(class);
            self.count_start(class);
        }
        if let Some(member) = self.records.keyed_run(slot) {
            self.classes.keys.opened(member);
            keys::count_key_start(self, member.key);
            // `why` would take the time for the only one at which the run was queued.
            if self.records.conditions(slot).is_some_and(|it| it.head.was_demoted) {
                self.edit(slot).conditions_head(|head| head.was_demoted = false);
                ready_at = None;
            }
        }
        let late = self.meta.at.plus_micros(-LATE_MICROS);
        let is_recorded = self.rules().records_ready_time();
        self.edit(slot).record(|record| {
            record.attempts = record.attempts.saturating_add(1);
            number = record.attempts;
            previous = core::mem::replace(&mut record.last_token, token);
            record.phase = Phase::Running;
            ready_at = ready_at.filter(|at| is_recorded && record.scheduled_for.min(*at) <= late);
        });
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
        self.attempts.insert(token, attempt);
        changes.opened.push((Token(token), target, instance));
        Token(token)
    }

    /// Finishes a touched, unlinked run or schedule, unless it must wait for children or
    /// compensate.
    pub(in crate::state) fn finish(
        &mut self,
        slot: Slot,
        status: TaskStatus,
        changes: &mut Changes,
    ) {
        if !durable::begin_ending(self, slot, status) {
            self.finish_now(slot, status, changes);
        } else if self.rules().admits_next_run_while_ending()
            && let Some(task) = self.records.parent_of(slot)
        {
            // If the run is paused or has had no attempt, it now blocks no other run.
            self.admit_next_run(task.slot, changes);
        }
    }

    /// Permanently finishes a touched, unlinked run or schedule (S13).
    pub(in crate::state) fn finish_now(
        &mut self,
        slot: Slot,
        status: TaskStatus,
        changes: &mut Changes,
    ) {
        let finished = self.edit(slot).record(|record| {
            record.phase = Phase::Done(status);
            (record.reference(slot), record.has(flag::RUN))
        });
        let Some((target, child)) = finished else { return };
        keys::unindex_debounced(self, slot);
        durable::review_compensation(self, target, status);
        if !self.records.are_plain() {
            // These calls create tasks and touch records, so their order assigns serials and change
            // numbers. Never change it: nodes of two releases would diverge on the same log.
            // `durable` also reads the link to the parent, which `workflows` then drops.
            durable::run_finished(self, slot, status, changes);
            workflows::run_finished(self, slot, status, changes);
            notifications::run_finished(self, slot, status, changes);
            if !(Bug::CancelSkipsHook.is_on() && status == TaskStatus::Cancelled) {
                hooks::run_finished(self, slot, changes);
            }
            keys::update_key_claim(self, slot);
        } else if self.settings().is_some() {
            // A plain task has no parent, dependent or hook, but the default notifications apply.
            notifications::run_finished(self, slot, status, changes);
        }
        if !child {
            // A finished task is never paused.
            if self.records.extras(slot).is_some_and(|extras| extras.paused.is_some()) {
                self.unpause(slot);
            }
            let run = self.records.series(slot).map_or(1, |schedule| schedule.runs);
            let run = RunNumber(run);
            changes.finished.push(Finished { target, record: target, task: target, run, status });
            return;
        }
        let run = self.run_view(slot).zip(self.records.parent_of(slot));
        let Some((view, task)) = run.assume("a child run has a view and a task") else { return };
        changes.finished.push(Finished { target, record: target, task, run: view.run, status });
        self.record_finished_run(task.slot, view, changes);
    }

    /// Counts a finished run in its touched task, and finishes the task after its last run.
    fn record_finished_run(&mut self, parent: Slot, run: RunView, changes: &mut Changes) {
        let (at, rules) = (self.meta.at, self.rules());
        let Some(schedule) = self.edit(parent).series() else { return };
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
                if schedule.failures == 1 && rules.records_streak_start() {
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
        self.edit(parent).reindex();
        self.edit(parent).release_payload(number);
        schedules::start_period_after_run(self, parent);
        self.finish_schedule_if_done(parent, changes);
        let failed = status == TaskStatus::Failed && cause != RunCause::Backfill;
        if failed {
            schedules::pause_if_failing(self, self.records.reference(parent), changes);
        }
        self.admit_next_run(parent, changes);
    }

    /// Finishes a touched schedule that has no next fire time, backfill or unfinished run.
    pub(in crate::state) fn finish_schedule_if_done(&mut self, slot: Slot, changes: &mut Changes) {
        let Some(record) = self.records.require(slot) else { return };
        let Some(schedule) = self.records.series(slot) else { return };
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
    pub(in crate::state) fn free_if_stored(&mut self, slot: Slot, serial: u64, through: u64) {
        let Some(record) = self.records.get(slot).filter(|record| record.serial == serial) else {
            return;
        };
        let children = self.records.series(slot).map_or(0, |schedule| schedule.children);
        if !record.is_done()
            || record.change > through
            || children > 0
            || self.attempts.get(record.last_token).is_some_and(|last| last.change > through)
        {
            return;
        }
        self.attempts.remove(record.last_token, &mut self.walk);
        if record.has(flag::ID_RELEASED) {
            self.ids.remove_released(id_hash(self.key, record.body.id_bytes()), slot);
        } else if !record.has(flag::RUN) {
            self.retire_id(slot);
        }
        let parent = self.records.parent_of(slot);
        self.edit(slot).remove();
        if let Some(parent) = parent {
            self.free_if_stored(parent.slot, parent.serial.0, through);
        }
    }

    /// Frees the id of a deleted task for a new task (P8.2). The record stays in memory while its
    /// attempts stop, or until history has its row.
    pub(super) fn release_id(&mut self, slot: Slot) {
        self.edit(slot).touch();
        self.retire_id(slot);
        self.ids.flush();
        if let Some(record) = self.records.require(slot) {
            self.ids.add_released(id_hash(self.key, record.body.id_bytes()), slot);
        }
        self.edit(slot).record(|record| record.flags |= flag::ID_RELEASED);
    }

    /// Moves a task's id to the dedup table.
    fn retire_id(&mut self, slot: Slot) {
        let Some(record) = self.records.require(slot) else { return };
        let status = match record.phase {
            Phase::Done(status) => status,
            Phase::Waiting { .. }
            | Phase::Ready { .. }
            | Phase::Held
            | Phase::BehindKey
            | Phase::Running
            | Phase::Scheduled => TaskStatus::Cancelled,
        };
        let chosen = self.partition_of(record.body.id());
        let is_generated = record.body.has_generated_id() && !Bug::GeneratedIdsEvictChosen.is_on();
        let ended = DedupEntry {
            id: id_hash(self.key, record.body.id_bytes()),
            spec: self.first_spec_hash(slot, record),
            serial: record.serial,
            created_at: record.created_at,
            finished_at: record.updated_at,
            status,
            deleted: record.has(flag::DELETED),
            partition: if is_generated { chosen.generated() } else { chosen },
        };
        self.ids.retire(slot, ended);
    }
}
