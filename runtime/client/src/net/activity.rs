//! Tracks when a connection last moved bulk data, to tell a busy link from a dead peer.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

/// The time at which a connection last sent or received more than heartbeats and pings. Clones
/// share it. Simulated connections never report any.
#[derive(Clone, Debug)]
pub struct Activity {
    moved: watch::Sender<Option<Instant>>,
    /// How many connections have ended or failed to open.
    failures: Arc<AtomicU64>,
    /// Whether a write counts only if it had to wait for the link.
    needs_backpressure: bool,
}

impl Default for Activity {
    fn default() -> Self {
        Self { moved: watch::channel(None).0, failures: Arc::default(), needs_backpressure: false }
    }
}

impl Activity {
    /// Ignores writes that did not wait, because a proxy accepts them even for a frozen server.
    pub fn ignoring_unblocked_writes() -> Self {
        Self { needs_backpressure: true, ..Self::default() }
    }

    pub fn record_write(&self, was_blocked: bool) {
        if was_blocked || !self.needs_backpressure {
            self.record();
        }
    }

    /// A number that changes whenever data in transit may have been lost.
    pub fn generation(&self) -> u64 {
        self.failures.load(Ordering::Relaxed)
    }

    /// Records that bulk data is moving now.
    pub fn record(&self) {
        self.moved.send_replace(Some(Instant::now()));
    }

    /// Forgets the activity of a connection that has ended.
    pub fn clear(&self) {
        self.moved.send_replace(None);
        self.failures.fetch_add(1, Ordering::Relaxed);
    }

    /// Whether bulk data has moved within the last `span`.
    pub fn is_within(&self, span: Duration) -> bool {
        self.moved.borrow().is_some_and(|at| at.elapsed() < span)
    }

    /// Waits until bulk data moves again, which is reported a few times per second at most.
    pub async fn next(&self) {
        // The channel cannot close while `self` holds a sender.
        let _ = self.moved.subscribe().changed().await;
    }
}
