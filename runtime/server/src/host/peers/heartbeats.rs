//! Measures the time between the leader's heartbeats to one peer. A heartbeat counts when its stream
//! takes it, so the time includes delays of both the event loop and the peers thread.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use dtask_core::consensus::{Envelope, EnvelopeBody};
use tokio::time::Instant;

use super::backlog::HEARTBEAT;

/// The term and the time of the latest heartbeat, on either of the peer's streams.
#[derive(Debug, Default)]
pub(super) struct LastHeartbeat(Mutex<Option<(u64, Instant)>>);

impl LastHeartbeat {
    /// If `envelope` has a heartbeat, returns the time since the previous one of the same term.
    pub(super) fn gap_before(&self, envelope: &Envelope) -> Option<Duration> {
        let EnvelopeBody::Raft(messages) = &envelope.body else { return None };
        self.record(messages.iter().rfind(|it| it.kind == HEARTBEAT)?.term, Instant::now())
    }

    /// Forgets the latest heartbeat, so that the outage of a peer does not count as a gap.
    pub(super) fn forget(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    fn record(&self, term: u64, now: Instant) -> Option<Duration> {
        let last = self.0.lock().unwrap_or_else(PoisonError::into_inner).replace((term, now));
        last.filter(|(last_term, _)| *last_term == term).map(|(_, then)| now - then)
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[test]
    fn gap_spans_neither_a_change_of_term_nor_a_lost_connection() {
        let (last, start) = (LastHeartbeat::default(), Instant::now());
        let gap = |term, millis| last.record(term, start + Duration::from_millis(millis));
        assert_eq!([gap(1, 0), gap(1, 130)], [None, Some(Duration::from_millis(130))]);
        assert_eq!([gap(3, 900), gap(3, 1_000)], [None, Some(Duration::from_millis(100))]);
        last.forget();
        assert_eq!(gap(3, 5_000), None);
    }
}
