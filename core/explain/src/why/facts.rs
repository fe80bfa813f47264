//! Reads the rows of one run, and derives when the run and each of its attempts ended.

use alloc::vec::Vec;
use core::time::Duration;

use dtask_core::spec::{AttemptOutcome, ReasonCode};
use dtask_core::state::outbox::AttemptRow;
use dtask_core::state::view::WaitCode::{Backoff, Children, Diverged, Event, Sleep};
use dtask_core::state::view::{AttemptView, RunCause, TaskStatus};
use dtask_core::time::Timestamp;

use super::SPANS_MAX;
use super::durable::Suspensions;
use super::nearby::{RUNS_AFTER, RUNS_BEFORE, due_time};
use super::source::{LIVE, Reader, Run, Source};
use super::spans::RESOLUTION;

/// The most runs that are searched for the one that caused an overlap skip.
const OVERLAP_RUNS: u32 = 500;

/// A run with its attempts and its neighbors.
pub(super) struct RunFacts {
    pub(super) run: Run,
    /// Oldest first. Some may be missing.
    pub(super) attempts: Vec<AttemptRow>,
    pub(super) suspensions: Suspensions,
    /// The run has more attempts than were read.
    pub(super) is_cut: bool,
    /// The schedule's other runs with nearby numbers, newest first.
    pub(super) others: Vec<Run>,
    /// An earlier run is left out of `others`, because its end is unknown.
    pub(super) has_stale_predecessor: bool,
    /// When the run was due, or else the earliest time at which it is known to have existed.
    pub(super) start: Timestamp,
    /// When the run finished, or else now.
    pub(super) end: Timestamp,
    /// The run's row is unfinished, but a gap in history may hide its end.
    pub(super) is_stale: bool,
    /// The run is durable, and a gap after its last attempt may hide a suspension or its ending.
    pub(super) may_lack_ending: bool,
}

impl RunFacts {
    pub(super) async fn read<S: Source>(
        reader: &mut Reader<'_, S>,
        run: Run,
    ) -> Result<Self, S::Error> {
        let (task, view) = (reader.question.task, &run.view);
        let (mut attempts, mut is_cut) = (Vec::new(), false);
        if view.attempts > 0 {
            let limit = reader.allow(SPANS_MAX as u32);
            attempts = reader.source.attempts(view, limit).await?;
            reader.spend(attempts.len());
            is_cut = attempts.len() >= limit as usize;
            attempts.retain(|row| row.view.attempt <= view.attempts);
        }
        let suspensions = Suspensions::read(reader, view.run, &mut attempts).await?;
        is_cut |= suspensions.is_cut;
        let (mut others, mut has_stale_predecessor) = (Vec::new(), false);
        if task.recurrence.is_some() {
            let overlaps = view.reason_code() == Some(ReasonCode::Overlap);
            let before = if overlaps { OVERLAP_RUNS } else { RUNS_BEFORE };
            let through = view.run.0.saturating_add(RUNS_AFTER).min(task.runs_count);
            others = reader.runs(through, before + RUNS_AFTER).await?;
            has_stale_predecessor =
                others.iter().any(|other| other.view.run < view.run && reader.is_stale(other));
            others.retain(|other| other.view.run != view.run && !reader.is_stale(other));
        }
        let opened = attempts.iter().map(|row| row.view.opened_at).max();
        let is_over = view.status.is_terminal();
        let last = attempts.last().and_then(|row| row.view.finished_at);
        let end = match view.finished_at {
            Some(end) => end,
            None if is_over => last.unwrap_or(view.scheduled_for),
            None => reader.question.now.max(task.updated_at),
        };
        let end = end.max(opened.unwrap_or(end));
        // A trigger starts a one-off task before its time.
        let first = attempts.first().map(|row| row.view.ready_at.unwrap_or(row.view.opened_at));
        // A manual retry or a backfill has no due time.
        let may_precede_due = view.cause == RunCause::Submit || due_time(view).is_none();
        let queued =
            (may_precede_due && view.status == TaskStatus::Ready).then_some(task.updated_at);
        let due = due_time(view).map(|due| due.max(task.created_at));
        let start = [due, first, queued].into_iter().flatten().fold(end, Timestamp::min);
        let is_stale = !is_over && reader.is_stale(&run);
        reader.partial |= is_stale || attempts.len() < usize::from(view.attempts);
        let is_only = others.iter().all(|other| other.view.finished_at.is_some());
        let own_wait = task.wait.as_ref().filter(|_| is_only && view.run.0 == task.runs_count);
        let is_going_on = |attempt: &AttemptView| match (view.status, own_wait.map(|it| it.code)) {
            (TaskStatus::Ready | TaskStatus::Running, _) => true,
            (TaskStatus::Waiting, Some(Backoff | Sleep | Event | Diverged)) => true,
            // That reason is true whether or not the run is ending, and no backoff can precede it.
            (TaskStatus::Waiting, Some(Children)) => {
                attempt.outcome == Some(AttemptOutcome::Interrupted)
            }
            _ => false,
        };
        // A cancel that replaces a success has a row of its own, which may not be the first ending.
        let before = suspensions.ending_change().unwrap_or(run.change);
        let has_rows_after = |row: &AttemptRow| match row.number {
            // An attempt from memory has no number, so only its time can place it among the gaps.
            LIVE if !is_stale && is_going_on(&row.view) => true,
            LIVE => reader.has_changes_since(row.view.opened_at, before),
            number => reader.has_changes(number, before),
        };
        let may_lack_ending =
            suspensions.is_durable && attempts.last().is_some_and(|row| !has_rows_after(row));
        Ok(Self {
            run,
            attempts,
            suspensions,
            is_cut,
            others,
            has_stale_predecessor,
            start,
            end,
            is_stale,
            may_lack_ending,
        })
    }

    /// The change number that bounds a search for gaps in the run's life. The run's own row does so
    /// only if it shows the end.
    pub(super) fn last_change(&self) -> u64 {
        if self.is_stale { LIVE } else { self.run.change }
    }

    /// Whether every wait of a durable run was read, with its end. A total needs all of them.
    pub(super) fn has_all_waits<S: Source>(&self, reader: &Reader<'_, S>) -> bool {
        let first = self.attempts.first().and_then(|row| self.suspensions.after(&row.view));
        // The row of a one-off task has no number, but an attempt that ended with the run has.
        let ends_run = |row: &&AttemptRow| {
            let ends = row.view.finished_at.zip(self.run.view.finished_at);
            row.view.outcome == Some(AttemptOutcome::Succeeded)
                && ends.is_some_and(|(own, run)| own <= run && run.since(own) < RESOLUTION)
        };
        let last = self.attempts.last().filter(ends_run);
        let before = last.map_or(self.last_change(), |row| row.number);
        let has_rows = match first {
            Some(first) => reader.has_changes(first.change, before),
            None => reader.has_changes_since(self.start, before),
        };
        has_rows
            && !self.suspensions.is_cut
            && self.attempts.len() == usize::from(self.run.view.attempts)
    }

    /// Whether the run certainly went on to wait for a retry after this attempt. Otherwise the time
    /// from the handler's end to the run's end may be only the delay of the worker's report.
    pub(super) fn waited_after(&self, attempt: &AttemptView) -> bool {
        let run = &self.run.view;
        attempt.attempt < run.attempts
            || self.suspensions.after(attempt).is_some()
            || !run.status.is_terminal() && self.suspensions.ending_at().is_none()
            || attempt.outcome == Some(AttemptOutcome::Lost)
            || run.status == TaskStatus::Cancelled && !attempt.stop_requested
            || run.reason_code() == Some(ReasonCode::QueueTimeout)
    }

    /// When an attempt ended, if that is known. `limit` is when the run next changed.
    pub(super) fn end_of(&self, attempt: &AttemptView, limit: Timestamp) -> Option<Timestamp> {
        let run = &self.run.view;
        if let Some(suspension) = self.suspensions.after(attempt) {
            return Some(suspension.at.min(limit).max(attempt.opened_at));
        }
        let is_last = attempt.attempt == run.attempts && !self.is_stale;
        let Some(outcome) = attempt.outcome else {
            return (is_last && run.status == TaskStatus::Running).then_some(limit);
        };
        // Only the worker's clock dates the end of an attempt that is retried, and it may be wrong.
        let reported = attempt.finished_at.map(|finished| {
            let took = attempt.started_at.map_or(Duration::ZERO, |started| finished.since(started));
            let earliest = (attempt.opened_at + took).min(limit);
            let is_plausible = (earliest..=limit + RESOLUTION).contains(&finished);
            if is_plausible { finished.min(limit) } else { earliest }
        });
        // A timeout also requests a stop, so a cancel may have come in the wait for the retry.
        let is_prompt = reported.is_some_and(|end| limit.since(end) < RESOLUTION);
        let ends_run = matches!(outcome, AttemptOutcome::Succeeded | AttemptOutcome::Cancelled)
            || is_prompt && !self.waited_after(attempt)
            || run.status == TaskStatus::Failed
                && !matches!(
                    run.reason_code(),
                    Some(ReasonCode::QueueTimeout | ReasonCode::Deadline)
                );
        let has_outcome = run.finished_at.or(self.suspensions.ending_at()).is_some();
        let is_limit_known = has_outcome && (is_prompt || !self.may_lack_ending);
        if is_last && ends_run && is_limit_known { Some(limit) } else { reported }
    }
}
