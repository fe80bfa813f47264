//! Checks notifications about skipped fire times (S40) and reports of failing one-off tasks (S46).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dtask_core::api::FailingType;

use dtask_core::limits;
use dtask_core::member::LEVEL_2;
use dtask_core::spec::conditions::KEEP_FOREVER;
use dtask_core::spec::{NotifyEvent, Overlap};
use dtask_core::state::Fire;
use dtask_core::time::Timestamp;

use super::{Ledger, RecordKind};
use crate::check::{Verdict, hold};

/// A failure counts for at least this long.
const WINDOW: Duration = Duration::from_secs(3_000);

#[derive(Clone, Debug, Default)]
pub(super) struct Alerts {
    /// Schedules and events whose current streak has had its notification.
    notified: BTreeSet<(u64, NotifyEvent)>,
    /// Finished runs of one-off tasks, by queue and type.
    results: BTreeMap<(Box<str>, Box<str>), Results>,
}

/// What a fire time means for the `missed` and `overlap` streaks of its schedule.
#[derive(Clone, Debug)]
pub(super) struct FireSkip {
    task: u64,
    fire_time: Timestamp,
    missed: bool,
    /// The serial of the unfinished run that costs the schedule a fire time.
    blocker: Option<u64>,
}

#[derive(Clone, Debug, Default)]
struct Results {
    failures: Vec<Timestamp>,
    has_success: bool,
}

impl Ledger {
    /// Classifies a fire time before its run is added. `None` if it affects no streak.
    pub(super) fn classify_skip(&self, fire: &Fire<'_>) -> Option<FireSkip> {
        let (task, missed) = (fire.target.serial.0, fire.skip == Some("misfire"));
        if self.level < LEVEL_2 || !missed && fire.skip.is_some() {
            return None;
        }
        let replaces =
            matches!(
                self.overlap_policy(task),
                Overlap::BufferLatest | Overlap::CancelRunning | Overlap::TerminateRunning
            ) && self.overlapping_runs(task).any(|(_, run)| run.began.is_none() && !run.is_manual);
        let skips = self.skips_for_overlap(task)
            || self.unfinished_runs(task).len() >= limits::UNFINISHED_RUNS_MAX;
        let oldest = self.overlapping_runs(task).next();
        let blocker =
            oldest.filter(|(_, run)| !missed && (skips || replaces && run.began.is_some()));
        let blocker = blocker.map(|(serial, _)| serial);
        Some(FireSkip { task, fire_time: fire.fire_time, missed, blocker })
    }

    /// A revived schedule starts without a streak.
    pub(super) fn end_streaks(&mut self, task: u64) {
        self.alerts.notified.retain(|(serial, _)| *serial != task);
    }

    /// Expects the notification that starts a streak, or ends the streak.
    pub(super) fn expect_skip_notification(
        &mut self,
        FireSkip { task, fire_time, missed, blocker }: FireSkip,
    ) {
        let record = &self.records[&task];
        let defaults = self.default_conditions(record);
        let conditions = defaults.clone().unwrap_or_else(|| record.profile.conditions().clone());
        let notified = &mut self.alerts.notified;
        if !missed {
            notified.remove(&(task, NotifyEvent::Missed));
        }
        let (event, number, is_late) = match blocker.map(|run| &self.records[&run].visible) {
            Some(run) => {
                let late_after = Duration::from_millis(conditions.late_after_ms.unwrap_or(600_000));
                (NotifyEvent::Overlap, run.number, fire_time.since(run.scheduled_for) >= late_after)
            }
            None if missed => (NotifyEvent::Missed, record.runs.len() as u32, true),
            None => {
                notified.remove(&(task, NotifyEvent::Overlap));
                return;
            }
        };
        let url = conditions.url(event).or(conditions.url(NotifyEvent::Late).filter(|_| is_late));
        if let Some(url) = url.filter(|_| notified.insert((task, event))) {
            self.expect_notification(task, number, event, url, defaults.is_some());
        }
    }

    /// S24: at level 1 no task uses a feature that release 0.1.0 cannot decode.
    pub(super) fn s24_task_fits_the_level(&self, serial: u64) -> Verdict {
        if let Some(task) = self.record(serial).filter(|_| self.level < LEVEL_2) {
            let conditions = task.profile.conditions();
            let is_new_url = |(event, url): &(NotifyEvent, Box<str>)| {
                matches!(event, NotifyEvent::Missed | NotifyEvent::Overlap)
                    || url.starts_with("secret:")
            };
            let is_new = conditions.notify.iter().any(is_new_url)
                || conditions.no_default_notify
                || conditions.retain_ms == Some(KEEP_FOREVER)
                || !task.trace.is_empty();
            hold!("S24", !is_new, "{} uses a level 2 feature at level 1", task.id);
        }
        Ok(())
    }

    /// Forgets the finished runs that S46 counts.
    pub fn forget_results(&mut self) {
        self.alerts.results.clear();
    }

    /// Records the end of a run.
    pub(super) fn record_result(&mut self, serial: u64, succeeded: bool, failed: bool) {
        let Some(run) = self.records.get(&serial) else { return };
        let is_one_off = match run.kind {
            RecordKind::OneOff => true,
            RecordKind::Run { parent } => self.records[&parent].recurrence().is_none(),
            RecordKind::Recurring { .. } | RecordKind::Rerun { .. } => false,
        };
        if is_one_off {
            let key = (run.profile.queue.clone(), run.profile.kind.clone());
            let results = self.alerts.results.entry(key).or_default();
            results.has_success |= succeeded;
            results.failures.extend((failed && run.flow.workflow.is_none()).then_some(self.at));
        }
    }

    /// S46: a reported failure happened, and a queue and type with 3 recent failures and no success
    /// is reported.
    pub fn s46_failures_are_reported(&self, reported: &[FailingType<'_>]) -> Verdict {
        for it in reported {
            let results = self.alerts.results.get(&(it.queue.into(), it.kind.into()));
            let failed = results.map_or(0, |results| results.failures.len() as u64);
            let unfinished = self.unfinished().filter(|(_, run)| {
                (&*run.profile.queue, &*run.profile.kind) == (it.queue, it.kind) && run.counted > 0
            });
            let retrying = unfinished.count() as u64;
            hold!(
                "S46",
                it.failed <= failed && it.retrying <= retrying,
                "{it:?} is reported; {failed} runs failed and {retrying} have started and not ended"
            );
        }
        for ((queue, kind), results) in self.alerts.results.iter().filter(|it| !it.1.has_success) {
            let recent = results.failures.iter().filter(|at| self.at.since(**at) < WINDOW).count();
            let found = reported.iter().find(|it| (it.queue, it.kind) == (&**queue, &**kind));
            hold!(
                "S46",
                recent < 3 || found.is_some_and(|it| it.failed >= recent as u64),
                "{recent} runs of type {kind} in queue {queue} failed; the report is {found:?}"
            );
        }
        Ok(())
    }
}
