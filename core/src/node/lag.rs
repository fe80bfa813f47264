//! For how long changes have waited for history, as this node has seen it.

use core::time::Duration;

use crate::state::{Dropped, State};
use crate::time::Instant;

/// One change that waits, and since when it is known to. Once it is stored, another one is watched:
/// while history keeps up, none is old.
#[derive(Debug, Default)]
pub(super) struct Lag {
    watched: Option<(u64, Instant)>,
    /// As of the last look.
    dropped: Dropped,
    /// Changes have left unstored, and the database has failed ever since.
    losing: bool,
}

impl Lag {
    /// Looks at the end of each turn. The leader knows whether the database `fails`.
    pub(super) fn look(&mut self, now: Instant, state: &State, fails: bool) {
        let dropped = core::mem::replace(&mut self.dropped, state.dropped()) != state.dropped();
        self.losing = fails && (self.losing || dropped);
        // Upholds L11: a change that has left unstored is no sign of life from the database.
        if self.watched.is_none_or(|(change, _)| change <= state.stored() && !self.losing) {
            self.watched = (state.changes() > state.stored()).then(|| (state.changes(), now));
        }
    }

    /// For how long a change has waited, at least.
    pub(super) fn age(&self, now: Instant) -> Duration {
        self.watched.map_or(Duration::ZERO, |(_, since)| now.since(since))
    }
}
