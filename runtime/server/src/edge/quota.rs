//! Per-token quotas on one node. Memory that a token's requests hold, such as a partly received
//! message or an unread response, is charged to their connection until it is freed.
//!
//! Near the limit, the token's new requests are refused. Over the limit, the connection limiter
//! closes the token's largest connections, which frees their memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use dtask_core::limits::{TOKEN_EVENTS_MAX, TOKEN_QUESTIONS_MAX};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, SemaphorePermit};

/// Concurrent history queries of one token: half of a reader's database connections.
const HISTORY_QUESTIONS_MAX: usize = 2;

/// The resources that one access token may use on this node, over all its connections.
#[derive(Debug)]
pub struct Share {
    /// Bytes of requests that are being received or processed.
    pub(crate) requests: AtomicUsize,
    /// Permits for log and event streams.
    pub(crate) streams: Arc<Semaphore>,
    /// Permits for event streams, which are scarcer.
    pub(crate) events: Arc<Semaphore>,
    questions: Arc<Semaphore>,
    history: Semaphore,
    paces: Semaphore,
    held: AtomicUsize,
    held_max: usize,
    /// Notified when `held` exceeds `held_max`.
    over: Arc<Notify>,
}

/// The part of a token's memory that one connection holds.
#[derive(Debug)]
pub struct Tab {
    pub(crate) share: Arc<Share>,
    held: AtomicUsize,
}

/// Bytes that count against a connection's quota until this value is dropped.
#[derive(Debug, Default)]
pub(crate) struct Weight {
    tab: Option<Arc<Tab>>,
    bytes: usize,
}

impl Share {
    pub(crate) fn new(held_max: usize, streams: usize, over: Arc<Notify>) -> Arc<Self> {
        let [requests, held] = Default::default();
        let [streams, events, questions] =
            [streams, TOKEN_EVENTS_MAX, TOKEN_QUESTIONS_MAX].map(Semaphore::new).map(Arc::new);
        Arc::new(Self {
            requests,
            streams,
            events,
            questions,
            history: Semaphore::new(HISTORY_QUESTIONS_MAX),
            paces: Semaphore::new(TOKEN_QUESTIONS_MAX),
            held,
            held_max,
            over,
        })
    }

    /// Bytes held above the limit.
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
    pub(crate) async fn turn(&self) -> Option<OwnedSemaphorePermit> {
        self.questions.clone().acquire_owned().await.ok()
    }

    /// Waits for one of the token's permits to query the history database.
    pub(crate) async fn turn_at_history(&self) -> Option<SemaphorePermit<'_>> {
        self.history.acquire().await.ok()
    }

    /// Lets only a few of the token's requests proceed at a time, and yields to other tasks,
    /// because the same thread sends Raft heartbeats. Expensive work takes more permits.
    pub(crate) async fn pace(&self, turns: usize) {
        let _turns = self.paces.acquire_many(turns.min(TOKEN_QUESTIONS_MAX) as u32).await;
        tokio::task::yield_now().await;
    }
}

impl Tab {
    pub(crate) fn new(share: Arc<Share>) -> Arc<Self> {
        Arc::new(Self { share, held: AtomicUsize::new(0) })
    }

    pub(crate) fn held(&self) -> usize {
        self.held.load(Ordering::Relaxed)
    }
}

impl Weight {
    /// Charges `bytes`, or nothing if there is no quota.
    pub(crate) fn on(tab: Option<&Arc<Tab>>, bytes: usize) -> Self {
        let mut weight = Self { tab: tab.cloned(), bytes: 0 };
        weight.at_least(bytes);
        weight
    }

    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Raises the charge to `bytes` if it is lower.
    pub(crate) fn at_least(&mut self, bytes: usize) {
        let Some(tab) = self.tab.as_ref().filter(|_| bytes > self.bytes) else { return };
        let more = bytes - std::mem::replace(&mut self.bytes, bytes);
        tab.held.fetch_add(more, Ordering::Relaxed);
        if tab.share.held.fetch_add(more, Ordering::Relaxed) + more > tab.share.held_max {
            tab.share.over.notify_one();
        }
    }
}

impl Drop for Weight {
    fn drop(&mut self) {
        if let Some(tab) = &self.tab {
            tab.held.fetch_sub(self.bytes, Ordering::Relaxed);
            tab.share.held.fetch_sub(self.bytes, Ordering::Relaxed);
        }
    }
}
