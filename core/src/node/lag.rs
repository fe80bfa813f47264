//! Measures how far the history database and the other members lag behind this node.

use core::time::Duration;

use crate::seeded_bugs::Bug;
use crate::state::State;
use crate::time::Instant;

/// A member that lacks entries committed this long ago could not replace a voter that fails.
const MEMBER_LAG_MAX: Duration = Duration::from_secs(5);

/// The age of the history backlog, and the log position that members should have reached.
///
/// It times one unstored change. Once that is stored it times the newest one, so the age stays
/// small while the database keeps up.
#[derive(Debug, Default)]
pub(super) struct Lag {
    watched: Option<(u64, Instant)>,
    /// Changes were dropped unstored, and the database has been failing ever since.
    losing: bool,
    /// On the leader: the applied index at the last two samples, and the time of the newer sample.
    applied_samples: Option<(u64, u64, Instant)>,
}

impl Lag {
    /// Observes the backlog at the end of a turn. Only a leader knows whether the database `fails`,
    /// and whether it `drops` changes.
    pub(super) fn observe_history(
        &mut self,
        now: Instant,
        state: &State,
        fails: bool,
        drops: bool,
    ) {
        self.losing = fails && (self.losing || drops) && !Bug::DroppedHistoryLooksStored.is_on();
        // Upholds L11: a dropped change does not show that the database is making progress.
        if self.watched.is_none_or(|(change, _)| change <= state.stored() && !self.losing) {
            self.watched = (state.changes() > state.stored()).then(|| (state.changes(), now));
        }
    }

    pub(super) fn observe_log(&mut self, now: Instant, state: &State, leads: bool) {
        let applied = state.applied_index();
        self.applied_samples = match self.applied_samples {
            _ if !leads => None,
            None => Some((0, applied, now)),
            Some((_, last, at)) if now.since(at) >= MEMBER_LAG_MAX => Some((last, applied, now)),
            young @ Some(_) => young,
        };
    }

    pub(super) fn is_behind(&self, match_index: u64) -> bool {
        self.applied_samples.is_some_and(|(then, ..)| match_index < then)
    }

    /// A lower bound on the age of the oldest unstored change.
    pub(super) fn history_age(&self, now: Instant) -> Duration {
        self.watched.map_or(Duration::ZERO, |(_, since)| now.since(since))
    }
}
