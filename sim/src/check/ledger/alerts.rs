//! Checks notifications about skipped fire times (S40) and reports of failing one-off tasks (S46).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dtask_core::api::FailingType;

use dtask_core::limits;
use dtask_core::spec::{NotifyEvent, Overlap};
use dtask_core::state::Fire;
use dtask_core::time::Timestamp;

use super::{Ledger, LedgerRecord, RecordKind};
use crate::check::{Verdict, hold};

/// A failure counts for at least this long.
const WINDOW: Duration = Duration::from_secs(3_000);

#[derive(Clone, Debug, Default)]
pub(super) struct Alerts {
    /// Schedules and events whose current streak has had its notification.
    notified: BTreeSet<(u64, NotifyEvent)>,
    /// Finished runs of one-off tasks, by queue and type.
    results: BTreeMap<(Box<str>, Box<str>), Results>,
    /// When each run's latest attempt was retried, and how many retries the run has used.
    retried: BTreeMap<u64, (Timestamp, u32)>,
    /// The run whose attempt was closed last, until its result is recorded.
    closing: Option<u64>,
}

impl Alerts {
    pub(super) fn on_close(&mut self, run: u64, retry: Option<(Timestamp, u32)>) {
        self.retried.extend(retry.filter(|(_, used)| *used > 0).map(|retry| (run, retry)));
        self.closing = retry.is_none().then_some(run);
    }

    /// The result of a run that is ending is recorded without a report.
    pub(super) const fn on_ending(&mut self) {
        self.closing = None;
    }

    /// A durable run that records an entry has got past its failures.
    pub(super) fn on_progress(&mut self, run: u64) {
        self.retried.remove(&run);
    }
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
    first_at: Option<Timestamp>,
    last_success_at: Option<Timestamp>,
    /// The failures that no recovery has cleared, and their attempts.
    counted: Vec<Timestamp>,
    attempts: u32,
    /// The failed compensations, less the successful retries of compensations.
    failed_undos: u32,
    succeeded: u64,
    successes_in_a_row: u64,
    failures_in_a_row: u64,
    /// The latest entry with a result, and whether it had a success, a failure, and a result
    /// without a worker's report. With all three, the ledger does not know their order.
    latest: (u64, [bool; 3]),
    is_unordered: bool,
}

impl Results {
    /// Whether a compensation has failed, or 3 attempts and either 1 run in 20 or 10 in a row.
    fn is_reported(&self, retrying: &[(Timestamp, u32)]) -> bool {
        let attempts = self.attempts + retrying.iter().map(|(_, used)| used).sum::<u32>();
        let failing = (self.counted.len() + retrying.len()) as u64;
        let streak = retrying.iter().filter(|(at, _)| Some(*at) > self.last_success_at).count();
        self.failed_undos > 0
            || attempts >= 3
                && (19 * failing >= self.succeeded || self.failures_in_a_row + streak as u64 >= 10)
    }

    /// A reported type has recovered once its successes in a row would, at the earlier rate, have
    /// included all its failures again, or 10 of them.
    fn succeed(&mut self, at: Timestamp) {
        let failed = self.counted.len() as u64;
        let earlier = failed + self.succeeded - self.successes_in_a_row;
        self.successes_in_a_row += 1;
        if self.is_reported(&[])
            && self.failed_undos == 0
            && self.successes_in_a_row * failed >= failed.min(10) * earlier
        {
            (self.counted, self.attempts) = (Vec::new(), 0);
        }
        self.succeeded += 1;
        (self.failures_in_a_row, self.last_success_at) = (0, Some(at));
    }
}

impl Ledger {
    /// Classifies a fire time before its run is added. `None` if it affects no streak.
    pub(super) fn classify_skip(&self, fire: &Fire<'_>) -> Option<FireSkip> {
        let (task, missed) = (fire.target.serial.0, fire.skip == Some("misfire"));
        if !missed && fire.skip.is_some() {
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
        self.records.entry(task).and_modify(|task| task.visible.keeps_missed = None);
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

    /// Forgets the finished runs that S46 counts.
    pub fn forget_results(&mut self) {
        self.alerts.results.clear();
    }

    /// Records the end of a run.
    pub(super) fn record_result(&mut self, serial: u64, succeeded: bool, failed: bool) {
        let retries = self.alerts.retried.remove(&serial).map_or(0, |(_, used)| used);
        let is_indirect = self.alerts.closing.take() != Some(serial);
        let Some(run) = self.records.get(&serial).filter(|it| self.is_one_off(it)) else { return };
        let failed = failed && run.flow.workflow.is_none();
        let key = (run.profile.queue.clone(), run.profile.kind.clone());
        self.defaults.count_failure(&run.profile, failed);
        let is_unlisted = !self.keeps_next_compensation();
        let results = self.alerts.results.entry(key).or_default();
        results.first_at.get_or_insert(self.at);
        let [a, b, c] = if results.latest.0 == self.index { results.latest.1 } else { [false; 3] };
        results.latest = (self.index, [a || succeeded, b || failed, c || is_indirect]);
        results.is_unordered |= results.latest.1 == [true; 3];
        match run.kind {
            _ if !run.id.contains("~undo.") => {}
            RecordKind::OneOff => results.failed_undos += u32::from(failed && is_unlisted),
            _ => results.failed_undos = results.failed_undos.saturating_sub(succeeded.into()),
        }
        if succeeded {
            results.succeed(self.at);
        } else if failed {
            results.failures.push(self.at);
            results.counted.push(self.at);
            results.attempts += retries + 1;
            results.failures_in_a_row += 1;
            results.successes_in_a_row = 0;
        }
    }

    fn is_one_off(&self, run: &LedgerRecord) -> bool {
        match run.kind {
            RecordKind::OneOff => true,
            RecordKind::Run { parent } => self.records[&parent].recurrence().is_none(),
            RecordKind::Recurring { .. } | RecordKind::Rerun { .. } => false,
        }
    }

    /// S46: the report at `now` has exactly the failing types with their counts, as long as none of
    /// a type's results can have expired. After an hour all of them have.
    pub(super) fn s46_failures_are_counted(
        &self,
        now: Timestamp,
        reported: &[FailingType<'_>],
    ) -> Verdict {
        let mut types: BTreeMap<(&str, &str), Vec<_>> =
            reported.iter().map(|it| ((it.queue, it.kind), Vec::new())).collect();
        types.extend(
            self.alerts.results.keys().map(|(queue, kind)| ((&**queue, &**kind), Vec::new())),
        );
        for (run, retry) in
            self.alerts.retried.iter().filter_map(|(it, retry)| Some((self.record(*it)?, retry)))
        {
            // A retry that has run for 10 minutes no longer counts.
            let is_working = run.open.is_some() && now.since(retry.0) >= Duration::from_secs(600);
            if run.done.is_none()
                && run.flow.workflow.is_none()
                && self.is_one_off(run)
                && !is_working
                && !run.was_suspended()
                && run.ending().is_none()
            {
                types.entry((&run.profile.queue, &run.profile.kind)).or_default().push(*retry);
            }
        }
        let none = Results::default();
        for ((queue, kind), retrying) in types.into_iter().filter(|_| !self.is_restored) {
            let found = reported.iter().find(|it| (it.queue, it.kind) == (queue, kind));
            let results = self.alerts.results.get(&(queue.into(), kind.into())).unwrap_or(&none);
            let has_expired = now.since(self.at) > Duration::from_secs(3_600);
            hold!(
                "S46",
                !has_expired || found.is_none_or(|it| it.failed == 0),
                "{found:?} at {now}"
            );
            if results.is_unordered || results.first_at.is_some_and(|at| now.since(at) >= WINDOW) {
                continue;
            }
            let times =
                || results.counted.iter().copied().chain(retrying.iter().map(|(at, _)| *at));
            let counts = [results.counted.len() as u64, retrying.len() as u64, results.succeeded];
            let expected =
                results.is_reported(&retrying).then(|| (counts, times().min(), times().max()));
            let shown = found.map(|it| {
                ([it.failed, it.retrying, it.succeeded], Some(it.since), Some(it.task.since))
            });
            let is_right = shown == expected && found.is_none_or(|it| !it.error.is_empty());
            hold!("S46", is_right, "{kind} in {queue} has {expected:?} at {now}, not {found:?}");
        }
        Ok(())
    }

    /// S46: a reported failure happened, and a queue and type with 3 recent failures and no success
    /// is reported.
    pub fn s46_failures_are_reported(&self, reported: &[FailingType<'_>]) -> Verdict {
        for it in reported {
            let results = self.alerts.results.get(&(it.queue.into(), it.kind.into()));
            let failed = results.map_or(0, |results| results.failures.len() as u64);
            let unfinished = self.unfinished().filter(|(_, run)| {
                run.counted > 0 && (&*run.profile.queue, &*run.profile.kind) == (it.queue, it.kind)
            });
            let retrying = unfinished.take(it.retrying as usize).count() as u64;
            hold!(
                "S46",
                it.failed <= failed && it.retrying <= retrying,
                "{it:?} is reported; {failed} runs failed and {retrying} have started and not ended"
            );
        }
        for ((queue, kind), results) in self.alerts.results.iter().filter(|it| it.1.succeeded == 0)
        {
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
