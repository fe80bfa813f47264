//! What people are told about skipped fire times (S40) and about failing one-off tasks (S46).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dtask_core::ask::FailingType;
use dtask_core::id::{RecordRef, Serial};
use dtask_core::limits;
use dtask_core::member::SECOND;
use dtask_core::spec::{Conditions, Event, Overlap};
use dtask_core::state::{Fire, State};
use dtask_core::time::Timestamp;

use super::{Kind, Ledger};
use crate::check::{Verdict, hold};

/// A failure counts for at least this long.
const WINDOW: Duration = Duration::from_secs(3_000);

/// The ledger's records for both invariants.
#[derive(Debug, Default)]
pub(super) struct Alerts {
    /// The fire times that the current entry took.
    taken: Vec<Taken>,
    /// Schedules and events whose current streak has had its notification.
    notified: BTreeSet<(u64, Event)>,
    /// Finished runs of one-off tasks, by queue and type.
    results: BTreeMap<(Box<str>, Box<str>), Results>,
}

#[derive(Debug)]
struct Taken {
    task: u64,
    conditions: Conditions,
    /// `conditions` are the cluster's defaults.
    is_default: bool,
    fire_time: Timestamp,
    missed: bool,
    /// The unfinished run that costs the schedule a fire time.
    blocker: Option<RecordRef>,
}

#[derive(Debug, Default)]
struct Results {
    failures: Vec<Timestamp>,
    has_success: bool,
}

impl Ledger {
    /// Records a fire time, before its run is added.
    pub(super) fn note_fire(&mut self, fire: &Fire<'_>) {
        let (task, missed) = (fire.target.serial.0, fire.skip == Some("misfire"));
        let Some(record) = self.records.get(&task).filter(|_| missed || fire.skip.is_none()) else {
            return;
        };
        let replaces = matches!(
            self.policy(task),
            Overlap::BufferLatest | Overlap::CancelRunning | Overlap::TerminateRunning
        ) && self.group(task).any(|(_, run)| run.began.is_none() && !run.by_hand);
        let skips =
            self.overlaps(task) || self.runs_left(task).len() >= limits::UNFINISHED_RUNS_MAX;
        let oldest = self.group(task).next();
        let blocker =
            oldest.filter(|(_, run)| !missed && (skips || replaces && run.began.is_some()));
        let blocker =
            blocker.map(|(serial, run)| RecordRef { slot: run.slot, serial: Serial(serial) });
        let defaults = self.default_conditions(record);
        let is_default = defaults.is_some();
        let conditions = defaults.unwrap_or_else(|| record.profile.conditions().clone());
        self.alerts.taken.push(Taken {
            task,
            conditions,
            is_default,
            fire_time: fire.fire_time,
            missed,
            blocker,
        });
    }

    /// A revived schedule starts without a streak.
    pub(super) fn end_streaks(&mut self, task: u64) {
        self.alerts.notified.retain(|(serial, _)| *serial != task);
    }

    /// The notifications that the entry owes for its fire times, each as `TASK~EVENT`.
    pub(super) fn owed_for_skips(&mut self, state: &State) -> Vec<String> {
        let mut owed = Vec::new();
        let taken = std::mem::take(&mut self.alerts.taken);
        for it in taken.into_iter().filter(|_| state.level() >= SECOND) {
            let notified = &mut self.alerts.notified;
            if !it.missed {
                notified.remove(&(it.task, Event::Missed));
            }
            let (event, is_late) = match it.blocker.and_then(|run| state.run_of(run)) {
                Some((_, run)) => {
                    let late_after = it.conditions.late_after_ms.unwrap_or(600_000);
                    let age = it.fire_time.since(run.scheduled_for);
                    (Event::Overlap, age >= Duration::from_millis(late_after))
                }
                None if it.missed => (Event::Missed, true),
                None => {
                    notified.remove(&(it.task, Event::Overlap));
                    continue;
                }
            };
            let fallback = it.conditions.url(Event::Late).filter(|_| is_late);
            let url = it.conditions.url(event).or(fallback);
            match url.filter(|_| notified.insert((it.task, event))) {
                Some(url) if it.is_default => self.owe_default(it.task, event, url),
                Some(_) => owed.push(format!("{}~{}", self.records[&it.task].id, event.name())),
                None => {}
            }
        }
        owed
    }

    /// S24: at level 1 no task names an event that release 0.1.0 cannot decode.
    pub(super) fn s24_no_task_needs_a_higher_level(&self, state: &State) -> Verdict {
        let tasks = self.touched.tasks.iter().filter(|_| state.level() < SECOND);
        for task in tasks.filter_map(|serial| self.records.get(serial)) {
            let names = |event| task.profile.conditions().url(event).is_some();
            let is_new = names(Event::Missed)
                || names(Event::Overlap)
                || task.profile.conditions().no_default_notify;
            hold!("S24", !is_new, "{} names a level 2 event at level 1", task.id);
        }
        Ok(())
    }

    /// Records the end of a run.
    pub(super) fn note_result(&mut self, serial: u64, succeeded: bool, failed: bool) {
        let Some(run) = self.records.get(&serial) else { return };
        let is_one_off = match run.kind {
            Kind::OneShot => true,
            Kind::Run { parent } => self.records[&parent].recurrence().is_none(),
            Kind::Recurring { .. } | Kind::Again { .. } => false,
        };
        if is_one_off {
            let key = (run.profile.queue.clone(), run.profile.kind.clone());
            let results = self.alerts.results.entry(key).or_default();
            results.has_success |= succeeded;
            results.failures.extend((failed && run.flow.of.is_none()).then_some(self.at));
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
