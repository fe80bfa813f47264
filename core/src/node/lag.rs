//! For how long changes have waited for history, and entries for members, as this node has seen it.

use core::time::Duration;

use crate::seeded_bugs::Bug;
use crate::state::{Dropped, State};
use crate::time::Instant;

/// A member that lacks what was agreed so long ago would not stand in for one that fails.
const KEEPS_UP: Duration = Duration::from_secs(5);

/// One change that waits, and since when it is known to. Once it is stored, another one is watched:
/// while history keeps up, none is old.
#[derive(Debug, Default)]
pub(super) struct Lag {
    watched: Option<(u64, Instant)>,
    /// As of the last look.
    dropped: Dropped,
    /// Changes have left unstored, and the database has failed ever since.
    losing: bool,
    /// What this leader had applied some seconds ago; what it had at the look after that, and when that was.
    agreed: Option<(u64, u64, Instant)>,
}

impl Lag {
    /// Looks at the end of each turn. The leader knows whether the database `fails`.
    pub(super) fn look(&mut self, now: Instant, state: &State, fails: bool) {
        let dropped = core::mem::replace(&mut self.dropped, state.dropped()) != state.dropped();
        self.losing = fails && (self.losing || dropped) && !Bug::DroppedHistoryLooksStored.is_on();
        // Upholds L11: a change that has left unstored is no sign of life from the database.
        if self.watched.is_none_or(|(change, _)| change <= state.stored() && !self.losing) {
            self.watched = (state.changes() > state.stored()).then(|| (state.changes(), now));
        }
    }

    /// Looks at the log, in the same way.
    pub(super) fn look_at_log(&mut self, now: Instant, state: &State, leads: bool) {
        let applied = state.applied_index();
        self.agreed = match self.agreed {
            _ if !leads => None,
            None => Some((0, applied, now)),
            Some((_, last, at)) if now.since(at) >= KEEPS_UP => Some((last, applied, now)),
            young @ Some(_) => young,
        };
    }

    /// Whether a member whose log matches so far does not keep up.
    pub(super) fn is_behind(&self, match_index: u64) -> bool {
        self.agreed.is_some_and(|(then, ..)| match_index < then)
    }

    /// For how long a change has waited, at least.
    pub(super) fn age(&self, now: Instant) -> Duration {
        self.watched.map_or(Duration::ZERO, |(_, since)| now.since(since))
    }
}
