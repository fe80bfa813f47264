//! The numbering of runs, and queries about unfinished runs and upcoming fire times.

use dtask_core::id::{InstanceId, RunNumber};
use dtask_core::spec::ReasonCode;
use dtask_core::state::SkippedFires;
use dtask_core::state::view::{RunCause, RunView, TaskStatus};
use dtask_core::time::Timestamp;

use super::fires::is_missed;
use super::{Ledger, LedgerRecord, RecordKind};

impl Ledger {
    /// Gives a task its next run, which has a record.
    pub(super) fn add_run(&mut self, task: u64, run: u64) {
        let Some(record) = self.records.get_mut(&task) else { return };
        record.runs.push(Some(run));
        if let RecordKind::Recurring { unfinished, .. } | RecordKind::Rerun { unfinished } =
            &mut record.kind
        {
            unfinished.insert(run);
        }
        let number = record.runs.len() as u32;
        self.records.entry(run).and_modify(|run| run.visible.number = number);
    }

    /// Gives a schedule a skipped run for `fire_time` and the `also_missed` fire times after it.
    pub(super) fn add_skipped_run(&mut self, task: u64, skipped: SkippedFires, why: &str) {
        let SkippedFires { due, moved_from, also_missed } = skipped;
        let keeps_missed = ReasonCode::of_skipped(why) == Some(ReasonCode::Closed)
            && self.missed_run(task).is_some();
        let Some(record) = self.records.get_mut(&task) else { return };
        record.runs.push(None);
        let number = record.runs.len() as u32;
        record.visible.keeps_missed = keeps_missed.then_some(number);
        let reason = match also_missed {
            0 => why.into(),
            1 => format!("{why}; 1 further fire time was missed"),
            _ => format!("{why}; {also_missed} further fire times were missed"),
        };
        let run = RunView {
            run: RunNumber(number),
            cause: RunCause::Schedule,
            scheduled_for: due,
            moved_from,
            status: TaskStatus::Skipped,
            reason: reason.into(),
            attempts: 0,
            retry_of: None,
            token: None,
            started_at: None,
            finished_at: Some(self.at),
        };
        record.visible.closed_runs.insert(number, run);
        self.hooks.skipped_fires.push((task, number));
    }

    /// S46: a schedule's latest run, if that is a missed fire time. Closed fire times after it do not
    /// count.
    pub fn missed_run(&self, task: u64) -> Option<&RunView> {
        let (visible, count) = (&self.records.get(&task)?.visible, self.run_count(task));
        let is_passed_over = |run: &RunView| {
            visible.keeps_missed == Some(count) && run.reason_code() == Some(ReasonCode::Closed)
        };
        let mut runs = (1..=count).rev().map_while(|number| visible.closed_runs.get(&number));
        runs.find(|run| !is_passed_over(run))
            .filter(|run| run.reason_code() == Some(ReasonCode::Misfire))
    }

    /// The number of runs that a task has had.
    pub fn run_count(&self, task: u64) -> u32 {
        self.records.get(&task).map_or(0, |record| match record.kind {
            RecordKind::OneOff => 1,
            RecordKind::Recurring { .. } | RecordKind::Rerun { .. } | RecordKind::Run { .. } => {
                record.runs.len() as u32
            }
        })
    }

    /// Whether a run of a task has finished. `None` if there is no such run.
    pub fn has_finished(&self, task: u64, run: RunNumber) -> Option<bool> {
        let record = self.records.get(&task)?;
        let place = (run.0 as usize).checked_sub(1)?;
        if let RecordKind::OneOff = record.kind {
            return (place == 0).then_some(record.done.is_some());
        }
        let own = (*record.runs.get(place)?).and_then(|run| self.records.get(&run));
        Some(own.is_none_or(|run| run.done.is_some()))
    }

    /// The unfinished runs, in the order of their serials.
    pub fn unfinished(&self) -> impl Iterator<Item = (u64, &LedgerRecord)> {
        self.unfinished.iter().filter_map(|serial| Some((*serial, self.records.get(serial)?)))
    }

    /// The slots that the open attempts of a worker instance occupy.
    pub fn slots_of(&self, instance: InstanceId) -> u32 {
        let own = |run: &&LedgerRecord| {
            run.open.is_some_and(|token| self.attempts[&token].instance == instance)
        };
        self.open_of(instance)
            + self
                .multi_slot_runs()
                .filter(own)
                .map(|run| run.profile.conditions().needs.extra_slots)
                .sum::<u32>()
    }

    /// The unfinished runs that need several slots.
    pub fn multi_slot_runs(&self) -> impl Iterator<Item = &LedgerRecord> {
        let watched = self.flows.watched.iter().map(|serial| &self.records[serial]);
        watched.filter(|run| run.profile.conditions().needs.extra_slots > 0)
    }

    /// The serials of unfinished runs that are greater than `serial`.
    pub fn unfinished_after(&self, serial: u64) -> impl Iterator<Item = u64> {
        self.unfinished.range(serial + 1..).copied()
    }

    /// For each schedule that is neither paused nor held, the time from which its next fire time
    /// can be consumed.
    pub fn fire_times(&self) -> impl Iterator<Item = (&str, Timestamp)> {
        self.next_fire_times()
            .filter(|(task, _)| task.paused.is_none() && self.queue_paused_at("").is_none())
            .filter(|(task, _)| task.hold().is_none())
            .map(|(task, next)| {
                // Missed fire times are consumed one after another.
                let turn = if is_missed(next, self.at) { self.flows.caught_up_at } else { next };
                let since = next.max(task.resumed_at).max(task.fired_at).max(turn);
                (&*task.id, since.max(self.flows.resumed.get("").copied().unwrap_or_default()))
            })
    }

    /// The schedules that have a next fire time, with that time.
    pub fn next_fire_times(&self) -> impl Iterator<Item = (&LedgerRecord, Timestamp)> {
        self.schedules.iter().filter_map(|serial| {
            let record = self.records.get(serial)?;
            let RecordKind::Recurring { next, .. } = &record.kind else { return None };
            Some((record, next.filter(|_| record.done.is_none())?))
        })
    }
}
