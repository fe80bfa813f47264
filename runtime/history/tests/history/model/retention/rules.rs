//! The rules of retention, from docs/guides/failures.md and docs/operations/settings.md.
//!
//! - A run with its journal, an attempt and a finished task each expire at a fixed time after their
//!   own end. That time is the task's `retain`, or else the default retention.
//! - An unfinished task keeps its latest run, with the attempts and the journal.
//! - No retention reaches the rows of a task whose id has been used again.
//! - The default retention keeps whatever ended before it was set. It keeps a failed run, with its
//!   attempts, its task and its steps, until `retain_failed` after the end of that run.
//! - A task's row is deleted last.

use std::collections::{BTreeMap, BTreeSet};

use dtask_core::spec::conditions::KEEP_FOREVER;
use dtask_core::state::Retention;
use dtask_core::state::view::TaskStatus;
use dtask_core::time::Timestamp;

use crate::model::history::{History, Role, Run, Task};

/// What a sweep does with a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Kept,
    /// The row has expired, but may stay as long as a related task does.
    Deferrable,
    Deleted,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Sweep {
    pub(super) now: Timestamp,
    /// `None` for the sweep of the tasks that have their own `retain`.
    pub(super) default: Option<Retention>,
}

/// The retention of one task, at the time of a sweep.
#[derive(Clone, Copy)]
struct Policy {
    now: Timestamp,
    retention: Retention,
}

impl Sweep {
    /// The fate of each of `rows`, which are the change numbers in the database.
    pub(super) fn fates(&self, history: &History, rows: &BTreeSet<u64>) -> BTreeMap<u64, Fate> {
        let mut fates = BTreeMap::from_iter(rows.iter().map(|number| (*number, Fate::Kept)));
        for task in history.current().filter(|task| rows.contains(&task.row.number)) {
            let Some(policy) = self.policy(task) else { continue };
            let mut fate = match self.default {
                Some(_) => policy.fate_by_root(history, task, rows),
                None => Fate::Deleted,
            };
            if fate == Fate::Kept {
                continue;
            }
            let mut expired = policy.expired_rows(task, rows);
            let end = task.row.view.finished_at;
            let has_failure = task.runs.iter().any(|run| policy.keeps_as_failure(run, rows))
                || task.row.view.status == TaskStatus::Failed && policy.keeps_failure_at(end);
            if policy.has_expired(end) && !has_failure {
                let mut others = task.runs.iter().flat_map(Run::numbers);
                if others.all(|number| expired.contains(&number) || !rows.contains(&number)) {
                    expired.insert(task.row.number);
                }
            } else if end.is_some() {
                // The old runs and attempts of a finished task can wait until the task expires.
                fate = Fate::Deferrable;
            }
            fates.extend(expired.intersection(rows).map(|number| (*number, fate)));
        }
        fates
    }

    /// `None` if this sweep does not apply to the task.
    fn policy(&self, task: &Task) -> Option<Policy> {
        match (self.default, task.retain_ms()) {
            (Some(retention), None) => Some(Policy { now: self.now, retention }),
            (None, Some(retain_ms)) => Policy::own(self.now, retain_ms),
            (Some(_), Some(_)) | (None, None) => None,
        }
    }
}

impl Policy {
    /// The policy of a task's own `retain`, unless that is forever.
    fn own(now: Timestamp, retain_ms: u64) -> Option<Self> {
        let retention =
            Retention { retain_ms, since: Timestamp::default(), failed_ms: Some(retain_ms) };
        (retain_ms != KEEP_FOREVER).then_some(Self { now, retention })
    }

    fn has_expired(&self, end: Option<Timestamp>) -> bool {
        let Retention { retain_ms, since, .. } = self.retention;
        end.is_some_and(|end| end >= since && end < self.now.minus_ms(retain_ms))
    }

    fn keeps_failures_longer(&self) -> bool {
        self.retention.failed_ms != Some(self.retention.retain_ms)
    }

    fn keeps_failure_at(&self, end: Option<Timestamp>) -> bool {
        self.keeps_failures_longer()
            && self.retention.failed_ms.is_none_or(|ms| end >= Some(self.now.minus_ms(ms)))
    }

    /// Whether `retain_failed` protects a run. It cannot bring back one that a sweep has deleted.
    fn keeps_as_failure(&self, run: &Run, rows: &BTreeSet<u64>) -> bool {
        run.has_failed()
            && (!run.has_row || rows.contains(&run.row.number))
            && self.keeps_failure_at(run.row.view.finished_at)
    }

    /// The task's expired runs, attempts and journal rows.
    fn expired_rows(&self, task: &Task, rows: &BTreeSet<u64>) -> BTreeSet<u64> {
        let mut runs = Vec::from_iter(&task.runs);
        if task.row.view.finished_at.is_none() {
            runs.pop();
        }
        let mut expired = BTreeSet::new();
        for run in runs.into_iter().filter(|run| !self.keeps_as_failure(run, rows)) {
            let attempts = run.attempts.iter().filter(|it| self.has_expired(it.view.finished_at));
            expired.extend(attempts.map(|row| row.number));
            if self.has_expired(run.row.view.finished_at) {
                expired.extend(run.has_row.then_some(run.row.number));
                expired.extend(run.journal.iter().map(|row| row.number));
            }
        }
        expired
    }

    /// What the default retention does with the expired rows of a task, given the task that has
    /// created it.
    fn fate_by_root(&self, history: &History, task: &Task, rows: &BTreeSet<u64>) -> Fate {
        let Some(origin) = task.origin.filter(|it| it.role != Role::DefaultNotification) else {
            return Fate::Deleted;
        };
        let root = &history.tasks[origin.root];
        let is_step_of_failure =
            origin.role == Role::Step && self.keeps_as_failure(&root.runs[origin.run], rows);
        // The database knows only the settings and the status of the latest task with an id.
        let latest = &history.tasks[history.latest[&root.row.view.id]];
        let latest = Some(latest).filter(|it| rows.contains(&it.row.number));
        if let Some(root) = latest.filter(|_| !root.is_replaced) {
            // The task was created before an edit gave its root a `retain`.
            let is_kept = match root.retain_ms().map(|ms| Self::own(self.now, ms)) {
                Some(Some(own)) => !own.has_expired(task.row.view.finished_at),
                Some(None) => true,
                None => is_step_of_failure,
            };
            if is_kept {
                return Fate::Kept;
            }
        }
        let may_wait = latest.is_some_and(|it| {
            it.retain_ms().is_some() || self.keeps_failures_longer() && it.has_failed_last()
        });
        if may_wait || root.is_replaced && is_step_of_failure {
            Fate::Deferrable
        } else {
            Fate::Deleted
        }
    }
}
