//! Finds when the jitter or the backoff of a wait ended.
//!
//! The result is a range, which is empty if the time is known exactly. Jitter can be computed
//! again, and from feature level 4 an attempt records the backoff that follows it.

use alloc::vec::Vec;
use core::ops::Range;
use core::time::Duration;

use dtask_core::id::Serial;
use dtask_core::spec::{AttemptOutcome, Backoff};
use dtask_core::state::view::{BackoffView, RunCause, WaitCode};
use dtask_core::time::Timestamp;

use super::overdue::DELAY_MAX;
use super::{Causes, Wait};
use crate::why::source::{Reader, Source};
use crate::why::specs::Spec;
use crate::why::{Doubt, Span};

impl Causes<'_> {
    /// The range in which the wait's backoff or jitter ends, if no trigger cuts it short.
    pub(super) fn timer<S: Source>(
        &self,
        reader: &Reader<'_, S>,
        wait: &Wait<'_>,
    ) -> Option<Range<Timestamp>> {
        let after = |millis: u64| wait.from + Duration::from_millis(millis);
        let Some(previous) = wait.previous else { return self.jitter(reader, wait) };
        if let Some(backoff) = self.recorded_backoff(wait) {
            let is_empty = backoff.until == backoff.from;
            let due = if is_empty { wait.from } else { backoff.until.max(wait.from) };
            return Some(due..due);
        }
        let spec = self.spec_at(reader, wait.from)?;
        if let Some(settled) = wait.suspension.and_then(|it| it.settled_at) {
            return Some(wait.from..settled);
        }
        if let Some(chosen) = previous.retry_delay_ms {
            return Some(after(chosen)..after(chosen));
        }
        Some(match spec.retry.filter(|_| previous.outcome != Some(AttemptOutcome::Interrupted)) {
            // A handler can ask for a longer delay than the policy's, up to `backoff_max`.
            Some(retry) => {
                let least =
                    retry.backoff_base_ms / if retry.backoff == Backoff::Fixed { 1 } else { 2 };
                after(least)..after(retry.backoff_max_ms.max(retry.backoff_base_ms))
            }
            None => wait.from..Timestamp::MAX,
        })
    }

    /// When an unrecorded backoff had ended, unless the handler asked for a longer one.
    pub(super) fn policy_end<S: Source>(
        &self,
        reader: &Reader<'_, S>,
        wait: &Wait<'_>,
    ) -> Option<Timestamp> {
        let previous = wait.previous.filter(|it| {
            it.outcome != Some(AttemptOutcome::Interrupted)
                && it.backoff.is_none()
                && it.retry_delay_ms.is_none()
        })?;
        let retry = self.spec_at(reader, wait.from)?.retry?;
        let doublings =
            if retry.backoff == Backoff::Fixed { 0 } else { previous.attempt.saturating_sub(1) };
        let millis = retry.backoff_base_ms.saturating_mul(2_u64.saturating_pow(doublings.into()));
        Some(
            wait.from
                + Duration::from_millis(
                    millis.min(retry.backoff_max_ms.max(retry.backoff_base_ms)),
                ),
        )
    }

    /// The timer of a run's first wait.
    fn jitter<S: Source>(
        &self,
        reader: &Reader<'_, S>,
        wait: &Wait<'_>,
    ) -> Option<Range<Timestamp>> {
        let (task, run) = (self.question.task, &self.facts.run.view);
        // The first wait of a one-off task has no timer, whatever its spec was before an edit.
        if task.recurrence.is_none() {
            return Some(wait.from..wait.from);
        }
        let jitter_of = |spec: Spec<'_>| {
            let fire = spec.recurrence.filter(|_| run.cause == RunCause::Schedule);
            fire.map_or(0, |it| it.details.jitter_ms)
        };
        let first = jitter_of(self.spec_at(reader, wait.from)?);
        // A leader that fires late uses the jitter of any edit that came in between.
        let edits = self.edit_times().filter(|at| (wait.from..=wait.to).contains(at));
        let (mut longest, mut is_exact) = (first, !self.is_restored_in(wait));
        for edited in edits.map(|at| self.edits.spec_at(reader, at).map(jitter_of)) {
            longest = longest.max(edited.unwrap_or(0));
            is_exact &= edited == Some(first);
        }
        if !is_exact || first == 0 {
            return Some(wait.from..wait.from + Duration::from_millis(longest));
        }
        let due = self.question.jitter_key.due_time(Serial(task.serial), run.scheduled_for, first);
        Some(due.max(wait.from)..due.max(wait.from))
    }

    /// The backoff of the wait, if the previous attempt has recorded it.
    pub(super) fn recorded_backoff(&self, wait: &Wait<'_>) -> Option<BackoffView> {
        let is_backoff = wait.suspension.is_none_or(|it| it.code == WaitCode::Diverged);
        wait.previous?.backoff.filter(|_| is_backoff && !self.is_restored_in(wait))
    }

    /// When the backoff began, if the result of the previous attempt was committed late.
    pub(super) fn late_result(&self, wait: &Wait<'_>) -> Option<Timestamp> {
        let committed_at = self.recorded_backoff(wait)?.from;
        (committed_at.since(wait.from) >= DELAY_MAX).then_some(committed_at)
    }

    /// The span until such a result was committed. A leader that was idle leaves no record of when
    /// it failed, so the worker or the leader can have been unavailable.
    pub(super) fn before_late_result(&self, wait: &Wait<'_>, at: Timestamp) -> Option<Span> {
        let committed_at = self.late_result(wait).filter(|time| at < *time)?;
        let mut takeovers = self.leaders.iter().map(|row| row.entry.at);
        let may_lack_leader = takeovers.any(|time| at < time && time <= committed_at);
        let possible = Vec::from_iter(may_lack_leader.then_some(WaitCode::NoLeader));
        Some(Span { possible, ..Span::unknown(Doubt::LateResult) })
    }

    /// Whether a trigger or an edit may have ended the backoff of a one-off task by `at`.
    pub(super) fn may_be_cut_short<S: Source>(
        &self,
        reader: &Reader<'_, S>,
        wait: &Wait<'_>,
        at: Timestamp,
    ) -> bool {
        // A trigger is audited like a resume. Only the latest edit has a time.
        self.question.task.recurrence.is_none()
            && (!reader.is_recorded(wait.from)
                || !reader.has_changes_since(wait.from, self.change(wait))
                || self.task.horizon <= at
                || self.task.resumes.iter().any(|time| wait.from < *time && *time <= at)
                || self.edit_times().any(|time| wait.from < time && time <= wait.to))
    }

    /// Whether a restore may have created the run again, with another timer.
    fn is_restored_in(&self, wait: &Wait<'_>) -> bool {
        self.question.restores.iter().any(|(time, _)| (wait.from..=wait.to).contains(time))
    }

    /// When the run's timer ends, if it still has one.
    pub(super) fn current_timer(&self, wait: &Wait<'_>) -> Option<Timestamp> {
        self.current_hold(wait).and(self.question.task.wait.as_ref()?.until)
    }

    /// The time before which the run's timer cannot have expired.
    pub(super) fn earliest_due(&self, wait: &Wait<'_>, timer: &Range<Timestamp>) -> Timestamp {
        self.current_timer(wait).unwrap_or(timer.start)
    }
}
