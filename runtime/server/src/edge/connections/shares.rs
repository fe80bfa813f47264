//! Creates and enforces the quota of each access token. Admin tokens have none, so that they can
//! always revoke another token.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dtask_core::limits::{TOKEN_HELD_BYTES_MAX, TOKEN_STREAMS_MAX, WORKERS_HELD_BYTES_MAX};
use dtask_core::pass::Role;

use super::{Guest, Room};
use crate::edge::context::Caller;
use crate::edge::quota::{Share, Tab};

/// A map keyed by token name.
pub(super) type ByToken<T> = Mutex<BTreeMap<Box<str>, Arc<T>>>;

pub(super) fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Guest {
    /// The caller's quota on this connection, created on first use. `None` if the caller has no
    /// quota.
    pub(super) fn tab(&self, caller: &Caller) -> Option<Arc<Tab>> {
        let Caller::Holder(holder) = caller else { return None };
        if caller.administers() {
            return None;
        }
        let (name, room, mut tabs) = (&holder.asker.name, &self.room, lock(&self.tabs));
        if let Some(tab) = tabs.get(name) {
            return Some(tab.clone());
        }
        let works = holder.pass.role == Role::Worker;
        let most = if works { WORKERS_HELD_BYTES_MAX } else { TOKEN_HELD_BYTES_MAX };
        let new = || Share::new(most, room.streams_max(), room.over.clone());
        let tab = Tab::new(lock(&room.shares).entry(name.clone()).or_insert_with(new).clone());
        tabs.insert(name.clone(), tab.clone());
        Some(tab)
    }
}

impl Room {
    /// The limit on one token's streams. Each can use one incoming connection and one to the
    /// leader.
    pub(super) fn streams_max(&self) -> usize {
        TOKEN_STREAMS_MAX.min(self.callers_max() / 2)
    }

    /// Drops the quotas that are no longer in use.
    pub(super) fn tidy_shares(&self) {
        lock(&self.shares).retain(|_, share| Arc::strong_count(share) > 1);
    }

    /// Evicts the largest connections of each token that exceeds its quota, until the rest fit.
    pub(super) fn shed(&self) {
        let mut over = lock(&self.shares).clone();
        over.retain(|_, share| share.excess() > 0);
        for (token, share) in over {
            let mut excess = share.excess();
            let held =
                |guest: &Arc<Guest>| Some((lock(&guest.tabs).get(&token)?.held(), guest.clone()));
            let mut guests: Vec<_> = self.guests().here.values().filter_map(held).collect();
            // Connections that are already being evicted count first.
            guests.sort_unstable_by_key(|(held, guest)| {
                (guest.leaves.load(Ordering::Relaxed), *held)
            });
            guests.retain(|(held, _)| *held > 0);
            while let Some((held, guest)) = guests.pop().filter(|_| excess > 0) {
                excess = excess.saturating_sub(held);
                guest.leave();
            }
            if self.may_tell() {
                tracing::warn!(
                    token = &*token,
                    "an access token exceeded its memory quota with unfinished requests or unread \
                     responses; closing its largest connections"
                );
            }
        }
    }
}
