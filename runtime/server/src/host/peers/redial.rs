//! Decides when a stream to a peer connects again, and what its failures say about the peer.
//!
//! Just after a healthy connection is lost, the tries are frequent *probes*. They reach a reloaded
//! proxy at once, and show quickly that a process has died (P3.10). Later tries back off.

use std::time::Duration;

use dtask_core::limits::{PEER_PROBE_INTERVAL, PEER_PROBES};

/// The first delay of the backoff. It doubles up to [`RETRY_LONGEST`].
const RETRY_FIRST: Duration = Duration::from_millis(50);
/// The longest reconnect delay. A restarted node is reached within this one election timeout.
const RETRY_LONGEST: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct Redial {
    probes_left: u32,
    /// The consecutive tries that were refused.
    refusals: usize,
    backoff: Duration,
}

impl Redial {
    pub(super) const fn new() -> Self {
        Self { probes_left: 0, refusals: 0, backoff: RETRY_FIRST }
    }

    pub(super) const fn on_healthy_connection_lost(&mut self) {
        *self = Self { probes_left: PEER_PROBES, ..Self::new() };
    }

    pub(super) const fn on_failure(&mut self, was_refused: bool) {
        self.refusals = if was_refused { self.refusals.saturating_add(1) } else { 0 };
    }

    /// Whether the probes have found nothing listening at any of the peer's `addresses`.
    pub(super) const fn finds_no_listener(&self, addresses: usize) -> bool {
        self.probes_left > 0 && self.refusals > 0 && self.refusals >= addresses
    }

    /// The time until the next try.
    pub(super) fn next_delay(&mut self) -> Duration {
        if let Some(left) = self.probes_left.checked_sub(1) {
            self.probes_left = left;
            return PEER_PROBE_INTERVAL;
        }
        let next = (self.backoff * 2).min(RETRY_LONGEST);
        std::mem::replace(&mut self.backoff, next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outdated_address_that_refuses_says_nothing_about_the_peer() {
        let mut redial = Redial::new();
        redial.on_healthy_connection_lost();
        redial.on_failure(true);
        assert!(redial.finds_no_listener(1) && !redial.finds_no_listener(2));
        redial.on_failure(false);
        redial.on_failure(true);
        assert!(!redial.finds_no_listener(2));
        redial.on_failure(true);
        assert!(redial.finds_no_listener(2));
    }

    #[test]
    fn probes_give_way_to_the_backoff() {
        let mut redial = Redial::new();
        redial.on_healthy_connection_lost();
        assert!((0..PEER_PROBES).all(|_| redial.next_delay() == PEER_PROBE_INTERVAL));
        redial.on_failure(true);
        assert!(!redial.finds_no_listener(1));
        assert_eq!(
            [(); 6].map(|()| redial.next_delay().as_millis()),
            [50, 100, 200, 400, 500, 500]
        );
    }
}
