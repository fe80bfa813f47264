//! Attributes the memory that an access token holds, such as a partly received message or an unread
//! response, to the connection that holds it.
//!
//! Near its account's limit, the token's new requests are refused. Over the limit, the connection
//! limiter closes the token's largest connections, which frees their memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::account::Account;
use super::overloaded::Overloaded;

/// The eighths of its limit above which a token's new work is refused. This is below the limit, so
/// that a client that merely sends too many requests gets an error and keeps its connection.
const NEW_WORK_EIGHTHS: usize = 7;

/// The part of a token's memory that one connection holds.
#[derive(Debug)]
pub struct ConnectionQuota {
    pub(crate) account: Arc<Account>,
    held: AtomicUsize,
}

/// Bytes that count against a connection's quota until this value is dropped.
#[derive(Debug, Default)]
pub(crate) struct MemoryCharge {
    quota: Option<Arc<ConnectionQuota>>,
    bytes: usize,
}

impl ConnectionQuota {
    pub(crate) fn new(account: Arc<Account>) -> Arc<Self> {
        Arc::new(Self { account, held: AtomicUsize::new(0) })
    }

    pub(crate) fn held(&self) -> usize {
        self.held.load(Ordering::Relaxed)
    }

    /// Fails if the token holds too much to start new work.
    pub(crate) fn check_room(&self) -> Result<(), Overloaded> {
        self.account.check_held(NEW_WORK_EIGHTHS)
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
        quota.account.hold(more);
    }
}

impl Drop for MemoryCharge {
    fn drop(&mut self) {
        if let Some(quota) = &self.quota {
            quota.held.fetch_sub(self.bytes, Ordering::Relaxed);
            quota.account.free(self.bytes);
        }
    }
}
