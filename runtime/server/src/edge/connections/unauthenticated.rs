//! Limits the memory that unauthenticated clients and refused local users can hold. They get
//! responses too, such as the web UI or a refusal, and each unread one holds up to 512 KiB. Only
//! the connections with the most recent such requests are kept.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use super::Connection;

/// How many of the latest unauthenticated requests keep their connections open.
const KEPT: usize = 512;
/// This many received bytes count as one request.
pub(super) const BYTES_PER_REQUEST: usize = 128 << 10;

/// The connections of the latest unauthenticated requests, oldest first.
pub(super) type RecentUnauthenticated = Mutex<VecDeque<Weak<Connection>>>;

impl Connection {
    /// Records a request if this connection has never authenticated, and evicts the unauthenticated
    /// connection whose request drops out of the list.
    pub fn count_unauthenticated(self: &Arc<Self>) {
        if !self.is_unauthenticated() {
            return;
        }
        let mut last = self.limiter.unauthenticated.lock().unwrap_or_else(PoisonError::into_inner);
        last.push_back(Arc::downgrade(self));
        if last.len() > KEPT
            && let Some(old) = last.pop_front().and_then(|old| old.upgrade())
            && old.is_unauthenticated()
        {
            old.evict();
        }
    }

    fn is_unauthenticated(&self) -> bool {
        (self.limiter.authenticator.tls().is_some() || self.refusal.get().is_some())
            && !self.is_node.load(Ordering::Relaxed)
            && self.callers.lock().unwrap_or_else(PoisonError::into_inner).is_empty()
    }
}
