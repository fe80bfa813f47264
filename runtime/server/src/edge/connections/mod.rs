//! Limits a node's connections and request memory, so that clients cannot take the resources that
//! its Raft log, peers and workers need.
//!
//! A node stops if it cannot open its next log file, so [`FILES_RESERVED`] file descriptors are
//! never used for connections. At the limit, the connection that has been idle longest is evicted.
//! A half-sent request counts as idle; peers and workers always have an open stream and never do.
//! Clients may keep two thirds of the connections active, and then get [`Crowded`].
//!
//! Each access token also has a quota, so it cannot lock out the administrator who revokes it.

mod calls;
mod guarded;
mod messages;
mod shares;
mod strangers;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use dtask_client::api::{Fault, Reason};
use dtask_core::limits::{
    CONNECTIONS_MAX, FILES_RESERVED, REQUESTS_BYTES_MAX, TOKEN_HELD_BYTES_MAX,
};
use dtask_core::pass::Role;
use futures_util::task::AtomicWaker;
use tokio::sync::{Notify, Semaphore};
use tonic::Code;

use crate::edge::authn::Authenticator;
use crate::edge::authz::Permission;
use crate::edge::context::{Caller, FORWARDED, RequestContext};
use crate::edge::quota::{Share, Tab};

pub use calls::{Answered, Call, Kind, Received, Watch};
pub use guarded::{accept, accept_admin, greet};

/// The fewest connections with which a node can serve its peers, a worker and a client.
const CONNECTIONS_MIN: usize = 32;

/// Connections that non-admin tokens can never keep active.
const CONNECTIONS_RESERVED: usize = 4;
/// Request bytes that administrators may use above the node's limit.
const BYTES_RESERVED: usize = 1 << 20;
/// The limit on one token's request bytes.
const SHARE_BYTES_MAX: usize = REQUESTS_BYTES_MAX / 2;

/// How long responses get to be sent before a revoked token's connection is closed.
const LAST_WORDS: std::time::Duration = std::time::Duration::from_millis(100);
/// The minimum interval between evictions for exceeded quotas.
const SHED_EVERY: std::time::Duration = std::time::Duration::from_millis(10);
/// The interval between checks for expired tokens.
const EXPIRY_LOOK: std::time::Duration = std::time::Duration::from_secs(1);

/// Tracks all connections and requests of one node, and enforces their limits.
#[derive(Debug)]
pub struct Room {
    door: Arc<Authenticator>,
    began: Instant,
    connections_max: usize,
    guests: Mutex<Guests>,
    strangers: strangers::Strangers,
    /// Notified when a connection closes or becomes idle.
    left: Notify,
    /// Connections with an active client request.
    callers: AtomicUsize,
    /// Bytes of requests that are being received or processed.
    bytes: AtomicUsize,
    shares: shares::ByToken<Share>,
    /// Notified when a token exceeds its memory quota.
    over: Arc<Notify>,
    /// Connections with any active request.
    busy: AtomicUsize,
    /// The next second, counted from `started`, in which a refusal may be logged.
    tells_from: AtomicU64,
    /// Permits for the connections over which streams are proxied from the leader.
    outgoing: Arc<Semaphore>,
}

#[derive(Debug, Default)]
struct Guests {
    last: u64,
    here: BTreeMap<u64, Arc<Guest>>,
}

/// The limiter's record of one connection.
#[derive(Debug)]
pub struct Guest {
    room: Arc<Room>,
    /// Active requests: all of them, and those of clients.
    calls: AtomicUsize,
    asked: AtomicUsize,
    /// When the last request ended, in milliseconds since the limiter started.
    quiet_since: AtomicU64,
    /// Once this is set, reads return end of file and writes fail.
    leaves: AtomicBool,
    reader: AtomicWaker,
    /// The client presented a node certificate, or connected through the admin socket.
    shows_key: AtomicBool,
    /// The access tokens that have been used on this connection.
    callers: Mutex<Vec<Caller>>,
    tabs: shares::ByToken<Tab>,
}

/// The limit that made the node refuse a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Crowded {
    /// This many connections have active requests.
    Connections(usize),
    /// The node's limit on request bytes.
    Bytes,
    /// The token's limit on request bytes.
    Share,
    /// The token has nearly used up its memory quota.
    Held,
    /// The token has this many log and event streams.
    Streams(usize),
}

/// The connection limit for each of `nodes` nodes in a process that may open `files` files. `None`
/// if that is too few.
pub fn connections(files: usize, nodes: usize) -> Option<usize> {
    let files = (files / nodes.max(1)).saturating_sub(FILES_RESERVED);
    // The other 40% are for output that is proxied from the leader.
    let each = (files * 3 / 5).min(CONNECTIONS_MAX);
    (each >= CONNECTIONS_MIN).then_some(each)
}

/// The lowest open file limit with which a process can run `nodes` nodes.
pub const fn files_min(nodes: usize) -> usize {
    nodes * (FILES_RESERVED + CONNECTIONS_MIN * 5 / 3 + 1)
}

impl Room {
    pub fn new(connections_max: usize, door: Arc<Authenticator>) -> Arc<Self> {
        Arc::new(Self {
            door,
            began: Instant::now(),
            connections_max,
            guests: Mutex::default(),
            strangers: Mutex::default(),
            left: Notify::new(),
            callers: AtomicUsize::new(0),
            bytes: AtomicUsize::new(0),
            shares: Mutex::default(),
            over: Arc::default(),
            busy: AtomicUsize::new(0),
            tells_from: AtomicU64::new(0),
            outgoing: Arc::new(Semaphore::new(connections_max * 2 / 3)),
        })
    }

    pub(crate) const fn door(&self) -> &Arc<Authenticator> {
        &self.door
    }

    /// Evicts the connections of tokens that are revoked, expired or over their quota. Runs until
    /// it is dropped.
    pub(crate) async fn send_away(&self) {
        let shed = async {
            loop {
                self.over.notified().await;
                self.shed();
                // `shed` scans all connections, so it is rate-limited.
                tokio::time::sleep(SHED_EVERY).await;
            }
        };
        tokio::join!(shed, self.turn_away());
    }

    async fn turn_away(&self) {
        let mut changes = self.door.changes();
        loop {
            // Let responses be sent first, so that a client that revokes its own token gets the
            // reply.
            tokio::time::sleep(LAST_WORDS).await;
            for guest in self.guests().here.values() {
                let callers = guest.callers.lock().unwrap_or_else(PoisonError::into_inner);
                if callers.iter().any(|caller| !self.door.still_admits(caller)) {
                    guest.leave();
                }
            }
            self.tidy_shares();
            let _or_some_expire = tokio::time::timeout(EXPIRY_LOOK, changes.changed()).await;
        }
    }

    pub(crate) fn outgoing(&self) -> Arc<Semaphore> {
        self.outgoing.clone()
    }

    /// Registers a connection, and returns its id.
    fn enter(self: &Arc<Self>) -> (u64, Arc<Guest>) {
        let guest = Arc::new(Guest {
            room: self.clone(),
            calls: AtomicUsize::new(0),
            asked: AtomicUsize::new(0),
            quiet_since: AtomicU64::new(self.now()),
            leaves: AtomicBool::new(false),
            reader: AtomicWaker::new(),
            shows_key: AtomicBool::new(false),
            callers: Mutex::default(),
            tabs: Mutex::default(),
        });
        let mut guests = self.guests();
        guests.last += 1;
        let number = guests.last;
        guests.here.insert(number, guest.clone());
        (number, guest)
    }

    /// Waits until another connection fits, evicting the longest-idle one if necessary.
    async fn make_room(&self) {
        loop {
            let left = self.left.notified();
            if !self.is_full() {
                return;
            }
            left.await;
        }
    }

    /// Whether the limit is reached. If so, this evicts the longest-idle connection, unless an
    /// eviction is already in progress.
    fn is_full(&self) -> bool {
        let guests = self.guests();
        if guests.here.len() < self.connections_max {
            return false;
        }
        let mut quietest: Option<(u64, &Arc<Guest>)> = None;
        for guest in guests.here.values() {
            if guest.leaves.load(Ordering::Relaxed) {
                return true;
            }
            let since = guest.quiet_since.load(Ordering::Relaxed);
            let is_quiet = guest.calls.load(Ordering::Relaxed) == 0;
            if is_quiet && quietest.is_none_or(|(other, _)| since < other) {
                quietest = Some((since, guest));
            }
        }
        match quietest {
            Some((_, guest)) => guest.leave(),
            None => tracing::warn!(
                connections = self.connections_max,
                "connection limit reached and no connection is idle; raise the open file limit \
                 (LimitNOFILE)"
            ),
        }
        true
    }

    fn leave(&self, number: u64) {
        self.guests().here.remove(&number);
        self.left.notify_waiters();
    }

    fn guests(&self) -> MutexGuard<'_, Guests> {
        self.guests.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) const fn connections_max(&self) -> usize {
        self.connections_max
    }

    fn callers_max(&self) -> usize {
        self.connections_max * 2 / 3
    }

    fn now(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Counts `bytes` of a request against the node's and the token's limits.
    fn weigh(&self, bytes: usize, context: &RequestContext) -> Result<(), Crowded> {
        let add = |to: &AtomicUsize| to.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let (all, share) =
            (add(&self.bytes), context.quota.as_ref().map(|tab| add(&tab.share.requests)));
        let most =
            REQUESTS_BYTES_MAX + if context.caller.administers() { BYTES_RESERVED } else { 0 };
        if all <= most && share <= Some(SHARE_BYTES_MAX) {
            return Ok(());
        }
        self.release(bytes, context);
        Err(if all <= most { Crowded::Share } else { Crowded::Bytes })
    }

    fn release(&self, bytes: usize, context: &RequestContext) {
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        if let Some(tab) = &context.quota {
            tab.share.requests.fetch_sub(bytes, Ordering::Relaxed);
        }
    }

    /// Allows one log line per second, so that refused requests cannot fill the disk.
    fn may_tell(&self) -> bool {
        let second = self.now() / 1_000;
        self.tells_from.fetch_max(second + 1, Ordering::Relaxed) <= second
    }
}

impl Guest {
    /// Counts a request as active. Clients can be refused, and so can workers that use an access
    /// token.
    fn work(&self, is_caller: bool, caller: &Caller) -> Result<(), Crowded> {
        let (room, administers) = (&self.room, caller.administers());
        let busy = room.busy.load(Ordering::Relaxed);
        let is_lesser = matches!(caller, Caller::Holder(_)) && !administers;
        let is_further = self.calls.load(Ordering::Relaxed) == 0;
        if is_lesser && is_further && busy + CONNECTIONS_RESERVED >= room.connections_max {
            return Err(Crowded::Connections(busy));
        }
        if is_caller && self.asked.fetch_add(1, Ordering::Relaxed) == 0 {
            let callers = room.callers.fetch_add(1, Ordering::Relaxed);
            if callers >= room.callers_max() + if administers { CONNECTIONS_RESERVED } else { 0 } {
                self.rest_of_caller();
                return Err(Crowded::Connections(callers));
            }
        }
        if self.calls.fetch_add(1, Ordering::Relaxed) == 0 {
            room.busy.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Counts an active request as finished.
    fn rest(&self, is_caller: bool) {
        if is_caller {
            self.rest_of_caller();
        }
        self.quiet_since.store(self.room.now(), Ordering::Relaxed);
        if self.calls.fetch_sub(1, Ordering::Relaxed) == 1 {
            self.room.busy.fetch_sub(1, Ordering::Relaxed);
            // A waiting accept can now evict this connection.
            self.room.left.notify_waiters();
        }
    }

    fn rest_of_caller(&self) {
        if self.asked.fetch_sub(1, Ordering::Relaxed) == 1 {
            self.room.callers.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Authenticates and authorizes a request on this connection, and returns its context.
    pub(crate) fn admit<B>(
        &self,
        needs: Permission,
        request: &hyper::Request<B>,
    ) -> Result<RequestContext, Fault> {
        let (headers, method, path) = (request.headers(), request.method(), request.uri().path());
        let path = &path[..path.floor_char_boundary(200)];
        let shows_key = self.shows_key.load(Ordering::Relaxed);
        // Only a node can forward requests, so the header is ignored for other clients.
        let passed_on = shows_key && headers.contains_key(FORWARDED);
        let caller = self.room.door.admit((shows_key, passed_on), needs, headers);
        let context = caller.and_then(|caller| match passed_on {
            true => Ok(RequestContext::new(caller)),
            false => RequestContext::of(caller, needs, headers),
        });
        let mut context = context.inspect_err(|fault| {
            // The CLI asks for the settings with every submit, also with a restricted token.
            let is_routine = fault.code() == tonic::Code::PermissionDenied
                && path == "/dtask.v1.ClusterService/GetSettings";
            if !is_routine && self.room.may_tell() {
                tracing::warn!(%method, path, why = fault.0.detail, "request denied");
            }
        })?;
        context.quota = self.tab(&context.caller);
        let caller = &context.caller;
        let grave = matches!(needs, Permission::Unscoped(Role::Operate | Role::Admin));
        if let Some(actor) = caller.name().filter(|_| grave && !passed_on) {
            tracing::info!(actor, %method, path, "cluster-wide request authorized");
        }
        if matches!(caller, Caller::Holder(_)) && !passed_on {
            let mut callers = self.callers.lock().unwrap_or_else(PoisonError::into_inner);
            if !callers.contains(caller) {
                callers.push(caller.clone());
            }
        }
        Ok(context)
    }

    fn leave(&self) {
        self.leaves.store(true, Ordering::Release);
        self.reader.wake();
    }
}

impl From<Crowded> for Fault {
    fn from(crowded: Crowded) -> Self {
        let detail = match crowded {
            Crowded::Connections(count) => format!(
                "this node has reached its limit of {count} client connections with requests in \
                 progress; retry later, or use another node"
            ),
            Crowded::Share => format!(
                "this access token has reached its quota of {} MiB for requests in progress; retry \
                 later",
                SHARE_BYTES_MAX >> 20
            ),
            Crowded::Held => format!(
                "requests in progress and unread responses use nearly all of this access token's \
                 {} MiB memory quota; retry later, or give each client its own token",
                TOKEN_HELD_BYTES_MAX >> 20
            ),
            Crowded::Streams(count) => format!(
                "this access token has reached its quota of {count} log and event streams on this \
                 node; use another node, or give each client its own token"
            ),
            Crowded::Bytes => format!(
                "this node has reached its limit of {} MiB for requests in progress; retry later",
                REQUESTS_BYTES_MAX >> 20
            ),
        };
        Self::new(Code::ResourceExhausted, Reason::QueueFull, detail).retry_after_ms(1_000)
    }
}
