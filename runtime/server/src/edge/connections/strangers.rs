//! Whoever shows nothing at a closed door is answered too: with the page, or with a refusal. An answer that he
//! never reads holds up to half a MiB, so only the latest few may still be on their way.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use super::Guest;

/// Requests without a token whose connections stay.
const KEPT: usize = 512;
/// So many bytes count as one.
pub(super) const KNOCK_BYTES: usize = 128 << 10;

/// Who has made them, oldest first.
pub(super) type Strangers = Mutex<VecDeque<Weak<Guest>>>;

impl Guest {
    /// It asks, perhaps without a token. Whoever did so long ago, and has shown none since, leaves.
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
