//! Queries for `dtask troubles`. Failing and overrunning schedules have their own indexes, so the
//! cost of a query depends only on the size of its result.

use alloc::vec::Vec;

use super::tasks::outcome_text;
use crate::id::{RecordRef, Token};
use crate::spec::{AttemptOutcome, ReasonCode};
use crate::state::State;
use crate::state::index::queues::ClassId;
use crate::state::rows::record::{Phase, flag};
use crate::state::rows::schedules::MissedFire;
use crate::state::view::{PauseView, RunView, TaskStatus};
use crate::time::Timestamp;

/// A schedule whose latest runs have failed.
#[derive(Clone, Copy, Debug)]
pub struct FailingSchedule<'a> {
    pub id: &'a str,
    /// The number of consecutive failures.
    pub failures: u32,
    /// When the first of these failures happened or, if that is unknown, the latest success.
    pub since: Timestamp,
    /// The latest finished run.
    pub last_run: Option<&'a RunView>,
}

/// A schedule whose fire times come while an earlier run is unfinished.
#[derive(Clone, Copy, Debug)]
pub struct BusySchedule<'a> {
    pub id: &'a str,
    /// When its oldest unfinished run was due.
    pub since: Timestamp,
    /// Whether that run has an open attempt.
    pub running: bool,
    /// The number of runs that were created after it.
    pub later: u32,
    /// Whether the latest finished run was skipped.
    pub skips: bool,
}

/// A run of a task that has no schedule.
#[derive(Clone, Copy, Debug)]
pub struct OneOffRun<'a> {
    /// The qualified name of its queue.
    pub queue: &'a str,
    pub kind: &'a str,
    /// The number of attempts that failed and were retried.
    pub retries: u16,
    pub is_live: bool,
    pub is_running: bool,
    /// The run is durable, and is ending or has last stopped at a wait, which may be over by now.
    pub is_suspended: bool,
}

impl State {
    /// Describes a run, unless it belongs to a schedule.
    pub fn one_off_run(&self, run: RecordRef) -> Option<OneOffRun<'_>> {
        let record = self.record(run).filter(|record| !record.has(flag::RECURRING))?;
        if record.has(flag::RUN) && self.recurrence(record.body.run_head().parent).is_some() {
            return None;
        }
        let profile = &self.records.profile(record.profile)?.profile;
        Some(OneOffRun {
            queue: &profile.queue,
            kind: &profile.kind,
            retries: record.failures,
            is_live: !record.is_done(),
            is_running: record.phase == Phase::Running,
            is_suspended: self
                .records
                .journal(run.slot)
                .is_some_and(|it| !it.head.awaits.is_empty() || it.head.ending.is_some()),
        })
    }

    /// The error of an attempt that has ended, or its outcome if it reported no error.
    pub fn error_of(&self, token: Token) -> Option<&str> {
        let ending = self.attempts.get(token.0)?.result.as_deref()?;
        Some(if ending.error().is_empty() { outcome_text(ending.outcome) } else { ending.error() })
    }

    /// The headline of an attempt that has failed, timed out or been lost.
    pub fn failure_of(&self, token: Token) -> Option<alloc::string::String> {
        use AttemptOutcome::{Failed, Lost, TimedOut};
        let ending = self.attempts.get(token.0)?.result.as_deref()?;
        let error = crate::stored_text::display(ending.error());
        matches!(ending.outcome, Failed | TimedOut | Lost)
            .then(|| ending.outcome.headline(&error, ending.exit_code))
    }

    /// How many schedules have a missed fire time as their latest run.
    pub fn missed_len(&self) -> usize {
        self.records.schedules().missed().len()
    }

    /// The active schedules among the first `max` whose latest open fire time was missed.
    pub(crate) fn missed(&self, max: usize) -> impl Iterator<Item = (&str, MissedFire)> {
        self.records.schedules().missed().iter().take(max).filter_map(|&slot| {
            let (record, schedule) =
                (self.records.require(slot)?, self.records.require_series(slot)?);
            let is_active = !record.is_done() && !schedule.is_paused;
            Some((record.body.id(), schedule.missed().filter(|_| is_active)?))
        })
    }

    pub fn failing_len(&self) -> usize {
        self.records.schedules().failing().len()
    }

    /// The unfinished schedules whose latest runs have failed.
    pub fn failing(&self) -> impl Iterator<Item = FailingSchedule<'_>> {
        self.records.schedules().failing().iter().filter_map(|&slot| {
            let (record, schedule) =
                (self.records.require(slot)?, self.records.require_series(slot)?);
            let since = match schedule.failures {
                1 => schedule.last_failure_at,
                _ => schedule.streak_start.or(schedule.last_success_at),
            };
            (!record.is_done()).then(|| FailingSchedule {
                id: record.body.id(),
                failures: schedule.failures,
                since: since.unwrap_or(record.created_at),
                last_run: schedule.last_run.as_ref(),
            })
        })
    }

    pub fn busy_len(&self) -> usize {
        self.records.schedules().busy().len()
    }

    /// The schedules whose oldest unfinished run has outlasted a later fire time.
    pub fn busy(&self) -> impl Iterator<Item = BusySchedule<'_>> {
        self.records.schedules().busy().iter().filter_map(|&slot| {
            let (record, schedule) =
                (self.records.require(slot)?, self.records.require_series(slot)?);
            let mut runs =
                schedule.live.iter().map(|(number, run)| (*number, self.records.require(*run)));
            // A concurrent run, such as a backfill run, blocks no other run.
            let (number, run) = runs.find_map(|(number, run)| {
                let run = run.filter(|run| !run.body.run_head().concurrent)?;
                Some((number, run))
            })?;
            let passed = schedule.last_fire_time > Some(run.due_since());
            let last = schedule.last_run.as_ref();
            passed.then(|| BusySchedule {
                id: record.body.id(),
                since: run.due_since(),
                running: matches!(run.phase, Phase::Running),
                later: schedule.runs.saturating_sub(number),
                skips: last.is_some_and(|last| {
                    last.status == TaskStatus::Skipped
                        && last.reason_code() != Some(ReasonCode::Closed)
                }),
            })
        })
    }

    /// The paused tasks among the first `max` with extras, and whether more have extras.
    pub fn paused_tasks(&self, max: usize) -> (Vec<(&str, &PauseView)>, bool) {
        let paused = self.records.all_extras().iter().take(max).filter_map(|(&slot, extras)| {
            Some((self.records.require(slot)?.body.id(), extras.paused.as_ref()?))
        });
        (paused.collect(), self.records.all_extras().len() > max)
    }

    /// All paused queues. The empty name is the whole cluster.
    pub fn paused_queues(&self) -> impl Iterator<Item = (&str, &PauseView)> {
        self.cluster.pauses.iter().map(|(queue, pause)| (&**queue, pause))
    }

    /// When the oldest run of a class became ready, ignoring runs whose key is at its limit.
    pub fn oldest_ready(&self, class: ClassId) -> Option<Timestamp> {
        let mut cursor = self.ready_cursor(class);
        loop {
            let run = self.oldest_of(&cursor)?;
            if !self.is_key_full(run.key) {
                return Some(run.since);
            }
            self.advance_cursor(&mut cursor, &run);
        }
    }
}
