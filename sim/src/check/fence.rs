//! Checks the deadlines that a worker gives its watchdog against the lease renewals that it has
//! received. This finds a violation of S11 before a handler outlives its lease.

use std::collections::BTreeMap;
use std::time::Duration;

use dtask_core::frame::{LeaderFrame, WorkerFrame};
use dtask_core::time::Instant;

use super::{Verdict, hold};

/// The lease of one worker instance, by that worker's clock.
#[derive(Clone, Debug, Default)]
pub struct WorkerLease {
    hello: Instant,
    heartbeats: BTreeMap<u64, Instant>,
    /// When the worker sent the newest message that a leader has answered.
    answered: Instant,
    /// The lease duration that the leader granted.
    lease: Duration,
}

impl WorkerLease {
    pub fn on_sent(&mut self, now: Instant, frame: &WorkerFrame) {
        match frame {
            WorkerFrame::Hello(_) => {
                self.hello = now;
                self.heartbeats.clear();
            }
            WorkerFrame::Heartbeat { seq, .. } => {
                self.heartbeats.insert(*seq, now);
            }
            _ => {}
        }
    }

    pub fn on_received(&mut self, frame: &LeaderFrame) {
        let sent = match frame {
            LeaderFrame::Welcome { lease_ttl_ms, .. } => {
                self.lease = Duration::from_millis(*lease_ttl_ms);
                Some(self.hello)
            }
            LeaderFrame::Renewed { seq, .. } => self.heartbeats.get(seq).copied(),
            _ => None,
        };
        self.answered = self.answered.max(sent.unwrap_or_default());
    }

    /// S11: handlers are killed before their lease ends, counted from when the newest answered
    /// message was sent and allowing for clocks that differ by 10% (P7.4).
    pub fn s11_watchdog_deadline_is_within_lease(&self, until: Instant) -> Verdict {
        let most = self.answered + self.lease * 9 / 10;
        hold!(
            "S11",
            until <= most,
            "a watchdog is told to wait until {until:?}; what was answered allows {most:?}"
        );
        Ok(())
    }
}
