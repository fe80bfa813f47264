//! Decides whether a time without a leader is the cause of a run's wait.
//!
//! It is, unless the run was not due: its timer had not expired, or something of its own held it
//! until after a leader had taken over.

use core::ops::Range;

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
        let own = self.span_of(reader, wait, timer, time);
        let Some(outage) = self.outages.at(reader, time.start, self.change(wait)) else {
            return own;
        };
        let is_timed = timer.is_some_and(|it| time.start < self.earliest_due(wait, it));
        let is_held = hold_of(&own).is_some_and(|hold| {
            // The next leader's backlog can delay a timer further.
            let backlogs = self.backlog_times().filter(|_| is_timer(hold));
            let later = first_free(outage.to, self.outages.times_covered().chain(backlogs));
            let later = later + DELAY_MAX;
            is_timed && is_timer(hold)
                || later < wait.to
                    && hold_of(&self.span_of(reader, wait, timer, &(later..later))) == Some(hold)
        });
        if is_held {
            return own;
        }
        reader.partial = was_partial;
        outage.clone()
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
