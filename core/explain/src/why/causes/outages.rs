//! Decides whether a time without a leader is the cause of a run's wait.
//!
//! It is, once the run's timer has expired. If history does not show when that was, the time is
//! unknown until the retry policy's longest delay has passed. Any other hold is the cause if it
//! lasted until after a leader had taken over. If it ended with the outage, the outage may have
//! prolonged it, so it is only a possible cause.

use alloc::vec::Vec;
use core::ops::Range;

use dtask_core::spec::AttemptOutcome;
use dtask_core::state::WaitEvent;
use dtask_core::state::view::WaitCode;
use dtask_core::time::Timestamp;

use super::overdue::{DELAY_MAX, first_free};
use super::{Causes, Wait};
use crate::why::source::{Reader, Source};
use crate::why::{Caveat, Claim, Code, Doubt, Span};

impl Causes<'_> {
    /// The span of a part of the wait in which no cause changes.
    pub(super) fn span_with_outage<S: Source>(
        &self,
        reader: &mut Reader<'_, S>,
        wait: &Wait<'_>,
        timer: Option<&Range<Timestamp>>,
        time: &Range<Timestamp>,
    ) -> Span {
        let (at, was_partial) = (time.start, reader.partial);
        let mut own = self.span_of(reader, wait, timer, time);
        let Some(outage) = self.outages.at(reader, at, self.change(wait)) else {
            return own;
        };
        let is_known = own.code != Code::Unknown;
        let (mut possible, mut claims) = (holds_of(&own), outage.claims.clone());
        if let Some(hold) = hold_of(&own) {
            let timer_ends = self.timer_expiry(reader, wait, timer, at);
            let entry_ends = entry_expiry(wait);
            let is_early = [&timer_ends, &entry_ends].into_iter().flatten().any(|it| at < it.start);
            let expiry = match hold {
                _ if is_timer(hold) => timer_ends,
                WaitCode::Sleep | WaitCode::Event | WaitCode::Children => entry_ends,
                _ => None,
            };
            let has_expired = expiry.as_ref().is_some_and(|it| it.end <= at);
            let may_be_pending = expiry.is_some() && !has_expired;
            let is_past_policy =
                may_be_pending && self.policy_end(reader, wait).is_some_and(|end| end <= at);
            if is_timer(hold) && self.is_reported_after(wait, outage) || has_expired && is_known {
                possible.clear();
            } else if is_early {
                return own;
            } else if (is_known || !is_past_policy)
                && self.outlasts(reader, wait, timer, hold, outage)
            {
                // A timer that is only possible may have expired in the outage.
                if !is_known && !own.possible.contains(&WaitCode::NoLeader) {
                    own.possible.push(WaitCode::NoLeader);
                }
                return own;
            } else if is_past_policy {
                possible.retain(|code| *code != hold);
            } else if may_be_pending {
                possible.push(WaitCode::NoLeader);
                claims.push(Claim::Unknown(Doubt::DueTime));
                return Span { possible, ..Span::new(Code::Unknown, claims) };
            }
        }
        reader.partial = was_partial;
        if self.may_be_in_backoff(wait, at) && !self.is_reported_after(wait, outage) {
            claims.push(Claim::Caveat(Caveat::LongerBackoff));
        }
        Span { possible, claims, ..outage.clone() }
    }

    /// Whether a backoff without recorded times can have lasted until `at`. A lost attempt has no
    /// result that could be late or ask for a longer one.
    fn may_be_in_backoff(&self, wait: &Wait<'_>, at: Timestamp) -> bool {
        let previous = wait.previous.filter(|it| it.outcome != Some(AttemptOutcome::Lost));
        previous.is_some_and(|it| it.backoff.is_none())
            && wait.suspension.is_none()
            && !self.current_hold(wait).is_some_and(|(code, _)| is_timer(code))
            && self.ready_at(wait).is_none_or(|ready| at < ready)
    }

    /// The range in which the run's jitter or backoff expired, given the triggers up to `at`.
    fn timer_expiry<S: Source>(
        &self,
        reader: &Reader<'_, S>,
        wait: &Wait<'_>,
        timer: Option<&Range<Timestamp>>,
        at: Timestamp,
    ) -> Option<Range<Timestamp>> {
        let is_current = self.current_hold(wait).is_some_and(|(code, _)| is_timer(code));
        if let Some(due) = self.current_timer(wait).filter(|_| is_current) {
            return Some(due..due);
        }
        let may_be_triggered = self.may_be_cut_short(reader, wait, at);
        timer.map(|it| if may_be_triggered { wait.from..it.end } else { it.clone() })
    }

    /// Whether `hold` still applied once a leader had taken over and could have ended it.
    fn outlasts<S: Source>(
        &self,
        reader: &mut Reader<'_, S>,
        wait: &Wait<'_>,
        timer: Option<&Range<Timestamp>>,
        hold: WaitCode,
        outage: &Span,
    ) -> bool {
        // The next leader's backlog can delay a timer further.
        let expires = is_timer(hold) || matches!(hold, WaitCode::Sleep | WaitCode::Event);
        let backlogs = self.backlog_times().filter(|_| expires);
        let later = first_free(outage.to, self.outages.times_covered().chain(backlogs)) + DELAY_MAX;
        later < wait.to
            && hold_of(&self.span_of(reader, wait, timer, &(later..later))) == Some(hold)
    }

    /// Whether the previous attempt ended while no leader could commit its report. Its backoff then
    /// began only after the outage. A recorded backoff shows that without the worker's clock.
    fn is_reported_after(&self, wait: &Wait<'_>, outage: &Span) -> bool {
        let mut rows = self.leaders.iter().map(|row| &row.entry);
        wait.previous.is_some()
            && self.recorded_backoff(wait).is_none()
            && rows.any(|row| {
                matches!(row.event, WaitEvent::Leader { last_active_at, .. }
                    if last_active_at < wait.from && wait.from < row.at)
                    && first_free(row.at, self.outages.times_covered()) >= outage.to
            })
    }
}

/// The range in which a suspended run became due, if a sleep or a timeout may have woken it.
fn entry_expiry(wait: &Wait<'_>) -> Option<Range<Timestamp>> {
    let suspension = wait.suspension?;
    let other = suspension.other_due.filter(|due| *due <= wait.to);
    match (suspension.timed_end(), other) {
        (Some(own), other) => Some(other.unwrap_or(own).min(own)..own),
        (None, _) if suspension.code == WaitCode::Sleep => Some(wait.from..Timestamp::MAX),
        (None, other) => other.map(|due| due..Timestamp::MAX),
    }
}

pub(super) const fn is_timer(code: WaitCode) -> bool {
    matches!(code, WaitCode::NotDue | WaitCode::Backoff | WaitCode::Diverged)
}

/// What keeps the run of a span from being due. For an unknown span, these are its possible holds.
fn holds_of(span: &Span) -> Vec<WaitCode> {
    use WaitCode::{Children, Dependency, Event, PreviousRun, Sleep};
    use WaitCode::{PausedCluster, PausedQueue, PausedTask};
    let mut codes = match span.code {
        Code::Wait(code) => alloc::vec![code],
        Code::Unknown | Code::Running => span.possible.clone(),
    };
    codes.retain(|code| {
        is_timer(*code)
            || matches!(code, Dependency | PreviousRun | Sleep | Event | Children)
            || matches!(code, PausedCluster | PausedQueue | PausedTask)
    });
    codes
}

/// What keeps the run of a span from being due, or the timer that may do so.
fn hold_of(span: &Span) -> Option<WaitCode> {
    holds_of(span).into_iter().find(|code| span.code != Code::Unknown || is_timer(*code))
}
