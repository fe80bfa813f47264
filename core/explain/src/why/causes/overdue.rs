//! Decides whether a run whose timer or fire time had come may have waited only for the leader.
//!
//! From feature level 4, history has the periods in which the leader was behind with due times.
//! Outside them, it acts within [`DELAY_MAX`]. Lower levels do not record such periods, so a cause
//! that the leader's delay could imitate then has a [`Caveat`].

use alloc::vec::Vec;
use core::ops::Range;
use core::time::Duration;

use dtask_core::limits::OVERDUE_AFTER;
use dtask_core::state::outbox::WaitRow;
use dtask_core::state::view::{RunCause, WaitCode};
use dtask_core::state::{OVERDUE_LINE, WaitEvent};
use dtask_core::time::Timestamp;

use super::keys::{is_key_limit, is_shared_limit};
use super::outages::is_timer;
use super::{Causes, Wait};
use crate::why::evidence::Evidence;
use crate::why::source::{LIVE, Reader, Source, Window};
use crate::why::{Caveat, Claim, Code, Doubt, Span};

/// The longest delay that a leader does not record. It reaches this only just after catching up.
pub(in crate::why) const DELAY_MAX: Duration = OVERDUE_AFTER.saturating_mul(2);
/// The most rows that are read for one wait.
const ROWS: u32 = 200;

/// A period in which the leader may have been behind, and why that is assumed.
pub(super) struct Backlog {
    time: Range<Timestamp>,
    doubt: Doubt,
}

/// What history shows about the leader's delays in one wait.
#[derive(Default)]
pub(super) struct Backlogs {
    periods: Vec<Backlog>,
    /// The time before which the leader may not have recorded its backlogs, if that matters.
    pub(super) unrecorded_until: Option<Timestamp>,
}

impl Causes<'_> {
    /// The periods that can have delayed the run in this wait.
    pub(super) async fn read_backlogs<S: Source>(
        &self,
        reader: &mut Reader<'_, S>,
        wait: &Wait<'_>,
    ) -> Result<Backlogs, S::Error> {
        let has_outage =
            self.outages.times_covered().any(|it| (wait.from..=wait.to).contains(&it.end));
        let has_timer = wait.previous.is_some() || self.begins_with_due_time(wait);
        if !has_timer || is_settled(wait) && !has_outage {
            return Ok(Backlogs::default());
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
        let periods = [unread].into_iter().chain(periods).filter(|it| !it.time.is_empty());
        // Each leader at level 4 writes a row as it begins. A restore can lower the level.
        let restores = self.question.restores.iter().map(|(time, _)| *time);
        let restored_at = restores.filter(|time| *time <= to).max();
        let times = found.rows.iter().map(|row| row.entry.at);
        let first = times.filter(|time| restored_at <= Some(*time)).min();
        let unrecorded_until = (!is_settled(wait)).then_some(first.unwrap_or(Timestamp::MAX));
        Ok(Backlogs { periods: periods.collect(), unrecorded_until })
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
        self.backlogs.periods.iter().map(|it| it.time.clone())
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
        self.backlogs.periods.iter().find(|it| it.time.contains(&at)).filter(|_| {
            !is_settled(wait)
                && self.ready_at(wait).is_none_or(|ready| at < ready)
                && at < self.caught_up(timer.end)
        })
    }

    /// Whether the usual time that it takes to queue a due run can be all that the run waited for.
    pub(super) fn is_queued_promptly(&self, wait: &Wait<'_>, timer: &Range<Timestamp>) -> bool {
        (self.begins_with_due_time(wait) || self.recorded_backoff(wait).is_some())
            && self.ends_when_handled(wait, timer.end)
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
            Code::Wait(code) if is_timer(code) && self.ends_when_handled(wait, at) => {
                alloc::vec![code]
            }
            Code::Unknown if span.claims == [Claim::Unknown(Doubt::NoReason)] => span.possible,
            Code::Wait(_) | Code::Running | Code::Unknown => return span,
        };
        reader.partial |= backlog.doubt != Doubt::Overdue;
        Span { possible, ..Span::unknown(backlog.doubt) }
    }

    /// The delay that the span at `at` can include, if history has no backlogs for that time.
    pub(super) fn unrecorded_delay<S: Source>(
        &self,
        reader: &Reader<'_, S>,
        wait: &Wait<'_>,
        timer: &Range<Timestamp>,
        at: Timestamp,
        span: &Span,
    ) -> Option<Caveat> {
        let unrecorded_until = self.backlogs.unrecorded_until?;
        let end = self.ready_at(wait).unwrap_or(wait.to);
        if end <= at {
            return None;
        }
        // A backoff begins when the result is committed, but only the attempt's end has a time.
        let latest_due = self.current_timer(wait).map_or(end, |due| due.max(end));
        if span.code == Code::Wait(WaitCode::Backoff)
            && self.recorded_backoff(wait).is_none()
            && wait.from < unrecorded_until
            && latest_due.since(timer.start) >= DELAY_MAX
        {
            return Some(Caveat::LateResult);
        }
        let due = self.earliest_due(wait, timer);
        if unrecorded_until <= due.max(at) || end.since(due) < DELAY_MAX {
            return None;
        }
        let is_inferred = match span.code {
            Code::Wait(code) if is_timer(code) => {
                due <= at || !timer.is_empty() && self.current_timer(wait).is_none()
            }
            Code::Wait(WaitCode::KeyLimit) => {
                let line = self.spec_at(reader, at).and_then(|it| self.lines.get(&it.place()));
                let change = self.change(wait);
                let sample = line.and_then(|it| it.contended.at(reader, at, wait.to, change));
                wait.next.is_some() && !sample.is_some_and(is_key_limit)
            }
            // A run does not compete for its line's limits until the leader has queued it.
            Code::Wait(_) | Code::Running | Code::Unknown => is_shared_limit(span),
        };
        is_inferred.then_some(Caveat::LateLeader)
    }
}

/// When the suspension's sleep or timeout expired, if the leader ended it only much later.
pub(super) fn late_expiry(wait: &Wait<'_>) -> Option<Timestamp> {
    let suspension = wait.suspension?;
    let end = suspension.settled_at.unwrap_or(Timestamp::MAX).min(wait.to);
    suspension.timed_end().filter(|due| end.since(*due) >= DELAY_MAX)
}

/// Whether the wait is a suspension, and the journal shows that the leader ended it on time.
fn is_settled(wait: &Wait<'_>) -> bool {
    wait.suspension.is_some_and(|it| it.settled_at.is_some()) && late_expiry(wait).is_none()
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
