//! Checks what an entry does after its commands: timeouts and deadlines (S41), notifications (S40)
//! and workflow steps (S36). Everything that the state did must have a cause in the ledger, and
//! every cause must have its effect.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dtask_core::id::{InstanceId, RecordRef};
use dtask_core::spec::workflows::steps::WorkflowStep;
use dtask_core::spec::{NotifyEvent, OnFailure, StopReason};
use dtask_core::state::view::TaskStatus;
use dtask_core::state::{Changes, State};
use dtask_core::time::Timestamp;
use xxhash_rust::xxh3::xxh3_64;

use super::derived::Notification;
use super::hooks::is_hook;
use super::steps::{PassedOutcome, WorkflowRun};
use super::{FinalStatus, Ledger, LedgerEvent, LedgerRecord, RecordKind};
use crate::check::{Verdict, Violation, hold};

/// The parts of a run's record that concern its conditions and steps.
#[derive(Clone, Debug, Default)]
pub(super) struct ConditionState {
    /// The earliest and latest time from which its `queue_timeout` counts. They differ because the
    /// ledger does not know jitter.
    queued_since: (Option<Timestamp>, Option<Timestamp>),
    is_late_notified: bool,
    /// The number of interrupted attempts.
    pub(super) interruptions: u32,
    /// The number of lost attempts that count against `lost_retries`.
    pub(super) losses: u32,
    /// An attempt has ended with an unknown outcome, at a level that records it.
    pub(super) has_unknown_outcome: bool,
    /// The checkpoint with which the latest attempt opened, and each one saved since.
    pub(super) checkpoints: Vec<Vec<u8>>,
    /// The serials of its upstream tasks, each with its outcome once it has finished.
    pub(super) upstreams: Vec<(u64, Option<PassedOutcome>)>,
    /// A retry whose upstream tasks finished below level 5, where their failure did not end it.
    pub(super) is_released: bool,
    /// The outcome that downstream tasks and steps receive.
    pub(super) outcome: PassedOutcome,
    /// The serial of the workflow run, if this is a step.
    pub(super) workflow: Option<u64>,
    pub(super) journal: super::journals::JournalModel,
    pub(super) family: super::children::Family,
}

/// The state of conditions and workflows across all runs.
#[derive(Clone, Debug, Default)]
pub(super) struct ConditionsModel {
    /// Tables of steps, by the hash of their bytes.
    pub(super) tables: BTreeMap<u64, Vec<WorkflowStep>>,
    /// Workflow runs that have begun, by serial.
    pub(super) graphs: BTreeMap<u64, WorkflowRun>,
    /// Unfinished runs that have, or had, conditions or steps.
    pub(super) watched: BTreeSet<u64>,
    /// The notifications that tasks asked for and that the current entry must create.
    pub(super) due_notifications: Vec<Notification>,
    /// When each queue was last resumed.
    pub(super) resumed: BTreeMap<Box<str>, Timestamp>,
    /// When a missed fire time was last consumed.
    pub(super) caught_up_at: Timestamp,
}

impl LedgerRecord {
    /// When a run's `deadline` expires. A backfill run counts from its creation.
    pub(super) fn deadline(&self) -> Option<Timestamp> {
        let from = if self.backfilled { self.visible.created_at } else { self.due_since() };
        Some(from + Duration::from_millis(self.profile.conditions().deadline_ms?))
    }

    /// A manual retry keeps an old fire time, so it is due from its creation.
    pub const fn due_since(&self) -> Timestamp {
        if self.is_retry { self.visible.created_at } else { self.visible.scheduled_for }
    }

    /// Whether an interrupted attempt may have moved the run to the front of its ready queue.
    pub const fn was_requeued(&self) -> bool {
        self.flow.interruptions > 0
    }

    /// Whether an upstream task is unfinished.
    pub fn awaits_upstream(&self) -> bool {
        self.flow.upstreams.iter().any(|(_, end)| end.is_none())
    }
}

impl Ledger {
    /// Starts following a new or edited run if it has conditions.
    pub(super) fn watch(&mut self, serial: u64) {
        let Some(run) = self.records.get(&serial) else { return };
        let is_special = !run.profile.is_plain() || self.default_late_after(serial).is_some();
        if is_special && self.unfinished.contains(&serial) {
            self.flows.watched.insert(serial);
        }
    }

    /// Expects a notification for an event of a run, if it has a URL for the event.
    pub(super) fn expect_event(&mut self, serial: u64, event: NotifyEvent) {
        let run = &self.records[&serial];
        if run.backfilled {
            return;
        }
        let (defaults, number) = (self.default_conditions(run), run.run_number());
        let url =
            defaults.as_ref().unwrap_or(run.profile.conditions()).url(event).map(String::from);
        if let Some(url) = url {
            self.expect_notification(serial, number, event, &url, defaults.is_some());
        }
        self.expect_escalation(serial, event);
    }

    /// Expects a notification about run `number` of the task of `source`.
    pub(super) fn expect_notification(
        &mut self,
        source: u64,
        number: u32,
        event: NotifyEvent,
        url: &str,
        is_default: bool,
    ) {
        let notification = self.notification(source, number, event, url, is_default);
        if is_default {
            self.expect_default(source, event, notification);
        } else {
            self.flows.due_notifications.push(notification);
        }
    }

    /// Applies and checks what an entry did after its commands.
    pub fn finish_entry(
        &mut self,
        state: &State,
        changes: &Changes,
    ) -> Result<Vec<LedgerEvent>, Violation> {
        self.level = state.level();
        self.expect_hooks_of_skipped_fires();
        self.check_quotas(state, changes)?;
        // A row can show that a queue timeout has expired.
        if self.journals.next().is_some() {
            self.update_alarms();
        }
        self.s119_journal_rows_match(state, changes)?;
        self.update_alarms();
        self.time_out_workflows(state);
        let is_new = |made: &&RecordRef| self.record(made.serial.0).is_none();
        let spawned = Vec::from_iter(changes.spawned.iter().filter(is_new).copied());
        for &made in &spawned {
            self.add_derived_task(made, state)?;
        }
        for ended in &changes.finished {
            if self.unfinished.contains(&ended.target.serial.0) {
                self.finish_by_alarm(ended.target.serial.0, ended.status)?;
            }
        }
        self.release_retries_below_level_5();
        self.s17_stops_are_sent(changes)?;
        self.next_dedup_number = state.next_dedup_number();
        let mut meanings = std::mem::take(&mut self.journals.observed);
        for &made in &spawned {
            let serial = made.serial.0;
            let payload = || state.task_view(made).map(|view| view.payload).unwrap_or_default();
            meanings.push(match self.records[&serial].flow.workflow {
                Some(run) => self.s36_step_is_due(run, serial)?,
                None if is_hook(&self.records[&serial].id) => {
                    self.s110_hook_has_a_cause(serial, &payload())?
                }
                None => self.s40_notification_has_a_cause(serial, &payload())?,
            });
        }
        self.s110_no_hook_is_missing()?;
        self.s111_claims_match(state)?;
        // Only a task that was created or finished since the first pass can change its result.
        if !changes.spawned.is_empty() || !changes.finished.is_empty() {
            self.update_alarms();
        }
        // One entry handles a limited number of alarms.
        if !state.has_overdue_alarms() {
            hold!(
                "S40",
                self.flows.due_notifications.is_empty(),
                "these notifications are missing: {:?}",
                self.flows.due_notifications
            );
            self.s48_nothing_is_dropped_silently(state)?;
            for &serial in &self.flows.watched {
                let run = &self.records[&serial];
                let is_ahead = run.flow.journal.first_due().is_none_or(|due| due > self.at);
                hold!(
                    "L22",
                    is_ahead,
                    "a wait of {} has not ended at {}: {run:?}",
                    run.id,
                    self.at
                );
                self.s41_no_alarm_is_overdue(run)?;
                Self::l23_ending_run_awaits_a_task(run)?;
                self.s36_nothing_is_left_waiting(serial)?;
            }
        }
        Ok(meanings)
    }

    /// Stops the workflows whose deadline has passed. No worker hears of that.
    fn time_out_workflows(&mut self, state: &State) {
        for graph in self.flows.watched.iter().filter(|run| self.flows.graphs.contains_key(run)) {
            let run = &self.records[graph];
            let Some(token) = run.open.filter(|_| run.deadline().is_some_and(|end| end <= self.at))
            else {
                continue;
            };
            let is_postponed = state.has_overdue_alarms()
                && state.open_attempt(token).is_some_and(|open| open.stop.is_none());
            if let Some(attempt) = self.attempts.get_mut(&token).filter(|_| !is_postponed) {
                attempt.stop.get_or_insert(StopReason::TimedOut);
            }
        }
    }

    /// Updates since when each run is queued, and expects the `late` notifications that are due.
    fn update_alarms(&mut self) {
        self.flows.watched.retain(|serial| self.unfinished.contains(serial));
        for serial in Vec::from_iter(self.flows.watched.iter().copied()) {
            let (at, run) = (self.at, &self.records[&serial]);
            let late_after =
                run.profile.conditions().late_after_ms.or_else(|| self.default_late_after(serial));
            let is_late = !run.flow.is_late_notified
                && late_after.is_some_and(|ms| run.due_since() + Duration::from_millis(ms) <= at)
                && !self.has_started(serial);
            let queues = run.profile.conditions().queue_timeout_ms.is_some()
                && run.open.is_none()
                && !self.is_held(run);
            if !is_late && !queues && run.flow.queued_since == (None, None) {
                continue;
            }
            let Some(run) = self.records.get_mut(&serial) else { continue };
            let since =
                |known: Option<Timestamp>, due| known.or(Some(at)).filter(|_| queues && due <= at);
            run.flow.queued_since = (
                since(run.flow.queued_since.0, run.not_before),
                since(run.flow.queued_since.1, run.due_by),
            );
            if is_late {
                run.flow.is_late_notified = true;
                self.expect_event(serial, NotifyEvent::Late);
            }
        }
    }

    /// Adds a task that the scheduler created. Its spec is copied from the state here, and verified
    /// once its cause is known.
    fn add_derived_task(&mut self, made: RecordRef, state: &State) -> Verdict {
        let view = state
            .task_view(made)
            .ok_or_else(|| Violation::new("S8", format!("{made:?} is gone")))?;
        hold!("S36", !self.by_id.contains_key(&view.id), "{} is made twice", view.id);
        let serial = made.serial.0;
        self.add(made, view.id.clone(), RecordKind::OneOff, (*view.profile).clone(), self.at)?;
        self.by_id.insert(view.id.clone(), serial);
        let of = self.enter_step(&view.id, serial);
        let payload_hash = xxh3_64(&view.payload);
        self.payload_sizes.insert(payload_hash, view.payload.len());
        self.largest_payload = self.largest_payload.max(view.payload.len() as u64);
        if let Some(task) = self.records.get_mut(&serial) {
            (task.payload_hash, task.priority, task.flow.workflow) =
                (payload_hash, view.priority, of);
            task.visible.name = if view.name == view.id { Box::default() } else { view.name };
        }
        Ok(())
    }

    /// S40: a notification belongs to an event that has no other.
    fn s40_notification_has_a_cause(
        &mut self,
        serial: u64,
        payload: &[u8],
    ) -> Result<LedgerEvent, Violation> {
        let id = self.id_of(serial);
        let (expected, meaning) = if id.starts_with("cluster~") {
            (self.s48_take_default_notification(&id, payload)?, LedgerEvent::NotifiedByDefault)
        } else {
            let place = self.flows.due_notifications.iter().position(|it| it.matches(&id, payload));
            (place.map(|place| self.flows.due_notifications.remove(place)), LedgerEvent::Notified)
        };
        let Some(expected) = expected else {
            let (payload, owed) = (String::from_utf8_lossy(payload), &self.flows.due_notifications);
            hold!(
                "S40",
                false,
                "{id} has no cause: {payload}; due are {owed:?} and {:?}",
                self.defaults
            );
            return Ok(meaning);
        };
        self.s40_notification_matches(&self.records[&serial], payload, &expected)?;
        Ok(meaning)
    }

    /// Finishes a run that no command has finished. S122: it has no children or undos left.
    pub(super) fn finish_by_alarm(&mut self, serial: u64, status: TaskStatus) -> Verdict {
        if self.records[&serial].ending().is_some() {
            return self.finish_ending(serial, status);
        }
        self.conclude_by_alarm(serial, status)?;
        let run = &self.records[&serial];
        hold!("S122", run.done.is_some(), "{} ends as {status:?} too early: {run:?}", run.id);
        Ok(())
    }

    /// S41: a run that gets its outcome without a command has reached a timeout, or its steps,
    /// upstream tasks or parent explain it.
    pub(super) fn conclude_by_alarm(&mut self, serial: u64, status: TaskStatus) -> Verdict {
        let (run, at) = (&self.records[&serial], self.at);
        if status == TaskStatus::Cancelled && self.is_unwanted(serial) {
            self.stop(serial, StopReason::Cancelled);
            return Ok(());
        }
        let alarms = [run.deadline(), self.queue_timeout(run, run.flow.queued_since.0, 0)];
        let has_come = alarms.iter().flatten().any(|alarm| *alarm <= at);
        let meaning =
            if run.open.is_some_and(|it| self.attempts[&it].instance == InstanceId::SCHEDULER) {
                self.s36_workflow_follows_steps(serial, status)?
            } else if status == TaskStatus::Cancelled && self.is_workflow_stopping(serial) {
                LedgerEvent::CancelledWaiting
            } else if !(has_come && status == TaskStatus::Failed)
                && self.may_end_by_upstreams(run, status)
            {
                LedgerEvent::FinishedByUpstream
            } else {
                let right = has_come && status == TaskStatus::Failed && run.open.is_none();
                hold!(
                    "S41",
                    right,
                    "{} ends as {status:?} at {at}; its alarms are {alarms:?}: {run:?}",
                    run.id
                );
                LedgerEvent::AlarmExpired
            };
        let end = match status {
            TaskStatus::Succeeded => FinalStatus::Succeeded,
            TaskStatus::Failed => FinalStatus::Failed,
            TaskStatus::Skipped => FinalStatus::Skipped,
            _ => FinalStatus::Cancelled,
        };
        let run = &self.records[&serial];
        let is_cleanup = run.profile.conditions().on_failure == OnFailure::Only;
        let reason = match meaning {
            LedgerEvent::AlarmExpired if run.deadline().is_some_and(|end| end <= at) => {
                Some("deadline")
            }
            LedgerEvent::FinishedByUpstream if is_cleanup => Some("not_needed"),
            LedgerEvent::FinishedByUpstream => Some("upstream"),
            LedgerEvent::AlarmExpired => Some("queue_timeout"),
            _ => None,
        };
        if let Some(reason) = reason {
            self.records.entry(serial).and_modify(|run| run.visible.reason = reason.into());
        }
        if end == FinalStatus::Skipped {
            self.touched.skipped.insert(self.task_of(serial));
            self.skipped_by_upstreams(serial);
        }
        // S139: a run that its upstream tasks end has done nothing to compensate.
        let is_unstarted = meaning == LedgerEvent::FinishedByUpstream;
        if is_unstarted {
            self.end(serial, end, at);
        }
        if is_unstarted || self.conclude(serial, end) {
            self.count_failures(serial, end == FinalStatus::Succeeded, end == FinalStatus::Failed);
        }
        self.journals.observed.push(meaning);
        Ok(())
    }

    /// S41: no run waits beyond a timeout, or runs beyond its deadline without being stopped.
    fn s41_no_alarm_is_overdue(&self, run: &LedgerRecord) -> Verdict {
        let alarms = self.alarms(run);
        let ahead = alarms.iter().flatten().all(|alarm| *alarm > self.at);
        hold!("S41", ahead, "{} is unfinished at {}, beyond {alarms:?}: {run:?}", run.id, self.at);
        Ok(())
    }

    /// The earliest time at which an entry is needed for a deadline, a queue timeout, the end of a
    /// wait or a summary of suppressed notifications.
    pub fn first_alarm(&self) -> Option<Timestamp> {
        let runs = self.flows.watched.iter().map(|run| &self.records[run]);
        let alarms =
            runs.flat_map(|run| self.alarms(run).into_iter().chain([run.flow.journal.first_due()]));
        alarms.chain([self.defaults.summary_due()]).flatten().min()
    }

    /// The latest times at which a run's `deadline` and `queue_timeout` take effect.
    fn alarms(&self, run: &LedgerRecord) -> [Option<Timestamp>; 2] {
        let stops = run.open.is_some_and(|token| self.attempts[&token].stop.is_some())
            || run.is_unwinding();
        let task =
            if let RecordKind::Run { parent } = run.kind { &self.records[&parent] } else { run };
        let since = run.flow.queued_since.1.map(|since| since.max(task.resumed_at));
        [run.deadline().filter(|_| !stops), self.queue_timeout(run, since, 60)]
    }

    /// When a run's `queue_timeout` expires, allowing `grace` seconds after a queue pause.
    fn queue_timeout(
        &self,
        run: &LedgerRecord,
        since: Option<Timestamp>,
        grace: u64,
    ) -> Option<Timestamp> {
        let timeout = Duration::from_millis(run.profile.conditions().queue_timeout_ms?);
        let queue = &*run.profile.queue;
        let resumed =
            [queue, ""].into_iter().filter_map(|name| self.flows.resumed.get(name).copied());
        let since = resumed
            .map(|at| at + Duration::from_secs(grace))
            .fold(since.filter(|_| !self.is_paused(queue))?, Timestamp::max);
        Some(since + timeout)
    }
}
