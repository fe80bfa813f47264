//! The byte accounts of one node. Each non-admin access token has one account for all its
//! connections, and every other connection has its own.
//!
//! A request *reserves* its bytes before they are read, and is refused if they do not fit. Memory
//! that cannot be refused, such as a response, is *held* (see `quota`). Tokens of one namespace
//! share time but not an account, so a submitter cannot get its namespace's workers disconnected.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use dtask_core::limits::{
    MESSAGE_BYTES_MAX, REQUESTS_BYTES_MAX, TOKEN_EVENTS_MAX, TOKEN_QUERIES_MAX,
};
use tokio::sync::{Notify, Semaphore};

use super::gate::Gate;
use super::overloaded::Overloaded;

/// The most that one non-admin access token can reserve.
pub(crate) const TOKEN_REQUEST_BYTES_MAX: usize = REQUESTS_BYTES_MAX / 2;
/// An account is *light* while it has reserved no more than this.
const LIGHT_BYTES_MAX: usize = 1 << 20;
/// Light accounts may exceed the node's limit by this much, so a flood cannot get them refused.
const LIGHT_RESERVE_BYTES: usize = 8 << 20;
/// Administrators may exceed it by this much more, so they can always revoke a token.
const ADMIN_RESERVE_BYTES: usize = 1 << 20;

/// Concurrent history queries: a reader's database connections.
const HISTORY_QUERIES_MAX: usize = 4;

/// The resources that all accounts of a node share.
#[derive(Debug)]
pub(crate) struct NodeBudget {
    reserved: AtomicUsize,
    /// Notified when an account holds more than its limit.
    pub(super) exceeded: Notify,
    /// Queries of the history database. One principal cannot take the last connection.
    pub(crate) history: Gate,
}

/// The owner of an account, which determines its limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Owner {
    /// A connection to an unauthenticated cluster.
    Anonymous,
    /// A connection of an administrator.
    Admin,
    /// A non-admin access token, with its limits on held bytes and on log and event streams.
    Token { held_max: usize, streams_max: usize },
}

/// The memory that one owner uses on this node.
#[derive(Debug)]
pub(crate) struct Account {
    pub(crate) node: Arc<NodeBudget>,
    owner: Owner,
    /// Bytes of requests that are being received or processed.
    reserved: AtomicUsize,
    /// All bytes that a token's calls keep allocated. Other owners' are not counted.
    held: AtomicUsize,
    /// Permits for a token's queries whose responses, of up to 1 MB, are not yet counted in `held`.
    pub(crate) replies: Semaphore,
    /// Permits for a token's log and event streams.
    pub(crate) streams: Arc<Semaphore>,
    /// Permits for its event streams, which are scarcer.
    pub(crate) events: Arc<Semaphore>,
}

/// Request bytes that count against an account and its node until this value is dropped.
#[derive(Debug)]
pub(crate) struct Reservation {
    account: Arc<Account>,
    bytes: AtomicUsize,
}

impl NodeBudget {
    pub(crate) fn new() -> Arc<Self> {
        let history = Gate::new(HISTORY_QUERIES_MAX as u64, HISTORY_QUERIES_MAX - 1);
        Arc::new(Self { reserved: AtomicUsize::new(0), exceeded: Notify::new(), history })
    }

    pub(crate) fn open(self: &Arc<Self>, owner: Owner) -> Arc<Account> {
        let streams = match owner {
            Owner::Token { streams_max, .. } => streams_max,
            Owner::Anonymous | Owner::Admin => 0,
        };
        Arc::new(Account {
            node: self.clone(),
            owner,
            reserved: AtomicUsize::new(0),
            held: AtomicUsize::new(0),
            replies: Semaphore::new(TOKEN_QUERIES_MAX),
            streams: Arc::new(Semaphore::new(streams)),
            events: Arc::new(Semaphore::new(TOKEN_EVENTS_MAX)),
        })
    }
}

impl Account {
    /// Whether a message of any size would fit in a token's limit. A stream with batches in flight
    /// stops reading otherwise, for every caller, so that it is slowed down instead of refused.
    pub(crate) fn has_room_for_message(&self) -> bool {
        self.reserved.load(Relaxed) + MESSAGE_BYTES_MAX <= TOKEN_REQUEST_BYTES_MAX
    }

    /// Fails if the account holds more than this many eighths of its limit.
    pub(crate) fn check_held(&self, eighths: usize) -> Result<(), Overloaded> {
        let fits = self.held.load(Relaxed) <= self.held_max() / 8 * eighths;
        if fits { Ok(()) } else { Err(Overloaded::Held) }
    }

    /// The bytes that the account holds above its limit.
    pub(super) fn excess(&self) -> usize {
        self.held.load(Relaxed).saturating_sub(self.held_max())
    }

    pub(super) fn hold(&self, bytes: usize) {
        if self.held.fetch_add(bytes, Relaxed) + bytes > self.held_max() {
            self.node.exceeded.notify_one();
        }
    }

    pub(super) fn free(&self, bytes: usize) {
        self.held.fetch_sub(bytes, Relaxed);
    }

    const fn held_max(&self) -> usize {
        match self.owner {
            Owner::Token { held_max, .. } => held_max,
            Owner::Anonymous | Owner::Admin => usize::MAX,
        }
    }
}

impl Reservation {
    /// A reservation of 0 bytes.
    pub(crate) const fn new(account: Arc<Account>) -> Self {
        Self { account, bytes: AtomicUsize::new(0) }
    }

    /// Reserves `bytes` more, or nothing if they exceed the account's or the node's limit.
    pub(crate) fn grow(&self, bytes: usize) -> Result<(), Overloaded> {
        if bytes == 0 {
            return Ok(());
        }
        let add = |to: &AtomicUsize, max: usize| {
            let sum = |old: usize| old.checked_add(bytes).filter(|sum| *sum <= max);
            to.fetch_update(Relaxed, Relaxed, sum).map(|old| old + bytes)
        };
        let Account { node, owner, reserved, .. } = &*self.account;
        let (own_max, mut node_max) = match owner {
            Owner::Anonymous => (usize::MAX, REQUESTS_BYTES_MAX),
            Owner::Admin => (usize::MAX, REQUESTS_BYTES_MAX + ADMIN_RESERVE_BYTES),
            Owner::Token { .. } => (TOKEN_REQUEST_BYTES_MAX, REQUESTS_BYTES_MAX),
        };
        if add(reserved, own_max).map_err(|_| Overloaded::Share)? <= LIGHT_BYTES_MAX {
            node_max += LIGHT_RESERVE_BYTES;
        }
        if add(&node.reserved, node_max).is_err() {
            reserved.fetch_sub(bytes, Relaxed);
            return Err(Overloaded::Bytes);
        }
        self.bytes.fetch_add(bytes, Relaxed);
        Ok(())
    }

    /// Releases `bytes`, or the whole reservation if it is smaller.
    pub(crate) fn shrink(&self, bytes: usize) {
        let had = self.bytes.fetch_update(Relaxed, Relaxed, |had| Some(had.saturating_sub(bytes)));
        let bytes = had.unwrap_or_default().min(bytes);
        self.account.reserved.fetch_sub(bytes, Relaxed);
        self.account.node.reserved.fetch_sub(bytes, Relaxed);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if *self.bytes.get_mut() > 0 {
            self.shrink(usize::MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: Owner = Owner::Token { held_max: 800, streams_max: 1 };

    fn reserve(account: &Arc<Account>, bytes: usize) -> Result<Reservation, Overloaded> {
        let reservation = Reservation::new(account.clone());
        reservation.grow(bytes).map(|()| reservation)
    }

    #[test]
    fn flood_leaves_room_for_light_accounts_and_they_for_an_administrator() {
        let node = NodeBudget::new();
        let flood = node.open(Owner::Anonymous);
        let _all = reserve(&flood, REQUESTS_BYTES_MAX).expect("it is within the node's limit");
        assert_eq!(reserve(&flood, 1).err(), Some(Overloaded::Bytes));
        assert_eq!(reserve(&node.open(TOKEN), LIGHT_BYTES_MAX + 1).err(), Some(Overloaded::Bytes));
        let light = || reserve(&node.open(TOKEN), LIGHT_BYTES_MAX).ok();
        let light: Vec<_> = std::iter::from_fn(light).take(99).collect();
        assert_eq!(light.len(), LIGHT_RESERVE_BYTES / LIGHT_BYTES_MAX);
        let _admin = reserve(&node.open(Owner::Admin), ADMIN_RESERVE_BYTES).expect("its reserve");
        assert_eq!(reserve(&node.open(Owner::Admin), 1).err(), Some(Overloaded::Bytes));
    }

    #[test]
    fn every_byte_is_released_once_whether_refused_shrunk_or_dropped() {
        let node = NodeBudget::new();
        let (token, other) = (node.open(TOKEN), node.open(Owner::Anonymous));
        let used = || [&token.reserved, &other.reserved, &node.reserved].map(|it| it.load(Relaxed));
        let (first, second) = (reserve(&token, 100).expect("fits"), reserve(&token, 5));
        assert_eq!(first.grow(TOKEN_REQUEST_BYTES_MAX), Err(Overloaded::Share));
        assert_eq!(reserve(&other, REQUESTS_BYTES_MAX).err(), Some(Overloaded::Bytes));
        assert_eq!(used(), [105, 0, 105]);
        first.shrink(30);
        assert_eq!(used(), [75, 0, 75]);
        first.shrink(1_000);
        drop(first);
        assert_eq!(used(), [5, 0, 5]);
        drop(second);
        assert_eq!(used(), [0, 0, 0]);
    }

    #[test]
    fn stream_stops_reading_while_the_largest_message_would_still_be_accepted() {
        let token = NodeBudget::new().open(TOKEN);
        let read = reserve(&token, TOKEN_REQUEST_BYTES_MAX - MESSAGE_BYTES_MAX).expect("fits");
        assert!(token.has_room_for_message() && reserve(&token, MESSAGE_BYTES_MAX).is_ok());
        assert!(read.grow(1).is_ok() && !token.has_room_for_message());
    }

    #[test]
    fn token_is_refused_before_it_has_an_excess() {
        let token = NodeBudget::new().open(TOKEN);
        token.hold(701);
        assert_eq!((token.check_held(7), token.excess()), (Err(Overloaded::Held), 0));
        token.hold(100);
        assert_eq!(token.excess(), 1);
        token.free(101);
        assert_eq!(token.check_held(7), Ok(()));
    }
}
