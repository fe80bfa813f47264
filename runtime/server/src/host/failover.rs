//! The host's part of a quick failover (P3.10): it tells a dead peer from a broken link, and makes
//! writes and workers wait for the election instead of backing off.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dtask_core::id::NodeId;
use tokio::sync::Notify;

/// The longest wait for a new leader. An election that takes longer is not a quick one, and clients
/// should then try other nodes.
const WAIT_MAX: Duration = Duration::from_millis(400);

/// The number of open Raft streams from each peer. A peer that has one is alive, even if its
/// address refuses connections.
#[derive(Debug, Default)]
pub struct IncomingStreams(Mutex<BTreeMap<NodeId, usize>>);

/// Counts one stream until it is dropped.
#[derive(Debug)]
pub struct IncomingStream(Arc<IncomingStreams>, NodeId);

impl IncomingStreams {
    pub fn open(self: &Arc<Self>, from: NodeId) -> IncomingStream {
        *self.counts().entry(from).or_default() += 1;
        IncomingStream(self.clone(), from)
    }

    pub(super) fn has(&self, from: NodeId) -> bool {
        self.counts().contains_key(&from)
    }

    fn counts(&self) -> MutexGuard<'_, BTreeMap<NodeId, usize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for IncomingStream {
    fn drop(&mut self) {
        let mut counts = self.0.counts();
        if let Some(count) = counts.remove(&self.1).filter(|count| *count > 1) {
            counts.insert(self.1, count - 1);
        }
    }
}

/// Holds requests back while the leader seems dead and an election is about to replace it.
#[derive(Debug, Default)]
pub struct ElectionWait {
    /// The id of that leader, or 0.
    lost: AtomicU64,
    ended: Notify,
}

impl ElectionWait {
    /// Whether a request should call [`Self::wait`].
    pub fn is_pending(&self) -> bool {
        self.lost.load(Ordering::Acquire) != 0
    }

    /// Returns when there is a leader again, or when it is no longer worth waiting for one.
    pub async fn wait(&self) {
        let ended = self.ended.notified();
        if self.is_pending() {
            let _late = tokio::time::timeout(WAIT_MAX, ended).await;
        }
    }

    pub(super) fn begin(&self, leader: NodeId) {
        self.lost.store(leader.0, Ordering::Release);
    }

    /// Ends the wait if it began because of `peer`.
    pub(super) fn end_for(&self, peer: NodeId) {
        if self.lost.compare_exchange(peer.0, 0, Ordering::AcqRel, Ordering::Acquire).is_ok() {
            self.ended.notify_waiters();
        }
    }

    pub(super) fn end(&self) {
        self.lost.store(0, Ordering::Release);
        self.ended.notify_waiters();
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn peer_has_a_stream_until_its_last_one_ends() {
        let (streams, peer) = (Arc::new(IncomingStreams::default()), NodeId(2));
        let (log, votes) = (streams.open(peer), streams.open(peer));
        drop(log);
        assert!(streams.has(peer) && !streams.has(NodeId(3)));
        drop(votes);
        assert!(!streams.has(peer));
    }

    #[tokio::test]
    async fn wait_ends_with_the_election_but_not_with_another_peer() {
        let election = ElectionWait::default();
        assert!(election.wait().now_or_never().is_some());
        election.begin(NodeId(1));
        let mut waiting = Box::pin(election.wait());
        election.end_for(NodeId(2));
        assert!((&mut waiting).now_or_never().is_none());
        election.end();
        assert!(waiting.now_or_never().is_some());
    }
}
