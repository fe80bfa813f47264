//! Reads the runs around a time. Fire times increase with run numbers, so a binary search finds a
//! time with a few reads by primary key, however many runs the task has.

use alloc::vec::Vec;
use core::ops::Range;

use dtask_core::state::view::{RunCause, RunView, TaskStatus};
use dtask_core::time::Timestamp;

use super::source::{Reader, Run, Source};
use super::times::minute_of;

/// The runs that one step of the search reads, so that it can pass over manual runs.
const PROBE_RUNS: u32 = 8;
/// The runs that are read before and after the position that the search found.
pub(super) const RUNS_BEFORE: u32 = 100;
pub(super) const RUNS_AFTER: u32 = 20;
/// How often another [`RUNS_BEFORE`] runs are read to find the last fire time.
const FURTHER_READS: u32 = 10;

/// The runs around a time, newest first.
pub(super) struct Nearby {
    pub(super) at: Timestamp,
    pub(super) runs: Vec<Run>,
}

impl Nearby {
    /// The minute that contains the time.
    pub(super) fn minute(&self) -> Range<Timestamp> {
        minute_of(self.at)
    }

    /// The runs of the last fire time up to the time, and of the first one after it.
    pub(super) fn fires(&self) -> [Option<&Run>; 2] {
        let fires = || self.runs.iter().filter(|run| run.view.cause == RunCause::Schedule);
        let is_past = |run: &&Run| run.view.scheduled_for <= self.at;
        [fires().find(is_past), fires().rfind(|run| !is_past(run))]
    }

    /// Whether no run is missing between the two [`Self::fires`], of `count` runs in total.
    pub(super) fn is_complete(&self, count: u32) -> bool {
        let [before, after] = self.fires().map(|run| run.map(|run| run.view.run.0));
        let numbers =
            before.unwrap_or(0).saturating_add(1)..after.unwrap_or(count.saturating_add(1));
        self.runs.iter().filter(|run| numbers.contains(&run.view.run.0)).count() == numbers.len()
    }

    /// The skipped run that stands for a fire time at exactly this time, of `count` runs in total.
    pub(super) fn skipped_run(&self, count: u32) -> Option<&Run> {
        // A reason continues after `;` if the run also stands for the fire times that followed it.
        let covers = |run: &RunView| {
            run.reason.contains(';') && run.finished_at >= Some(self.at) && self.is_complete(count)
        };
        let skipped = self.fires()[0].filter(|run| run.view.status == TaskStatus::Skipped);
        skipped.filter(|run| run.view.scheduled_for == self.at || covers(&run.view))
    }

    /// The run that was due in the minute: the last one up to the time, or else the first after it.
    pub(super) fn due_in_minute(&self) -> Option<&Run> {
        let minute = self.minute();
        let due = self.runs.iter().filter_map(|run| Some((due_time(&run.view)?, run)));
        let due = due.filter(|(due, _)| minute.contains(due));
        let distance = |due: Timestamp| due.as_micros().abs_diff(self.at.as_micros());
        due.min_by_key(|(due, _)| (*due > self.at, distance(*due))).map(|(_, run)| run)
    }
}

/// When a run was due. A manual retry or a backfill has the fire time of the past instead.
pub(super) const fn due_time(run: &RunView) -> Option<Timestamp> {
    match run.cause {
        RunCause::Submit | RunCause::Schedule | RunCause::Trigger => Some(run.scheduled_for),
        RunCause::Retry | RunCause::Backfill => None,
    }
}

pub(super) async fn read_near<S: Source>(
    reader: &mut Reader<'_, S>,
    at: Timestamp,
) -> Result<Nearby, S::Error> {
    let count = reader.question.task.runs_count;
    // The runs through `low` belong before `at`, and those above `high` after it.
    let (mut low, mut high) = (0, count);
    while low < high {
        let middle = low + (high - low).div_ceil(2);
        let runs = reader.runs(middle, PROBE_RUNS).await?;
        let is_past = match runs.iter().find(|run| run.view.cause == RunCause::Schedule) {
            Some(run) => run.view.scheduled_for <= at,
            // If rows are missing, they are the oldest ones.
            None => runs.is_empty() || runs.iter().any(|run| existed_at(&run.view, at)),
        };
        if is_past { low = middle } else { high = middle - 1 }
    }
    let through = low.saturating_add(RUNS_AFTER).min(count);
    let mut nearby = Nearby { at, runs: reader.runs(through, RUNS_BEFORE + RUNS_AFTER).await? };
    // A backfill whose runs started after `at` can hide later fire times from the search.
    for _ in 0..FURTHER_READS {
        let newest = nearby.runs.first().map_or(count, |run| run.view.run.0);
        let is_undated = |run: &Run| due_time(&run.view).is_none();
        if newest >= count || nearby.fires()[1].is_some() || !nearby.runs.iter().any(is_undated) {
            break;
        }
        let through = newest.saturating_add(RUNS_BEFORE).min(count);
        let later = reader.runs(through, through - newest).await?;
        nearby.runs.splice(..0, later.into_iter().filter(|run| run.view.run.0 > newest));
    }
    // The runs of a backfill can lie between that position and the last fire time.
    for _ in 0..FURTHER_READS {
        let oldest = nearby.runs.last().map_or(0, |run| run.view.run.0);
        let is_backfill = |run: &Run| run.view.cause == RunCause::Backfill;
        if oldest <= 1 || nearby.fires()[0].is_some() || !nearby.runs.iter().any(is_backfill) {
            break;
        }
        nearby.runs.extend(reader.runs(oldest - 1, RUNS_BEFORE).await?);
    }
    Ok(nearby)
}

/// Whether a run was certainly due or had started by `at`.
pub(super) fn existed_at(run: &RunView, at: Timestamp) -> bool {
    [due_time(run), run.started_at, run.finished_at].into_iter().flatten().any(|time| time <= at)
}
