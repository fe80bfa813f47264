//! Decides whether a run whose timer or fire time had come may have waited only for the leader.
//!
//! From feature level 4, history has the periods in which the leader was behind with due times.
//! Outside them, it acts within [`DELAY_MAX`]. Lower levels do not record such periods.

use alloc::vec::Vec;
use core::ops::Range;
use core::time::Duration;

use dtask_core::limits::OVERDUE_AFTER;
use dtask_core::state::view::{RunCause, WaitCode};
use dtask_core::time::Timestamp;

use super::{Causes, Wait};
use crate::why::{Claim, Code, Doubt, Span};

/// The longest delay that a leader does not record. It reaches this only just after catching up.
const DELAY_MAX: Duration = OVERDUE_AFTER.saturating_mul(2);

impl Causes<'_> {
    /// Whether the wait is the first of a run that became due without a request.
    fn begins_with_due_time(&self, wait: &Wait<'_>) -> bool {
        let cause = self.facts.run.view.cause;
        let is_delayed = cause == RunCause::Submit && wait.from > self.question.task.created_at;
        wait.previous.is_none() && (cause == RunCause::Schedule || is_delayed)
    }

    /// The first time from `due` on at which the leader could act on the run, and was not behind.
    fn caught_up(&self, due: Timestamp) -> Timestamp {
        let all = [&self.overdue, &self.outages, &self.cluster, &self.task];
        let mut periods: Vec<_> = all.into_iter().flat_map(|it| it.times_covered()).collect();
        periods.sort_unstable_by_key(|it| it.start);
        periods.into_iter().fold(
            due,
            |at, Range { start, end }| {
                if start.since(at) < DELAY_MAX { at.max(end) } else { at }
            },
        )
    }

    /// Whether the run was queued, or its wait ended, as soon as the leader could act after `due`.
    fn ends_when_handled(&self, wait: &Wait<'_>, due: Timestamp) -> bool {
        self.ready_at(wait).unwrap_or(wait.to).since(self.caught_up(due)) < DELAY_MAX
    }

    /// Whether the leader was behind at `at`, and may not have acted on the run's timer yet.
    pub(super) fn is_overdue(
        &self,
        wait: &Wait<'_>,
        timer: &Range<Timestamp>,
        at: Timestamp,
    ) -> bool {
        // The journal shows when the leader ended a suspension.
        let is_dated = wait.suspension.is_some_and(|it| it.settled_at.is_some());
        (wait.previous.is_some() && !is_dated || self.begins_with_due_time(wait))
            && self.ready_at(wait).is_none_or(|ready| at < ready)
            && self.overdue.covers(at)
            && at < self.caught_up(timer.end)
    }

    /// Whether the usual time that it takes to queue a due run can be all that the run waited for.
    pub(super) fn is_queued_promptly(&self, wait: &Wait<'_>, timer: &Range<Timestamp>) -> bool {
        self.begins_with_due_time(wait) && self.ends_when_handled(wait, timer.end)
    }

    /// When the run's timer ends, if it still has one.
    pub(super) fn current_timer(&self, wait: &Wait<'_>) -> Option<Timestamp> {
        self.current_hold(wait).and(self.question.task.wait.as_ref()?.until)
    }

    /// Replaces a wait for a timer that may have expired by `at` while the leader was behind. An
    /// unexplained wait at such a time gets that as its doubt.
    pub(super) fn with_overdue_leader(
        &self,
        wait: &Wait<'_>,
        timer: &Range<Timestamp>,
        at: Timestamp,
        span: Span,
    ) -> Span {
        if at < self.current_timer(wait).unwrap_or(timer.start) || !self.is_overdue(wait, timer, at)
        {
            return span;
        }
        let is_cut = self.overdue.horizon <= at;
        let doubted = Span::unknown(if is_cut { Doubt::TooManyRows } else { Doubt::Overdue });
        match span.code {
            // A timer that outlasted the period had not expired in it.
            Code::Wait(code @ (WaitCode::NotDue | WaitCode::Backoff))
                if self.ends_when_handled(wait, at) =>
            {
                Span { possible: alloc::vec![code], ..doubted }
            }
            Code::Unknown if span.claims == [Claim::Unknown(Doubt::NoReason)] => {
                Span { possible: span.possible, ..doubted }
            }
            Code::Wait(_) | Code::Running | Code::Unknown => span,
        }
    }
}
