//! Decides whether a run whose timer or fire time had come may have waited only for the leader.
//!
//! From feature level 4, history has the periods in which the leader was behind with due times.
//! Outside them, it acts within [`DELAY_MAX`]. Lower levels do not record such periods.

use alloc::vec::Vec;
use core::ops::Range;
use core::time::Duration;

use dtask_core::limits::OVERDUE_AFTER;
use dtask_core::state::outbox::WaitRow;
use dtask_core::state::view::{RunCause, WaitCode};
use dtask_core::state::{OVERDUE_LINE, WaitEvent};
use dtask_core::time::Timestamp;

use super::{Causes, Wait};
use crate::why::evidence::Evidence;
use crate::why::source::{LIVE, Reader, Source, Window};
use crate::why::{Claim, Code, Doubt, Span};

/// The longest delay that a leader does not record. It reaches this only just after catching up.
pub(super) const DELAY_MAX: Duration = OVERDUE_AFTER.saturating_mul(2);
/// The most rows that are read for one wait.
const ROWS: u32 = 200;

/// A period in which the leader may have been behind, and why that is assumed.
pub(super) struct Backlog {
    time: Range<Timestamp>,
    doubt: Doubt,
}

impl Causes<'_> {
    /// The periods that can have delayed the run in this wait.
    pub(super) async fn read_backlogs<S: Source>(
        &self,
        reader: &mut Reader<'_, S>,
        wait: &Wait<'_>,
    ) -> Result<Vec<Backlog>, S::Error> {
        let has_outage =
            self.outages.times_covered().any(|it| (wait.from..=wait.to).contains(&it.end));
        let has_timer = wait.previous.is_some() || self.begins_with_due_time(wait);
        if !has_timer || is_settled(wait) && !has_outage {
            return Ok(Vec::new());
        }
        let to = self.ready_at(wait).unwrap_or(wait.to).max(wait.from);
        let found = reader.waits(OVERDUE_LINE, Window { from: wait.from, to, limit: ROWS }).await?;
        let mut rows = Vec::from_iter(found.rows.iter().chain(&self.leaders));
        rows.sort_by_key(|row| row.number);
        let change = self.change(wait);
        let is = |row: &WaitRow, is_behind| row.entry.event == WaitEvent::Overdue { is_behind };
        let periods = rows.iter().enumerate().filter_map(|(index, row)| {
            let next = rows.get(index + 1);
            let next_is = |is_behind| next.is_some_and(|next| is(next, is_behind));
            let before = next.map_or(LIVE, |it| it.number).min(change);
            let has_gap = !reader.has_changes(row.number, before);
            let doubt = match (is(row, true), next_is(false)) {
                (true, true) => Doubt::Overdue,
                (true, false) if !has_gap => Doubt::Overdue,
                // A gap hides the end of the period, or its start. If another period begins next,
                // this one has ended in the gap.
                (true, false) if !next_is(true) => Doubt::Gap,
                (false, true) if has_gap => Doubt::Gap,
                _ => return None,
            };
            let end = next.map_or(Timestamp::MAX, |next| next.entry.at);
            Some(Backlog { time: row.entry.at..end, doubt })
        });
        let unread = Backlog { time: found.horizon..Timestamp::MAX, doubt: Doubt::TooManyRows };
        Ok([unread].into_iter().chain(periods).filter(|it| !it.time.is_empty()).collect())
    }

    /// Whether the wait is the first of a run that became due without a request.
    fn begins_with_due_time(&self, wait: &Wait<'_>) -> bool {
        let cause = self.facts.run.view.cause;
        let is_delayed = cause == RunCause::Submit && wait.from > self.question.task.created_at;
        wait.previous.is_none() && (cause == RunCause::Schedule || is_delayed)
    }

    /// The first time from `due` on at which the leader could act on the run, and was not behind.
    fn caught_up(&self, due: Timestamp) -> Timestamp {
        let others = [&self.outages, &self.cluster, &self.task].map(Evidence::times_covered);
        first_free(due, others.into_iter().flatten().chain(self.backlog_times()))
    }

    pub(super) fn backlog_times(&self) -> impl Iterator<Item = Range<Timestamp>> {
        self.backlogs.iter().map(|it| it.time.clone())
    }

    /// Whether the run was queued, or its wait ended, as soon as the leader could act after `due`.
    fn ends_when_handled(&self, wait: &Wait<'_>, due: Timestamp) -> bool {
        self.ready_at(wait).unwrap_or(wait.to).since(self.caught_up(due)) < DELAY_MAX
    }

    /// The backlog at `at`, if the leader may not have acted on the run's timer yet.
    pub(super) fn backlog_at(
        &self,
        wait: &Wait<'_>,
        timer: &Range<Timestamp>,
        at: Timestamp,
    ) -> Option<&Backlog> {
        self.backlogs.iter().find(|it| it.time.contains(&at)).filter(|_| {
            !is_settled(wait)
                && self.ready_at(wait).is_none_or(|ready| at < ready)
                && at < self.caught_up(timer.end)
        })
    }

    /// Whether the usual time that it takes to queue a due run can be all that the run waited for.
    pub(super) fn is_queued_promptly(&self, wait: &Wait<'_>, timer: &Range<Timestamp>) -> bool {
        self.begins_with_due_time(wait) && self.ends_when_handled(wait, timer.end)
    }

    /// When the run's timer ends, if it still has one.
    pub(super) fn current_timer(&self, wait: &Wait<'_>) -> Option<Timestamp> {
        self.current_hold(wait).and(self.question.task.wait.as_ref()?.until)
    }

    /// The time before which the run's timer cannot have expired.
    pub(super) fn earliest_due(&self, wait: &Wait<'_>, timer: &Range<Timestamp>) -> Timestamp {
        self.current_timer(wait).unwrap_or(timer.start)
    }

    /// Replaces a wait for a timer that may have expired by `at` while the leader was behind. An
    /// unexplained wait at such a time gets that as its doubt.
    pub(super) fn with_overdue_leader<S: Source>(
        &self,
        reader: &mut Reader<'_, S>,
        wait: &Wait<'_>,
        timer: &Range<Timestamp>,
        at: Timestamp,
        span: Span,
    ) -> Span {
        let may_be_due = self.earliest_due(wait, timer) <= at;
        let Some(backlog) = self.backlog_at(wait, timer, at).filter(|_| may_be_due) else {
            return span;
        };
        let possible = match span.code {
            // A timer that outlasted the period had not expired in it.
            Code::Wait(code @ (WaitCode::NotDue | WaitCode::Backoff))
                if self.ends_when_handled(wait, at) =>
            {
                alloc::vec![code]
            }
            Code::Unknown if span.claims == [Claim::Unknown(Doubt::NoReason)] => span.possible,
            Code::Wait(_) | Code::Running | Code::Unknown => return span,
        };
        reader.partial |= backlog.doubt != Doubt::Overdue;
        Span { possible, ..Span::unknown(backlog.doubt) }
    }
}

/// Whether the wait is a suspension, and the journal shows when the leader ended it.
fn is_settled(wait: &Wait<'_>) -> bool {
    wait.suspension.is_some_and(|it| it.settled_at.is_some())
}

/// The first time, at or after `from`, that no period covers or follows within [`DELAY_MAX`].
pub(super) fn first_free(
    from: Timestamp,
    periods: impl Iterator<Item = Range<Timestamp>>,
) -> Timestamp {
    let mut periods = Vec::from_iter(periods);
    periods.sort_unstable_by_key(|it| it.start);
    periods.into_iter().fold(
        from,
        |at, Range { start, end }| {
            if start.since(at) < DELAY_MAX { at.max(end) } else { at }
        },
    )
}
