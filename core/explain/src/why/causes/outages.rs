//! Decides whether a time without a leader is the cause of a run's wait.
//!
//! It is, unless the run was not due: its timer had not expired, or something of its own held it
//! until after a leader had taken over.

use core::ops::Range;

use dtask_core::state::WaitEvent;
use dtask_core::state::view::WaitCode;
use dtask_core::time::Timestamp;

use super::overdue::{DELAY_MAX, first_free};
use super::{Causes, Wait};
use crate::why::source::{Reader, Source};
use crate::why::{Code, Span};

impl Causes<'_> {
    /// The span of a part of the wait in which no cause changes.
    pub(super) fn span_with_outage<S: Source>(
        &self,
        reader: &mut Reader<'_, S>,
        wait: &Wait<'_>,
        timer: Option<&Range<Timestamp>>,
        time: &Range<Timestamp>,
    ) -> Span {
        let was_partial = reader.partial;
        let mut own = self.span_of(reader, wait, timer, time);
        let Some(outage) = self.outages.at(reader, time.start, self.change(wait)) else {
            return own;
        };
        let is_timed = timer.is_some_and(|it| time.start < self.earliest_due(wait, it));
        let sleeps_until = wait.suspension.and_then(|it| it.sleeps_until);
        match hold_of(&own) {
            Some(WaitCode::Sleep) if sleeps_until.is_some_and(|due| time.start < due) => {
                return own;
            }
            Some(hold) if is_timer(hold) && self.is_reported_after(wait, outage) => {}
            Some(hold) if is_timer(hold) && is_timed => return own,
            Some(hold) if self.outlasts(reader, wait, timer, hold, outage) => {
                // A timer that is only possible may have expired in the outage.
                own.possible.extend((own.code == Code::Unknown).then_some(WaitCode::NoLeader));
                return own;
            }
            Some(_) | None => {}
        }
        reader.partial = was_partial;
        outage.clone()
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

const fn is_timer(code: WaitCode) -> bool {
    matches!(code, WaitCode::NotDue | WaitCode::Backoff)
}

/// What keeps the run of a span from being due, or the timer that may do so.
fn hold_of(span: &Span) -> Option<WaitCode> {
    use WaitCode::{Backoff, Children, Dependency, Diverged, Event, NotDue, PreviousRun, Sleep};
    use WaitCode::{PausedCluster, PausedQueue, PausedTask};
    match span.code {
        Code::Wait(
            code @ (NotDue | Backoff | Dependency | PreviousRun | Sleep | Event | Children
            | Diverged | PausedCluster | PausedQueue | PausedTask),
        ) => Some(code),
        Code::Unknown => span.possible.iter().copied().find(|code| is_timer(*code)),
        Code::Wait(_) | Code::Running => None,
    }
}
