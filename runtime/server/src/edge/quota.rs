//! Per-token quotas on one node. Memory that a token's requests hold, such as a partly received
//! message or an unread response, is charged to their connection until it is freed.
//!
//! Near the limit, the token's new requests are refused. Over the limit, the connection limiter
//! closes the token's largest connections, which frees their memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use dtask_core::limits::{TOKEN_EVENTS_MAX, TOKEN_QUERIES_MAX};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

/// Concurrent history queries of one token: half of a reader's database connections.
const HISTORY_QUERIES_MAX: usize = 2;

/// The resources that one access token may use on this node, over all its connections.
#[derive(Debug)]
pub struct TokenQuota {
    /// Bytes of requests that are being received or processed.
    pub(crate) request_bytes: AtomicUsize,
    /// Permits for log and event streams.
    pub(crate) streams: Arc<Semaphore>,
    /// Permits for event streams, which are scarcer.
    pub(crate) events: Arc<Semaphore>,
    node_requests: Arc<Semaphore>,
    /// Permits for queries of the history database.
    pub(crate) history: Arc<Semaphore>,
    pacing: Semaphore,
    held: AtomicUsize,
    held_max: usize,
    /// Notified when `held` exceeds `held_max`.
    exceeded: Arc<Notify>,
}

/// The part of a token's memory that one connection holds.
#[derive(Debug)]
pub struct ConnectionQuota {
    pub(crate) token: Arc<TokenQuota>,
    held: AtomicUsize,
}

/// Bytes that count against a connection's quota until this value is dropped.
#[derive(Debug, Default)]
pub(crate) struct MemoryCharge {
    quota: Option<Arc<ConnectionQuota>>,
    bytes: usize,
}

impl TokenQuota {
    pub(crate) fn new(held_max: usize, streams: usize, exceeded: Arc<Notify>) -> Arc<Self> {
        let [request_bytes, held] = Default::default();
        let [streams, events, node_requests] =
            [streams, TOKEN_EVENTS_MAX, TOKEN_QUERIES_MAX].map(Semaphore::new).map(Arc::new);
        Arc::new(Self {
            request_bytes,
            streams,
            events,
            node_requests,
            history: Arc::new(Semaphore::new(HISTORY_QUERIES_MAX)),
            pacing: Semaphore::new(TOKEN_QUERIES_MAX),
            held,
            held_max,
            exceeded,
        })
    }

    pub(crate) fn excess(&self) -> usize {
        self.held.load(Ordering::Relaxed).saturating_sub(self.held_max)
    }

    /// Whether new requests are refused. This happens below the limit, so that a client that merely
    /// sends too many requests gets an error and keeps its connection.
    pub(crate) fn is_nearly_spent(&self) -> bool {
        self.held.load(Ordering::Relaxed) > self.held_max / 8 * 7
    }

    /// Whether requests that need much memory are refused.
    pub(crate) fn is_half_spent(&self) -> bool {
        self.held.load(Ordering::Relaxed) > self.held_max / 2
    }

    /// Waits for one of the token's permits to have a request in the node's event loop.
    pub(crate) async fn request_permit(&self) -> Option<OwnedSemaphorePermit> {
        self.node_requests.clone().acquire_owned().await.ok()
    }

    /// Lets only a few of the token's requests proceed at a time, and yields to other tasks,
    /// because the same thread sends Raft heartbeats. Expensive work takes more permits.
    pub(crate) async fn pace(&self, permits: usize) {
        let _turns = self.pacing.acquire_many(permits.min(TOKEN_QUERIES_MAX) as u32).await;
        tokio::task::yield_now().await;
    }
}

impl ConnectionQuota {
    pub(crate) fn new(token: Arc<TokenQuota>) -> Arc<Self> {
        Arc::new(Self { token, held: AtomicUsize::new(0) })
    }

    pub(crate) fn held(&self) -> usize {
        self.held.load(Ordering::Relaxed)
    }
}

impl MemoryCharge {
    /// Charges `bytes`, or nothing if there is no quota.
    pub(crate) fn new(quota: Option<&Arc<ConnectionQuota>>, bytes: usize) -> Self {
        let mut charge = Self { quota: quota.cloned(), bytes: 0 };
        charge.raise_to(bytes);
        charge
    }

    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn raise_to(&mut self, bytes: usize) {
        let Some(quota) = self.quota.as_ref().filter(|_| bytes > self.bytes) else { return };
        let more = bytes - std::mem::replace(&mut self.bytes, bytes);
        quota.held.fetch_add(more, Ordering::Relaxed);
        if quota.token.held.fetch_add(more, Ordering::Relaxed) + more > quota.token.held_max {
            quota.token.exceeded.notify_one();
        }
    }
}

impl Drop for MemoryCharge {
    fn drop(&mut self) {
        if let Some(quota) = &self.quota {
            quota.held.fetch_sub(self.bytes, Ordering::Relaxed);
            quota.token.held.fetch_sub(self.bytes, Ordering::Relaxed);
        }
    }
}
