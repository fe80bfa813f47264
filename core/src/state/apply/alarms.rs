//! Alarms: at the end of each entry, runs are checked whose deadline, queue timeout, lateness or
//! wait is due, or whose dependency has just finished (P17.1).
//!
//! A check reads only the current replicated rows, so a spurious alarm is harmless. An entry checks
//! a limited number of runs, and the rest stay due.

use core::time::Duration;

use crate::id::Slot;
use crate::limits;
use crate::seeded_bugs::Bug;
use crate::spec::{NotifyEvent, Profile, StopReason};
use crate::state::changes::Changes;
use crate::state::rows::record::{Hold, Phase, Record, flag};
use crate::state::rows::run_conditions::FinishReason;
use crate::state::view::{RunCause, TaskStatus};
use crate::state::{State, durable, keys, notifications, workflows};
use crate::time::Timestamp;

/// The times at which a run's conditions still need a check.
struct AlarmTimes {
    /// The start of the period that `queue_timeout` measures.
    since: Option<Timestamp>,
    queue_timeout: Option<Timestamp>,
    deadline: Option<Timestamp>,
    late: Option<Timestamp>,
    /// When the first pending entry of the journal ends.
    wait: Option<Timestamp>,
}

impl State {
    /// Sets the alarms of the runs that the entry touched, and checks the runs whose alarm is due.
    pub(in crate::state) fn run_alarms(&mut self, changes: &mut Changes) {
        if self.records.are_plain() && !notifications::has_default_late(self) {
            return;
        }
        let (mut watched, mut work) = (0, 0);
        loop {
            while let Some(&slot) = self.records.touched().get(watched) {
                self.set_alarm(slot);
                watched += 1;
            }
            let due =
                self.records.all_conditions().first_alarm().filter(|(at, _)| *at <= self.meta.at);
            let Some((_, slot)) = due.filter(|_| work < limits::ROWS_PER_COMMAND_MAX) else {
                return;
            };
            // Visiting 16 dependencies costs about as much as touching one record.
            work += 1 + self
                .records
                .conditions(slot)
                .map_or(0, |run_conditions| run_conditions.dependencies().len() / 16);
            let reported = changes.resolved_dependencies;
            let run = self.records.reference(slot);
            let journal = self.journal_records(run);
            self.edit(slot).conditions_head(|head| head.alarm = None);
            self.check_conditions(slot, changes);
            keys::promote_touched_keys(self);
            self.set_alarm(slot);
            work += journal.saturating_sub(self.journal_records(run));
            work +=
                self.records.touched().len() - watched + changes.resolved_dependencies - reported;
        }
    }

    /// Makes a run's alarm due now, because something that it may wait for has happened.
    pub(in crate::state) fn alarm_now(&mut self, slot: Slot) {
        let at = self.meta.at;
        self.edit(slot)
            .conditions_head(|head| head.alarm = Some(head.alarm.map_or(at, |set| set.min(at))));
    }

    /// Advances a run's alarm to the earliest time that its conditions need.
    pub(in crate::state) fn set_alarm(&mut self, slot: Slot) {
        let Some(AlarmTimes { since, queue_timeout, deadline, late, wait }) =
            self.alarm_times(slot)
        else {
            return;
        };
        let held = self
            .records
            .conditions(slot)
            .map_or((None, None), |it| (it.head.alarm, it.head.queued_since));
        let alarm = [held.0, queue_timeout, deadline, late, wait].into_iter().flatten().min();
        if held != (alarm, since) {
            self.edit(slot)
                .conditions_head(|head| (head.alarm, head.queued_since) = (alarm, since));
        }
    }

    /// Enforces a run's conditions at the current time. Upholds S41.
    fn check_conditions(&mut self, slot: Slot, changes: &mut Changes) {
        durable::advance_ending(self, slot, changes);
        let Some(times) = self.alarm_times(slot) else { return };
        let at = self.meta.at;
        let is_due = |time: Option<Timestamp>| time.is_some_and(|time| time <= at);
        if is_due(times.late) {
            self.edit(slot).conditions_head(|head| head.late_notified = true);
            notifications::notify(self, slot, NotifyEvent::Late, changes);
        }
        durable::end_due_waits(self, slot, changes);
        let running = self.records.require(slot).filter(|run| run.phase == Phase::Running);
        match running.map(|run| run.last_token) {
            Some(token) => {
                if is_due(times.deadline) {
                    self.touch_run(slot);
                    self.stop_attempt(token, StopReason::TimedOut, changes);
                }
                workflows::advance(self, slot, token, changes);
            }
            None if is_due(times.deadline) => {
                self.finish_with_reason(slot, TaskStatus::Failed, FinishReason::Deadline, changes)
            }
            None if is_due(times.queue_timeout) => self.finish_with_reason(
                slot,
                TaskStatus::Failed,
                FinishReason::QueueTimeout,
                changes,
            ),
            None => workflows::check_upstreams(self, slot, changes),
        }
    }

    /// Finishes a run that has no open attempt, and records the reason.
    pub(in crate::state) fn finish_with_reason(
        &mut self,
        slot: Slot,
        status: TaskStatus,
        reason: FinishReason,
        changes: &mut Changes,
    ) {
        self.touch_run(slot);
        self.edit(slot).unlink();
        self.edit(slot).conditions_head(|head| head.finish_reason = Some(reason));
        self.finish(slot, status, changes);
    }

    /// Returns `None` unless `slot` holds an unfinished run.
    fn alarm_times(&self, slot: Slot) -> Option<AlarmTimes> {
        let run =
            self.records.get(slot).filter(|run| !run.is_done() && !run.has(flag::RECURRING))?;
        let (interned, own) = (self.records.profile(run.profile)?, self.records.conditions(slot));
        if interned.plain && own.is_none() && !notifications::has_default_late(self) {
            return None;
        }
        let (profile, head) = (&interned.profile, own.map(|own| &own.head));
        let conditions = profile.conditions();
        // During a resume the run can be `Held` without a cause, until its predecessor is admitted.
        let queues = || {
            run.is_runnable()
                || run.phase == Phase::Held
                    && matches!(self.records.hold_of(slot, run), None | Some(Hold::Previous(_)))
        };
        let timeout = conditions.queue_timeout_ms.filter(|_| queues());
        let since =
            timeout.map(|_| head.and_then(|head| head.queued_since).unwrap_or(self.meta.at));
        let stops = || {
            self.attempts.open(run.last_token).is_some_and(|open| open.stop.is_some())
                || self.records.ending(slot).is_some_and(|it| it.status != TaskStatus::Succeeded)
        };
        let unstarted =
            || run.attempts == 0 || profile.has_steps() && !workflows::has_started_step(self, slot);
        let not_notified = head.is_none_or(|head| !head.late_notified);
        Some(AlarmTimes {
            since,
            queue_timeout: since.zip(timeout).map(|(since, timeout)| {
                self.queue_timeout(&profile.queue, since, Duration::from_millis(timeout.max(1)))
            }),
            deadline: deadline(run, profile).filter(|_| !stops()),
            late: conditions
                .url(NotifyEvent::Late)
                .map(|_| conditions.late_after())
                .or_else(|| notifications::default_late_after(self, slot))
                .filter(|_| not_notified && unstarted())
                .map(|late_after| run.due_since() + late_after),
            wait: own.and_then(|own| own.journal()?.first_due()),
        })
    }

    /// When a queue timeout expires, counted from `since` or from the latest resume (P17.2). A
    /// resume touches no run, so paused runs poll for it, all on the same whole minutes.
    fn queue_timeout(&self, queue: &str, since: Timestamp, timeout: Duration) -> Timestamp {
        const MINUTE: i64 = 60_000_000;
        let queue = if Bug::QueueTimeoutCountsPause.is_on() { "" } else { queue };
        if self.pause_of(queue).or(self.pause_of("")).is_some() {
            let earliest = self.meta.at + timeout;
            return earliest.plus_micros(MINUTE - earliest.as_micros().rem_euclid(MINUTE));
        }
        let resumed =
            [queue, ""].into_iter().filter_map(|name| self.cluster.resumed.get(name).copied());
        resumed.fold(since, Timestamp::max) + timeout
    }

    /// Records when a queue or the cluster resumed. Keeps the newest `QUEUES_PAUSED_MAX` times.
    pub(in crate::state) fn note_resumed(&mut self, queue: &str) {
        if self.records.all_conditions().is_empty() {
            return;
        }
        let resumed = &mut self.cluster.resumed;
        resumed.insert(queue.into(), self.meta.at);
        if resumed.len() > limits::QUEUES_PAUSED_MAX
            && let Some((earliest, _)) = resumed.iter().min_by_key(|(_, at)| **at)
        {
            resumed.remove(&earliest.clone());
        }
    }
}

/// The time by which a run must finish. For a backfill run it counts from the run's creation,
/// because its fire time is long past.
pub(in crate::state) fn deadline(run: &Record, profile: &Profile) -> Option<Timestamp> {
    let span = Duration::from_millis(profile.conditions().deadline_ms?);
    let is_backfill = run.has(flag::RUN) && run.body.run_head().cause == RunCause::Backfill;
    Some(if is_backfill { run.created_at } else { run.due_since() } + span)
}
