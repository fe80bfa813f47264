//! Decides whether a time without a leader is the cause of a run's wait.
//!
//! It is, once the run's timer has expired. If history does not show when that was, the time is
//! unknown. Any other hold is the cause if it lasted until after a leader had taken over. If it
//! ended with the outage, the outage may have prolonged it, so it is only a possible cause.

use alloc::vec::Vec;
use core::ops::Range;

use dtask_core::state::WaitEvent;
use dtask_core::state::view::WaitCode;
use dtask_core::time::Timestamp;

use super::overdue::{DELAY_MAX, first_free};
use super::{Causes, Wait};
use crate::why::source::{Reader, Source};
use crate::why::{Claim, Code, Doubt, Span};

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
        let mut possible = holds_of(&own);
        if let Some(hold) = hold_of(&own) {
            let expiry = self.expiry(wait, timer, hold);
            let has_expired = expiry.as_ref().is_some_and(|it| it.end <= at);
            if is_timer(hold) && self.is_reported_after(wait, outage) || has_expired && is_known {
                possible.clear();
            } else if expiry.as_ref().is_some_and(|it| at < it.start) {
                return own;
            } else if self.outlasts(reader, wait, timer, hold, outage) {
                // A timer that is only possible may have expired in the outage.
                if !is_known && !own.possible.contains(&WaitCode::NoLeader) {
                    own.possible.push(WaitCode::NoLeader);
                }
                return own;
            } else if expiry.is_some() && !has_expired {
                possible.push(WaitCode::NoLeader);
                let claims = outage.claims.iter().cloned().chain([Claim::Unknown(Doubt::DueTime)]);
                return Span { possible, ..Span::new(Code::Unknown, claims) };
            }
        }
        reader.partial = was_partial;
        Span { possible, ..outage.clone() }
    }

    /// The range in which `hold` expired, if it ends at a planned time.
    fn expiry(
        &self,
        wait: &Wait<'_>,
        timer: Option<&Range<Timestamp>>,
        hold: WaitCode,
    ) -> Option<Range<Timestamp>> {
        let timed_end = wait.suspension.and_then(|it| it.timed_end());
        // A suspension's row names only the first of the entries that can each wake the run.
        let settled_at = wait.suspension.and_then(|it| it.settled_at);
        let is_woken_by_another = wait.next.is_some() && settled_at.is_none_or(|at| at > wait.to);
        match hold {
            _ if is_timer(hold) => {
                self.current_timer(wait).map(|due| due..due).or_else(|| timer.cloned())
            }
            WaitCode::Sleep | WaitCode::Event if is_woken_by_another => {
                Some(wait.from..Timestamp::MAX)
            }
            WaitCode::Sleep if timed_end.is_none() => Some(wait.from..Timestamp::MAX),
            WaitCode::Sleep | WaitCode::Event | WaitCode::Children => timed_end.map(|it| it..it),
            _ => None,
        }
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
    /// began only after the outage.
    fn is_reported_after(&self, wait: &Wait<'_>, outage: &Span) -> bool {
        let mut rows = self.leaders.iter().map(|row| &row.entry);
        wait.previous.is_some()
            && rows.any(|row| {
                matches!(row.event, WaitEvent::Leader { last_active_at, .. }
                    if last_active_at < wait.from && wait.from < row.at)
                    && first_free(row.at, self.outages.times_covered()) >= outage.to
            })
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
