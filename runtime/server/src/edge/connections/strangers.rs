//! Limits the memory that unauthenticated clients can hold on a secured node. They get responses
//! too, such as the web UI or a refusal, and each unread one holds up to 512 KiB. Only the
//! connections with the most recent such requests are kept.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use super::Guest;

/// How many of the latest unauthenticated requests keep their connections open.
const KEPT: usize = 512;
/// This many received bytes count as one request.
pub(super) const KNOCK_BYTES: usize = 128 << 10;

/// The connections of the latest unauthenticated requests, oldest first.
pub(super) type Strangers = Mutex<VecDeque<Weak<Guest>>>;

impl Guest {
    /// Records a request if this connection has never authenticated, and evicts the unauthenticated
    /// connection whose request drops out of the list.
    pub fn knocks(self: &Arc<Self>) {
        if !self.is_stranger() {
            return;
        }
        let mut last = self.room.strangers.lock().unwrap_or_else(PoisonError::into_inner);
        last.push_back(Arc::downgrade(self));
        if last.len() > KEPT
            && let Some(old) = last.pop_front().and_then(|old| old.upgrade())
            && old.is_stranger()
        {
            old.leave();
        }
    }

    fn is_stranger(&self) -> bool {
        self.room.door.locks().is_some()
            && !self.shows_key.load(Ordering::Relaxed)
            && self.callers.lock().unwrap_or_else(PoisonError::into_inner).is_empty()
    }
}
