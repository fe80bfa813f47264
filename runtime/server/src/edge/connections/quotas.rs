//! Creates and enforces the quota of each access token. Admin tokens have none, so that they can
//! always revoke another token.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dtask_core::grant::Role;
use dtask_core::limits::{TOKEN_HELD_BYTES_MAX, TOKEN_STREAMS_MAX, WORKERS_HELD_BYTES_MAX};

use super::{Connection, ConnectionLimiter};
use crate::edge::context::Caller;
use crate::edge::quota::{ConnectionQuota, TokenQuota};

pub(super) type ByToken<T> = Mutex<BTreeMap<Box<str>, Arc<T>>>;

pub(super) fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Connection {
    /// The caller's quota on this connection, created on first use. `None` if it has no quota.
    pub(super) fn quota(&self, caller: &Caller) -> Option<Arc<ConnectionQuota>> {
        let Caller::Token(holder) = caller else { return None };
        if caller.is_admin() {
            return None;
        }
        let (name, limiter, mut tabs) = (&holder.principal.name, &self.limiter, lock(&self.quotas));
        if let Some(tab) = tabs.get(name) {
            return Some(tab.clone());
        }
        let is_worker = holder.grant.role == Role::Worker;
        let held_max = if is_worker { WORKERS_HELD_BYTES_MAX } else { TOKEN_HELD_BYTES_MAX };
        let new =
            || TokenQuota::new(held_max, limiter.streams_max(), limiter.quota_exceeded.clone());
        let tab = ConnectionQuota::new(
            lock(&limiter.quotas).entry(name.clone()).or_insert_with(new).clone(),
        );
        tabs.insert(name.clone(), tab.clone());
        Some(tab)
    }
}

impl ConnectionLimiter {
    /// The limit on one token's streams. Each can use a client connection and one to the leader.
    pub(super) fn streams_max(&self) -> usize {
        TOKEN_STREAMS_MAX.min(self.clients_max() / 2)
    }

    pub(super) fn drop_unused_quotas(&self) {
        lock(&self.quotas).retain(|_, quota| Arc::strong_count(quota) > 1);
    }

    /// Evicts the largest connections of each token that exceeds its quota, until the rest fit.
    pub(super) fn shed(&self) {
        let mut over = lock(&self.quotas).clone();
        over.retain(|_, quota| quota.excess() > 0);
        for (token, quota) in over {
            let mut excess = quota.excess();
            let held = |connection: &Arc<Connection>| {
                Some((lock(&connection.quotas).get(&token)?.held(), connection.clone()))
            };
            let mut connections: Vec<_> =
                self.registry().connections.values().filter_map(held).collect();
            // Connections that are already being evicted count first.
            connections.sort_unstable_by_key(|(held, connection)| {
                (connection.evicted.load(Ordering::Relaxed), *held)
            });
            connections.retain(|(held, _)| *held > 0);
            while let Some((held, connection)) = connections.pop().filter(|_| excess > 0) {
                excess = excess.saturating_sub(held);
                connection.evict();
            }
            if self.may_log() {
                tracing::warn!(
                    token = &*token,
                    "an access token exceeded its memory quota with unfinished requests or unread \
                     responses; closing its largest connections"
                );
            }
        }
    }
}
