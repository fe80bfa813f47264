//! Checks that leadership leaves a disk only after sustained slowness, and only for a faster disk
//! (L9, P3.9).
//!
//! The checks use each node's own monotonic clock and the reports that reached it, so they hold
//! under any drift, pause or network delay.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use dtask_core::consensus::Vitals;
use dtask_core::id::NodeId;
use dtask_core::node::Input;
use dtask_core::time::Instant;

use super::{Verdict, hold};

/// Half of the election timeout.
const SYNC_MAX: Duration = Duration::from_millis(250);
const SUSTAINED: Duration = Duration::from_secs(3);
/// How long a node must report a slow sync.
const REPORTED_FOR: Duration = Duration::from_secs(5);
/// The age of the oldest report that a leader may act on.
const REPORT_AGE_MAX: Duration = Duration::from_secs(1);

/// The syncs of one node since its start, and what its peers have told it about theirs.
#[derive(Debug, Default)]
pub struct SyncRecord {
    pending: VecDeque<(u64, Instant)>,
    synced_at: Instant,
    /// The time in slow syncs since the disk was last fast for [`SUSTAINED`].
    slow_time: Duration,
    /// The end of the latest slow sync.
    slow_at: Option<Instant>,
    /// The end of the first fast sync after it.
    fast_since: Option<Instant>,
    /// When each peer's latest report of a fast disk arrived.
    fast_reports: BTreeMap<NodeId, Instant>,
}

impl SyncRecord {
    pub fn on_persist(&mut self, now: Instant, n: u64) {
        if self.pending.is_empty() {
            self.start_sync(now);
        }
        self.pending.push_back((n, now));
    }

    pub fn on_input(&mut self, now: Instant, input: &Input) {
        if let Input::Peer(envelope) = input
            && envelope.vitals.as_ref().is_some_and(|vitals| vitals.sync <= SYNC_MAX)
        {
            self.fast_reports.insert(envelope.from.0, now);
        } else if let Input::Persisted { n } = input {
            let sync = self.pending_sync(now);
            if sync > SYNC_MAX {
                self.slow_time += sync;
                (self.slow_at, self.fast_since) = (Some(now), None);
            } else {
                self.fast_since.get_or_insert(now);
            }
            self.pending.retain(|(asked, _)| asked > n);
            self.synced_at = now;
            self.start_sync(now);
        }
    }

    fn start_sync(&mut self, now: Instant) {
        if self.fast_since.is_some_and(|since| now.since(since) >= SUSTAINED) {
            self.slow_time = Duration::ZERO;
        }
    }

    fn pending_sync(&self, now: Instant) -> Duration {
        let start = self.pending.front().map(|(_, at)| self.synced_at.max(*at));
        now.since(start.unwrap_or(now))
    }

    /// L9: a node does not report a fast disk soon after a slow sync.
    pub fn l9_slow_sync_is_reported(&self, now: Instant, vitals: Option<&Vitals>) -> Verdict {
        let ago = self.slow_at.map(|at| now.since(at)).filter(|ago| *ago < REPORTED_FOR);
        let is_hidden = ago.is_some() && vitals.is_some_and(|vitals| vitals.sync <= SYNC_MAX);
        hold!("L9", !is_hidden, "a node reports a fast disk {ago:?} after a slow sync");
        Ok(())
    }

    /// L9: a leader transfers leadership because of its disk only if the disk has stayed slow, and
    /// only to a node that reports a fast one.
    pub fn l9_transfer_is_justified(&self, now: Instant, to: NodeId) -> Verdict {
        let sync = self.pending_sync(now);
        let slow_time = self.slow_time + sync;
        hold!(
            "L9",
            sync > SYNC_MAX && slow_time >= SUSTAINED,
            "leadership is transferred after {slow_time:?} of slow syncs, {sync:?} in this one"
        );
        let age = self.fast_reports.get(&to).map(|at| now.since(*at));
        hold!(
            "L9",
            age.is_some_and(|age| age <= REPORT_AGE_MAX),
            "leadership is transferred to node {to}, which last reported a fast disk {age:?} ago"
        );
        Ok(())
    }
}
