//! Limits a node's connections, so that clients cannot take the resources that
//! its Raft log, peers and workers need.
//!
//! A node stops if it cannot open its next log file, so [`FILES_RESERVED`] file descriptors are
//! never used for connections. At the limit, the connection that has been idle longest is evicted.
//! A half-sent request counts as idle; peers and workers always have an open stream and never do.
//! Clients may keep two thirds of the connections active, and then get [`Overloaded`].
//!
//! The limiter also opens each caller's byte account, and closes connections that overdraw it.

mod accept;
mod layer;
#[doc(hidden)]
pub mod messages;
mod quotas;
mod request;
#[cfg(test)]
mod tests;
mod unauthenticated;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Instant;

use dtask_client::api::{ApiError, Reason};
use dtask_core::grant::Role;
use dtask_core::limits::{CONNECTIONS_MAX, FILES_RESERVED};
use futures_util::task::AtomicWaker;
use tokio::sync::{Notify, Semaphore};

use crate::edge::account::{Account, NodeBudget};
use crate::edge::authn::{Authenticator, Freshness, RequestSource};
use crate::edge::context::{Caller, FORWARDED, RequestContext};
use crate::edge::quota::ConnectionQuota;
use crate::operations::Permission;

pub use crate::edge::overloaded::Overloaded;
pub use accept::{AcceptedStream, LimitedStream, accept, accept_admin, handshake};
pub use layer::AdmissionLayer;
pub use request::{AdmittedRequest, RequestBody, ResponseBody};

/// The fewest connections with which a node can serve its peers, a worker and a client.
const CONNECTIONS_MIN: usize = 32;

/// Connections that non-admin tokens can never keep active.
const CONNECTIONS_RESERVED: usize = 4;

/// How long responses get to be sent before a revoked token's connection is closed.
const CLOSE_DELAY: std::time::Duration = std::time::Duration::from_millis(100);
/// The minimum interval between evictions for exceeded quotas.
const SHED_INTERVAL: std::time::Duration = std::time::Duration::from_millis(10);
const EXPIRY_INTERVAL: std::time::Duration = std::time::Duration::from_secs(1);

/// Tracks all connections and requests of one node, and enforces their limits.
#[derive(Debug)]
pub struct ConnectionLimiter {
    authenticator: Arc<Authenticator>,
    started: Instant,
    connections_max: usize,
    registry: Mutex<ConnectionTable>,
    unauthenticated: unauthenticated::RecentUnauthenticated,
    /// Notified when a connection closes or becomes idle.
    freed: Notify,
    /// Connections with an active client request.
    active_clients: AtomicUsize,
    budget: Arc<NodeBudget>,
    accounts: quotas::ByToken<Account>,
    /// Connections with any active request.
    active: AtomicUsize,
    /// The next second, counted from `started`, in which a refusal may be logged.
    next_log_second: AtomicU64,
    /// Permits for the connections over which streams are proxied from the leader.
    proxy_permits: Arc<Semaphore>,
}

#[derive(Debug, Default)]
struct ConnectionTable {
    last_id: u64,
    connections: BTreeMap<u64, Arc<Connection>>,
}

/// The limiter's record of one connection.
#[derive(Debug)]
pub struct Connection {
    id: u64,
    limiter: Arc<ConnectionLimiter>,
    /// Active requests: all of them, and those of clients.
    active: AtomicUsize,
    active_clients: AtomicUsize,
    /// When the last request ended, in milliseconds since the limiter started.
    idle_since: AtomicU64,
    /// Once this is set, reads return end of file and writes fail.
    evicted: AtomicBool,
    waker: AtomicWaker,
    /// The client presented a node certificate, or connected through the admin socket.
    is_node: AtomicBool,
    /// The error for every request, if the client is a local user that the node does not serve.
    refusal: OnceLock<ApiError>,
    /// The access tokens that have been used on this connection, each with whether its client
    /// trusts all cluster keys.
    callers: Mutex<Vec<(Caller, Option<bool>)>>,
    /// The requests that sessions have in progress. A reverse proxy shares a connection between
    /// sessions, so the end of one that has no request must not close it.
    session_requests: Mutex<Vec<Weak<AdmittedRequest>>>,
    quotas: quotas::ByToken<ConnectionQuota>,
    /// The account of callers without a quota, opened on first use.
    account: OnceLock<Arc<Account>>,
}

/// The connection limit for each of `nodes` nodes in a process that may open `files` files. `None`
/// if that is too few.
pub fn connection_limit(files: usize, nodes: usize) -> Option<usize> {
    let files = (files / nodes.max(1)).saturating_sub(FILES_RESERVED);
    // The other 40% are for output that is proxied from the leader.
    let each = (files * 3 / 5).min(CONNECTIONS_MAX);
    (each >= CONNECTIONS_MIN).then_some(each)
}

/// The lowest open file limit with which a process can run `nodes` nodes.
pub const fn files_min(nodes: usize) -> usize {
    nodes * (FILES_RESERVED + CONNECTIONS_MIN * 5 / 3 + 1)
}

impl ConnectionLimiter {
    pub fn new(connections_max: usize, authenticator: Arc<Authenticator>) -> Arc<Self> {
        Arc::new(Self {
            authenticator,
            started: Instant::now(),
            connections_max,
            registry: Mutex::default(),
            unauthenticated: Mutex::default(),
            freed: Notify::new(),
            active_clients: AtomicUsize::new(0),
            budget: NodeBudget::new(),
            accounts: Mutex::default(),
            active: AtomicUsize::new(0),
            next_log_second: AtomicU64::new(0),
            proxy_permits: Arc::new(Semaphore::new(connections_max * 2 / 3)),
        })
    }

    pub(crate) const fn authenticator(&self) -> &Arc<Authenticator> {
        &self.authenticator
    }

    /// Evicts the connections of revoked, expired and over-quota tokens. Runs until it is dropped.
    pub(crate) async fn run_evictions(&self) {
        let shed = async {
            loop {
                self.budget.exceeded.notified().await;
                self.shed();
                // `shed` scans all connections, so it is rate-limited.
                tokio::time::sleep(SHED_INTERVAL).await;
            }
        };
        tokio::join!(shed, self.evict_revoked());
    }

    async fn evict_revoked(&self) {
        let mut changes = self.authenticator.changes();
        loop {
            // The delay lets a client that revokes its own token get the reply.
            tokio::time::sleep(CLOSE_DELAY).await;
            for connection in self.registry().connections.values() {
                let callers = connection.callers.lock().unwrap_or_else(PoisonError::into_inner);
                for (caller, trusts_all) in &*callers {
                    match self.authenticator.is_still_valid(caller) {
                        true => self.authenticator.record_use(caller, *trusts_all),
                        false => connection.evict(),
                    }
                }
                let requests = quotas::lock(&connection.session_requests);
                let mut requests = requests.iter().filter_map(Weak::upgrade);
                if requests.any(|it| !self.authenticator.is_still_valid(&it.context().caller)) {
                    connection.evict();
                }
            }
            self.close_unused_accounts();
            let _or_some_expire = tokio::time::timeout(EXPIRY_INTERVAL, changes.changed()).await;
        }
    }

    pub(crate) fn proxy_permits(&self) -> Arc<Semaphore> {
        self.proxy_permits.clone()
    }

    fn register(self: &Arc<Self>) -> (u64, Arc<Connection>) {
        let mut registry = self.registry();
        registry.last_id += 1;
        let id = registry.last_id;
        let connection = Arc::new(Connection {
            id,
            limiter: self.clone(),
            active: AtomicUsize::new(0),
            active_clients: AtomicUsize::new(0),
            idle_since: AtomicU64::new(self.now()),
            evicted: AtomicBool::new(false),
            waker: AtomicWaker::new(),
            is_node: AtomicBool::new(false),
            refusal: OnceLock::new(),
            callers: Mutex::default(),
            session_requests: Mutex::default(),
            quotas: Mutex::default(),
            account: OnceLock::new(),
        });
        registry.connections.insert(id, connection.clone());
        (id, connection)
    }

    /// Waits until another connection fits, evicting the longest-idle one if necessary.
    async fn wait_for_capacity(&self) {
        loop {
            let left = self.freed.notified();
            if !self.is_full() {
                return;
            }
            left.await;
        }
    }

    /// Whether the limit is reached. If so, this evicts the longest-idle connection, unless an
    /// eviction is already in progress.
    fn is_full(&self) -> bool {
        let registry = self.registry();
        if registry.connections.len() < self.connections_max {
            return false;
        }
        let mut idlest: Option<(u64, &Arc<Connection>)> = None;
        for connection in registry.connections.values() {
            if connection.evicted.load(Ordering::Relaxed) {
                return true;
            }
            let since = connection.idle_since.load(Ordering::Relaxed);
            let is_idle = connection.active.load(Ordering::Relaxed) == 0;
            if is_idle && idlest.is_none_or(|(other, _)| since < other) {
                idlest = Some((since, connection));
            }
        }
        match idlest {
            Some((_, connection)) => connection.evict(),
            None => tracing::warn!(
                connections = self.connections_max,
                "connection limit reached and no connection is idle; raise the open file limit \
                 (LimitNOFILE)"
            ),
        }
        true
    }

    fn unregister(&self, id: u64) {
        self.registry().connections.remove(&id);
        self.freed.notify_waiters();
    }

    fn registry(&self) -> MutexGuard<'_, ConnectionTable> {
        self.registry.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn clients_max(&self) -> usize {
        self.connections_max * 2 / 3
    }

    fn now(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Allows one log line per second, so that refused requests cannot fill the disk.
    fn may_log(&self) -> bool {
        let second = self.now() / 1_000;
        self.next_log_second.fetch_max(second + 1, Ordering::Relaxed) <= second
    }
}

impl Connection {
    /// Counts a request as active. Clients can be refused, and so can workers that use an access
    /// token.
    fn activate(&self, is_client: bool, caller: &Caller) -> Result<(), Overloaded> {
        let (limiter, administers) = (&self.limiter, caller.is_admin());
        let busy = limiter.active.load(Ordering::Relaxed);
        let is_non_admin = matches!(caller, Caller::Token(_)) && !administers;
        let was_idle = self.active.load(Ordering::Relaxed) == 0;
        if is_non_admin && was_idle && busy + CONNECTIONS_RESERVED >= limiter.connections_max {
            return Err(Overloaded::Connections(busy));
        }
        if is_client && self.active_clients.fetch_add(1, Ordering::Relaxed) == 0 {
            let callers = limiter.active_clients.fetch_add(1, Ordering::Relaxed);
            if callers >= limiter.clients_max() + if administers { CONNECTIONS_RESERVED } else { 0 }
            {
                self.deactivate_client();
                return Err(Overloaded::Connections(callers));
            }
        }
        if self.active.fetch_add(1, Ordering::Relaxed) == 0 {
            limiter.active.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }

    fn deactivate(&self, is_client: bool) {
        if is_client {
            self.deactivate_client();
        }
        self.idle_since.store(self.limiter.now(), Ordering::Relaxed);
        if self.active.fetch_sub(1, Ordering::Relaxed) == 1 {
            self.limiter.active.fetch_sub(1, Ordering::Relaxed);
            // A waiting accept can now evict this connection.
            self.limiter.freed.notify_waiters();
        }
    }

    fn deactivate_client(&self) {
        if self.active_clients.fetch_sub(1, Ordering::Relaxed) == 1 {
            self.limiter.active_clients.fetch_sub(1, Ordering::Relaxed);
        }
    }

    pub(crate) async fn catch_up(&self) -> Freshness {
        self.limiter.authenticator.catch_up().await
    }

    pub(crate) fn admit<B>(
        &self,
        permission: Permission,
        request: &hyper::Request<B>,
        freshness: Freshness,
    ) -> Result<RequestContext, ApiError> {
        let (headers, method, path) = (request.headers(), request.method(), request.uri().path());
        let path = &path[..path.floor_char_boundary(200)];
        let shows_key = self.is_node.load(Ordering::Relaxed);
        // Only a node can forward requests, so the header is ignored for other clients.
        let forwarded = shows_key && headers.contains_key(FORWARDED);
        let source = RequestSource { is_node: shows_key, forwarded };
        let caller = match self.refusal.get() {
            Some(refusal) => Err(refusal.clone()),
            None => self.limiter.authenticator.admit(source, permission, headers, freshness),
        };
        let context = caller.and_then(|caller| match forwarded {
            true => Ok(RequestContext::new(caller)),
            false => RequestContext::with_namespace(caller, permission, headers),
        });
        let mut context = context.inspect_err(|fault| {
            // The CLI asks for the settings with every submit, even with a restricted token.
            let is_routine = fault.code() == tonic::Code::PermissionDenied
                && path == "/dtask.v1.ClusterService/GetSettings";
            let is_checked_again = freshness == Freshness::Unchecked && fault.is(Reason::NoLeader);
            if !is_routine && !is_checked_again && self.limiter.may_log() {
                tracing::warn!(%method, path, why = fault.0.detail, "request denied");
            }
        })?;
        context.principal = context.caller.principal(self.id, headers);
        self.attach_account(&mut context);
        if forwarded || context.caller == Caller::Anonymous {
            context.read_bulk(headers);
        }
        let caller = &context.caller;
        let is_privileged = matches!(permission, Permission::Unscoped(Role::Operate | Role::Admin));
        if let Some(actor) = caller.name().filter(|_| is_privileged && !forwarded) {
            tracing::info!(actor, %method, path, "cluster-wide request authorized");
        }
        if context.token().is_some_and(|it| it.grant.session.is_none()) && !forwarded {
            let mut callers = self.callers.lock().unwrap_or_else(PoisonError::into_inner);
            if callers.iter().all(|(known, _)| known != caller) {
                let trusts_all = self.limiter.authenticator.trusts_all_keys(headers);
                self.limiter.authenticator.record_use(caller, trusts_all);
                callers.push((caller.clone(), trusts_all));
            }
        }
        Ok(context)
    }

    fn evict(&self) {
        self.evicted.store(true, Ordering::Release);
        self.waker.wake();
    }
}
