//! Models debounce (S35): which task of a burst with one concurrency key runs, and by when, and
//! that none runs after a newer one (S49). It scans all unfinished tasks instead of keeping an index.

use std::collections::BTreeSet;

use dtask_core::spec::workflows::steps;
use dtask_core::spec::{Debounce, Overlap, Profile};
use dtask_core::time::Timestamp;

use super::{FinalStatus, Ledger, LedgerRecord, RecordKind};
use crate::check::{Verdict, hold};

/// The debounce state of a one-off task.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DebounceState {
    /// When the first task of its burst arrived.
    since: Timestamp,
    /// Whether it was triggered while it waited.
    pub(super) is_triggered: bool,
    /// Whether `postpone_max` made it due earlier than it asked.
    is_capped: bool,
}

impl Ledger {
    /// Whether `postpone_max` shortened a task's wait.
    pub fn is_debounce_capped(&self, serial: u64) -> bool {
        self.records.get(&serial).is_some_and(|task| task.burst.is_capped)
    }

    /// S35: a new task replaces the waiting task of its key, or is skipped for it, if both have the
    /// same policy. It is due by the burst's `postpone_max`.
    pub(super) fn apply_debounce(&mut self, serial: u64, at: Timestamp) {
        let Some(new) = self.records.get_mut(&serial) else { return };
        new.burst.since = at;
        let Some(debounce) =
            new.profile.debounce.filter(|_| matches!(new.kind, RecordKind::OneOff))
        else {
            return;
        };
        let new = new.clone();
        let others = self.unfinished().filter(|(other, _)| *other != serial);
        let met = others.filter(|(_, other)| other.is_debounced_by(&new, at));
        let met = met.filter(|(_, other)| self.may_merge(other, &new));
        let met: Vec<(u64, Timestamp)> =
            met.map(|(other, task)| (other, task.burst.since)).collect();
        self.touched.tasks.insert(serial);
        if debounce == Debounce::BufferOne && !met.is_empty() {
            return self.skip(serial, at);
        }
        let first = met.iter().map(|(_, since)| *since).min();
        for (other, _) in met {
            self.skip(other, at);
        }
        if let Some(new) = self.records.get_mut(&serial) {
            new.burst.since = first.unwrap_or(at);
            let latest = new.postpone_limit();
            new.burst.is_capped = first.is_some() && latest < new.not_before;
            new.not_before = new.not_before.min(latest);
            new.due_by = new.not_before;
        }
    }

    /// S49: a debounced task starts only while no other one of its key runs. The older ones with
    /// its policy are skipped, unless a client has asked for their first attempt.
    pub(super) fn s49_newest_task_runs_last(&mut self, serial: u64) -> Verdict {
        let Some(new) = self.record(serial) else {
            return Ok(());
        };
        hold!(
            "S49",
            !self.is_key_taken_by_debounce(new),
            "{} starts beside a debounced task",
            new.id
        );
        let Some(burst) = new.burst_name() else { return Ok(()) };
        let older = self.unfinished().filter(|(other, task)| {
            let is_wanted = task.is_pinned() && task.began.is_none();
            *other < serial && task.burst_name() == Some(burst) && !is_wanted
        });
        let older = older.filter(|(_, task)| self.may_merge(task, new));
        for other in older.map(|(other, _)| other).collect::<Vec<_>>() {
            self.skip(other, self.at);
        }
        Ok(())
    }

    /// S140: from level 5, only tasks that do the same work are merged.
    fn may_merge(&self, one: &LedgerRecord, other: &LedgerRecord) -> bool {
        let [one, other] = [one, other].map(|it| self.work_of(&it.profile, it.payload_hash));
        one == other || !self.is_at_level_5()
    }

    /// The types of a task and of its steps. No simulated payload names a program or a URL.
    pub(super) fn work_of<'a>(&'a self, task: &'a Profile, payload: u64) -> BTreeSet<&'a str> {
        let steps = self.flows.tables.get(&payload).filter(|_| *task.kind == *steps::KIND);
        let steps = steps.into_iter().flatten().map(|step| &step.work.profile);
        steps.chain([task]).map(|it| &*it.kind).collect()
    }

    /// Whether a debounced task with the run's concurrency key is running.
    pub(super) fn is_key_taken_by_debounce(&self, run: &LedgerRecord) -> bool {
        let (queue, key) = (&*run.profile.queue, &*run.profile.key);
        let holds = |(_, task): (u64, &LedgerRecord)| {
            task.open.is_some() && task.burst_name().is_some_and(|it| (it.0, it.1) == (queue, key))
        };
        self.open_with_key(run) > 0 && self.unfinished().any(holds)
    }

    fn skip(&mut self, serial: u64, at: Timestamp) {
        self.touched.skipped.insert(serial);
        if let Some(task) = self.records.get_mut(&serial) {
            let is_first_kept =
                task.profile.debounce == Some(Debounce::BufferOne) && task.began.is_none();
            task.visible.reason = if is_first_kept { "overlap" } else { "replaced" }.into();
        }
        self.end(serial, FinalStatus::Skipped, at);
    }
}

impl LedgerRecord {
    /// Whether `new` is debounced against this task.
    fn is_debounced_by(&self, new: &Self, at: Timestamp) -> bool {
        let waits = self.began.is_none() && !self.is_pinned();
        waits && self.burst_name() == new.burst_name() && self.postpone_limit() > at
    }

    /// Whether the task was edited or triggered, so that it is not replaced before it starts.
    const fn is_pinned(&self) -> bool {
        self.revision > 1 || self.burst.is_triggered
    }

    /// The queue, key and policy of a debounced task.
    fn burst_name(&self) -> Option<(&str, &str, Overlap)> {
        let debounce = self.profile.debounce.filter(|_| matches!(self.kind, RecordKind::OneOff))?;
        Some((&self.profile.queue, &self.profile.key, debounce.overlap()))
    }

    fn postpone_limit(&self) -> Timestamp {
        let most = self.profile.debounce.and_then(Debounce::postpone_max_ms);
        most.map_or(Timestamp::MAX, |ms| self.burst.since.plus_micros(1_000 * ms as i64))
    }
}
