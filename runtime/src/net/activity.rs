//! When a connection last moved bulk data, so that its user can tell a busy link from a dead peer.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

/// The time at which a connection last sent or received more than heartbeats and pings. Clones
/// share it. Simulated connections never report any.
#[derive(Clone, Debug)]
pub struct Activity(watch::Sender<Option<Instant>>);

impl Default for Activity {
    fn default() -> Self {
        Self(watch::channel(None).0)
    }
}

impl Activity {
    /// Records that bulk data is moving now.
    #[cfg(not(madsim))]
    pub(crate) fn record(&self) {
        self.0.send_replace(Some(Instant::now()));
    }

    /// Forgets the activity of a connection that has ended.
    pub(crate) fn clear(&self) {
        self.0.send_replace(None);
    }

    /// Whether bulk data has moved within the last `span`.
    pub(crate) fn is_within(&self, span: Duration) -> bool {
        self.0.borrow().is_some_and(|at| at.elapsed() < span)
    }

    /// Waits until bulk data moves again, which is reported a few times per second at most.
    pub async fn next(&self) {
        // The channel cannot close while `self` holds a sender.
        let _ = self.0.subscribe().changed().await;
    }
}
