//! A token's share of one node. Whatever its calls keep in memory goes on the tab of their connection, for as
//! long as it is kept: a call itself, a frame that is half said, an answer that is not read yet.
//!
//! The room takes no further calls of a token that is near its share. It ends the heaviest connections of a token that is over its share, and
//! that frees all that is on their tabs.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use dtask_core::limits::{TOKEN_EVENTS_MAX, TOKEN_QUESTIONS_MAX};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, SemaphorePermit};

/// Questions of one token that the history database works at: half of the connections of a reader.
const HISTORY_QUESTIONS_MAX: usize = 2;

/// Of one token, over all its connections.
#[derive(Debug)]
pub struct Share {
    /// Bytes of requests that are being received or answered.
    pub(crate) requests: AtomicUsize,
    /// Places for logs and events that are followed.
    pub(crate) streams: Arc<Semaphore>,
    /// Of those, for events: a node has few.
    pub(crate) events: Arc<Semaphore>,
    questions: Arc<Semaphore>,
    history: Semaphore,
    paces: Semaphore,
    held: AtomicUsize,
    held_max: usize,
    /// Told when more than that is held.
    over: Arc<Notify>,
}

/// What one connection holds of it.
#[derive(Debug)]
pub struct Tab {
    pub(crate) share: Arc<Share>,
    held: AtomicUsize,
}

/// Bytes that are on a tab until this is dropped.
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

    /// How much more is held than may be.
    pub(crate) fn excess(&self) -> usize {
        self.held.load(Ordering::Relaxed).saturating_sub(self.held_max)
    }

    /// Whether further calls are refused: a program that only asks too much is told so, and keeps its connection.
    pub(crate) fn is_nearly_spent(&self) -> bool {
        self.held.load(Ordering::Relaxed) > self.held_max / 8 * 7
    }

    /// Whether what will itself need much of it is refused.
    pub(crate) fn is_half_spent(&self) -> bool {
        self.held.load(Ordering::Relaxed) > self.held_max / 2
    }

    /// Waits until few other questions of the token are worked at. Its turn lasts while this is kept.
    pub(crate) async fn turn(&self) -> Option<OwnedSemaphorePermit> {
        self.questions.clone().acquire_owned().await.ok()
    }

    /// The same for a question to the history database.
    pub(crate) async fn turn_at_history(&self) -> Option<SemaphorePermit<'_>> {
        self.history.acquire().await.ok()
    }

    /// Lets few of its calls go on at a time, and all else that can between them: the node's heartbeats are
    /// sent by the same thread. What is much work takes several turns.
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
    /// Without a tab nothing is weighed.
    pub(crate) fn on(tab: Option<&Arc<Tab>>, bytes: usize) -> Self {
        let mut weight = Self { tab: tab.cloned(), bytes: 0 };
        weight.at_least(bytes);
        weight
    }

    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Lets it weigh so much, unless it does.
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
