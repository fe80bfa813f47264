//! Each token has a share of the room, but for those of administrators: they are who takes a token back.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dtask_core::limits::{TOKEN_HELD_BYTES_MAX, TOKEN_STREAMS_MAX, WORKERS_HELD_BYTES_MAX};
use dtask_core::pass::Role;

use super::{Guest, Room};
use crate::edge::context::Caller;
use crate::edge::quota::{Share, Tab};

/// By the names of tokens.
pub(super) type ByToken<T> = Mutex<BTreeMap<Box<str>, Arc<T>>>;

pub(super) fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Guest {
    /// Where it is noted what a caller holds over this connection.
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
    /// Streams of one token. Each may have a connection of its own, from here to the leader too.
    pub(super) fn streams_max(&self) -> usize {
        TOKEN_STREAMS_MAX.min(self.callers_max() / 2)
    }

    /// Forgets the shares that no connection has.
    pub(super) fn tidy_shares(&self) {
        lock(&self.shares).retain(|_, share| Arc::strong_count(share) > 1);
    }

    /// Ends the heaviest connections of each token that holds more than its share, until it would not.
    pub(super) fn shed(&self) {
        let mut over = lock(&self.shares).clone();
        over.retain(|_, share| share.excess() > 0);
        for (token, share) in over {
            let mut excess = share.excess();
            let held =
                |guest: &Arc<Guest>| Some((lock(&guest.tabs).get(&token)?.held(), guest.clone()));
            let mut guests: Vec<_> = self.guests().here.values().filter_map(held).collect();
            // Those that are on their way out count first.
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
